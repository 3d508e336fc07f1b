// Shows a live view in place of its picture in JupyterLab and Notebook 7. `live/outputs.py` is the kernel's side.
//
// The output is plain HTML that ends with an empty <agentflow-view> element, which names a widget. If the page has that
// widget, its view is mounted beside the HTML, and the HTML is hidden. The kernel can then update the picture without
// disturbing the view.

const MARKER_TAG = "agentflow-view";
/** How long an output must stay removed to count as cleared. JupyterLab also removes one to render it again. */
const CLEARED_MS = 1000;

/** Create the class of the marker. Every widget has a copy of this module, and the first one defines it for the page. */
function markerClass() {
  const managers = new Set();
  /** The live views, by the element that holds their picture. */
  const mounted = new Map();
  const markers = () => [...document.querySelectorAll(MARKER_TAG)];

  function managerOf(id) {
    // The manager of a closed notebook still has its models, but no connection.
    for (const each of managers) if (each.isDisposed) managers.delete(each);
    return [...managers].find((each) => each.kernel && each.has_model(id));
  }

  async function mount(marker) {
    const picture = marker.parentElement;
    const manager = managerOf(marker.dataset.model);
    if (!manager || mounted.has(picture)) return;
    mounted.set(picture, null);
    const view = await manager.create_view(await manager.get_model(marker.dataset.model));
    const host = document.createElement("div");
    host.className = "jp-OutputArea-output";
    mounted.set(picture, view);
    view.once("remove", () => {
      mounted.delete(picture);
      picture.style.display = "";
      host.remove();
    });
    picture.after(host);
    picture.style.display = "none";
    const widget = view.luminoWidget;
    if (host.isConnected) widget.constructor.attach(widget, host);
    revealWhenDrawn(host);
    unmountIfGone(picture);
  }

  function unmountIfGone(picture) {
    const view = mounted.get(picture);
    if (!view || (picture.isConnected && picture.querySelector(MARKER_TAG))) return;
    // Lumino refuses to detach a widget that has already left the page.
    document.body.append(view.el);
    view.remove();
  }

  async function reportIfCleared(picture, { model, output }) {
    // The outputs of a collapsed cell or a closed notebook leave the page too, but they stay in their output area.
    if (picture.closest(".jp-OutputArea") || markers().some((each) => each.dataset.output === output)) return;
    (await managerOf(model)?.get_model(model))?.send({ what: "cleared", output });
  }

  return class extends HTMLElement {
    /** Mount the views whose outputs were rendered before their widgets were loaded. */
    static addManager(manager) {
      managers.add(manager);
      markers().forEach(mount);
    }

    connectedCallback() {
      this.picture = this.parentElement;
      mount(this);
    }

    disconnectedCallback() {
      // An update of the picture replaces the marker, so wait for the new one.
      setTimeout(() => unmountIfGone(this.picture));
      setTimeout(() => reportIfCleared(this.picture, this.dataset), CLEARED_MS);
    }
  };
}

/**
 * Scroll to a view whose cell was run with Shift+Enter. JupyterLab has scrolled to the next cell by then, which
 * leaves only an edge of the view in sight. A user who types, or has moved on, is not disturbed.
 */
function revealWhenDrawn(host) {
  const observer = new ResizeObserver(() => {
    if (!host.querySelector(".af-live>*")) return;
    observer.disconnect();
    const next = host.closest(".jp-mod-commandMode .jp-Cell")?.nextElementSibling;
    const frame = host.closest(".jp-WindowedPanel-outer")?.getBoundingClientRect();
    if (!frame || !next?.classList.contains("jp-mod-active")) return;
    const { top, bottom } = host.getBoundingClientRect();
    const isPartlySeen = bottom > frame.top && top < frame.bottom;
    if (isPartlySeen) host.scrollIntoView({ block: top < frame.top ? "start" : "nearest" });
  });
  observer.observe(host);
}

/**
 * Reconnect a widget that a busy page took over two seconds to load. anywidget 0.11 draws such a widget, but rejects
 * every message to it. There is no public way round that, and nothing is done if the private name is missing.
 */
function reconnectIfLate(widget) {
  const inherited = Object.getPrototypeOf(widget.constructor.prototype)._handle_comm_msg;
  // A message without a method has no effect, unless it is rejected.
  widget._handle_comm_msg?.({ content: { data: {} } }).catch(() => {
    widget.comm?.on_msg(inherited.bind(widget));
    widget.comm?.send({ method: "request_state" });
  });
}

/** Report that the page can show live views. anywidget calls this when it has loaded a widget, visible or not. */
export function initialize({ model }) {
  // The manager of ipywidgets 7 has no `kernel`. Outputs then get the widget's MIME type instead of a marker.
  const mounts = Boolean(model.widget_manager?.kernel);
  if (mounts) {
    if (!customElements.get(MARKER_TAG)) customElements.define(MARKER_TAG, markerClass());
    customElements.get(MARKER_TAG).addManager(model.widget_manager);
    model.widget_manager.get_model(model.get("_id")).then(reconnectIfLate);
  }
  model.send({ what: "loaded", mounts, kept: document.querySelector(".af-kept") !== null });
}
