// The lanes of the locks. The kernel draws them (`pictures/leases.py`).

import { h, button, caption, fit, patch } from "./dom.js";
import { shapesOf } from "./shapes.js";

export function locksSection(state, data) {
  const [width, height] = data.size;
  const update = (node) => {
    if (node.afDrawn === data.svg) return;
    node.afDrawn = data.svg;
    patch(node, shapesOf(data.svg));
  };
  const buttons = (state.ui.act ? data.buttons : []).map(([action, node]) =>
    button(`${action} holder ${fit(node, 22)}`, { key: node, acts: true, class: "af-mini", onClick: () => state.do(action, { node }) }, `Inject or undo a fault of ${node}, and watch its lease.`));
  return h("div", { key: "locks", class: "af-section", "data-testid": "af-locks" },
    h("div", { class: "af-row" }, caption("locks", data.text), h("span", { class: "af-push" }), buttons),
    h("div", { class: "af-drawn af-leases" },
      h("svg", { own: true, ref: update, viewBox: `0 0 ${width} ${height}`, role: "group", "aria-label": `locks: ${data.text}` })));
}
