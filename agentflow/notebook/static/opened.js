// Opens a run: by a link on the web page, and inside the view in a notebook. `live/opened_run.py` is the kernel's side.

import { h, button, caption } from "./dom.js";
import { Model } from "./model.js";

/** Draw the control that opens a run. */
export function runLink(state, id) {
  if (state.page.link) return h("a", { href: state.page.link("run", id) }, id);
  const isOpen = state.opened?.id === id;
  return button(id, { class: "af-link-button af-opener", "aria-expanded": String(isOpen), onClick: () => (isOpen ? state.opened.close() : openRun(state, id)) }, "Open this run below.");
}

/** Draw the run that is open, if any. */
export function openedRun({ opened, dead }) {
  if (dead) opened?.model.emit("comm:close");
  return opened && h("div", { key: opened.token, class: "af-section af-opened", "data-testid": "af-opened" },
    h("div", { key: "head", class: "af-row" }, caption("run", opened.error || opened.id), h("span", { class: "af-push" }),
      button("×", { class: "af-mini", "aria-label": `close ${opened.id}`, onClick: opened.close }, "Close this view without changing the run.")),
    h("div", { key: "view", own: true, ref: (node) => node.firstChild || showRun(node, opened) }));
}

/** Attach the run's view, and scroll to it if it begins near or below the end of the window. */
function showRun(node, opened) {
  node.append(opened.el);
  queueMicrotask(() => node.getBoundingClientRect().top > 0.75 * window.innerHeight && node.scrollIntoView({ block: "center" }));
}

function openRun(state, id) {
  state.opened?.close();
  const token = String(Math.random());
  const post = (message) => state.send({ what: "run", token, ...message });
  const model = new Model((content) => post({ content }));
  const opened = { id, token, model, el: document.createElement("div") };

  async function render(source) {
    const url = URL.createObjectURL(new Blob([source], { type: "text/javascript" }));
    const loaded = await import(url);
    URL.revokeObjectURL(url);
    if (state.opened === opened) opened.end = loaded.default.render({ model, el: opened.el });
  }
  opened.receive = (message, buffers) => {
    if (message.token !== token) {
      // Another display of this widget has opened a run, and the kernel keeps only one.
      if (opened.end && (message.module || message.error)) opened.close();
    } else if (message.module) {
      render(message.module);
    } else if (message.set) {
      model.set(message.set, buffers[0]);
    } else if (message.content) {
      model.emit("msg:custom", message.content, buffers);
    } else {
      opened.error = message.error;
      state.paint();
    }
  };
  opened.close = () => {
    state.opened = null;
    opened.end?.();
    post({});
    state.paint();
  };
  state.opened = opened;
  post({ run: id });
  state.paint();
}
