// The programs of a running workload, and the buttons that inject faults.

import { h, button, count, seconds } from "./dom.js";
import { view } from "./kernel.js";
import { drawView, notices } from "./notices.js";
import { circle, controls, fly, ring } from "./nodes.js";

function draw(state, ui) {
  const { root, data } = state;
  const act = (name, given) => state.do(name, given || {});
  root.setAttribute("aria-label", `workload ${data.title}`);
  drawView(state, [
    h("div", { key: "head", class: "af-head" },
      h("strong", null, data.title),
      h("span", null, "time ", h("b", null, seconds(data.now))),
      h("span", null, "messages ", h("b", { "data-testid": "af-sent" }, count(data.sent))),
      notices(state),
      state.stale ? null : button("heal", { key: "heal", acts: true, disabled: !data.cuts.length, onClick: () => act("heal") })),
    h("div", { key: "nodes", style: "max-width:480px;margin:auto" }, ring(state, ui, act, circle(state.data.masters, 330)), state.stale ? null : controls(state, ui, act)),
  ]);
  fly(state, ui);
}

export default {
  render({ model, el }) {
    const ui = { picked: new Set(), drag: null, at: {} };
    return view(model, el, { name: "programs", draw: (state) => draw(state, ui) });
  },
};
