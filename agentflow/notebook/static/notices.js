// What a view must tell wherever it is scrolled to: that it is stale, its alerts, and the outcome of the last click.

import { h, patch } from "./dom.js";
import { hintBox, placeHint } from "./hints.js";

/** Draw the parts of a view, below the reason why they are stale, if they are. */
export function drawView({ root, stale }, parts) {
  root.classList.toggle("af-stale", Boolean(stale));
  patch(root, [stale ? h("div", { key: "stale", class: "af-lost" }, h("div", { class: "af-pinned", role: "alert", "data-testid": "af-stale" }, stale)) : null, hintBox(root), parts]);
  pinNotices(root);
  placeHint(root);
}

/** Draw the line of Python for the last click, its error, and the alerts. `hint` stands in for the line. */
export function notices({ last, stale, data }, hint) {
  if (stale) return null;
  return h("div", { key: "notices", class: "af-notices", ref: trackHeight },
    h("div", { class: "af-pinned", "aria-live": "polite" },
      last?.line ? h("code", { "data-testid": "af-line", title: "your last action, in Python" }, last.line) : null,
      last?.error ? h("div", { class: "af-bad", "data-testid": "af-error" }, last.error) : null,
      data.alerts?.map((each) => h("div", { key: each, class: "af-bad", role: "alert" }, h("b", { "aria-hidden": "true" }, "! "), each))),
    hint && !last ? h("div", { key: "hint", class: "af-soft" }, hint) : null);
}

/** The style sheet keeps this height while the pointer is further down, so that no button moves from under it. */
function trackHeight(slot) {
  slot.afObserver ||= new ResizeObserver(([{ contentRect }]) => slot.style.setProperty("--af-height", `${contentRect.height}px`));
  slot.afObserver.observe(slot);
}

/** Keep the notices in the visible part of their view. `position:sticky` would stick to JupyterLab's output area. */
export function pinNotices(root) {
  let top = 0;
  for (const notice of (root.parentElement?.closest(".af-live") ?? root).querySelectorAll(".af-pinned:not(:empty)")) {
    for (let each = root; each; each = each.parentElement) if (each.scrollTop) top = Math.max(top, each.getBoundingClientRect().top);
    const lowest = notice.closest(".af-live").getBoundingClientRect().bottom - notice.offsetHeight;
    notice.style.top = `${Math.max(0, Math.min(top, lowest) - notice.parentElement.getBoundingClientRect().top)}px`;
    top += notice.offsetHeight; // the notices of an opened run go below the panel's
  }
}
