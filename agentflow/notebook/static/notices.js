// What a view must tell wherever it is scrolled to: that it is stale, its alerts, and the outcome of the last click.

import { h, patch } from "./dom.js";
import { hintBox, placeHint } from "./hints.js";

/** Draw the parts of a view, below the reason why they are stale, if they are. */
export function drawView({ root, stale }, parts) {
  root.classList.toggle("af-stale", Boolean(stale));
  const focused = focusedIn(root);
  patch(root, [stale ? h("div", { key: "stale", class: "af-lost" }, h("div", { class: "af-pinned", role: "alert", "data-testid": "af-stale" }, stale)) : null, hintBox(root), parts]);
  // The focus would fall back to the page, where the view's keys are dead and Tab starts at the top.
  if (focused && focusedIn(root) !== focused) focused.focus({ preventScroll: true }); // it may only have moved
  if (focused && !focusedIn(root)) root.focus({ preventScroll: true });
  pinNotices(root);
  placeHint(root);
}

/** Return the element of a view that has the focus, unless it is disabled. marimo puts views into a shadow tree. */
function focusedIn(root) {
  const element = root.getRootNode().activeElement;
  return root.contains(element) && !element.disabled ? element : null;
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
  slot.afObserver ||= new ResizeObserver(([{ contentRect }]) => {
    slot.style.setProperty("--af-height", `${contentRect.height}px`);
    if (slot.isConnected) pinNotices(slot.closest(".af-live"));
  });
  slot.afObserver.observe(slot);
}

/** Shorten the notices to a line each if they do not fit the height that their slot has kept. */
function fitNotices(slot) {
  slot.classList.remove("af-crowded");
  const needed = [...slot.children].reduce((sum, each) => sum + each.getBoundingClientRect().height, 0);
  slot.classList.toggle("af-crowded", needed > slot.getBoundingClientRect().height + 1);
}

/** Fit the notices, and keep them in the visible part of their view. `position:sticky` would stick to the output area. */
export function pinNotices(root) {
  root.querySelectorAll(".af-notices").forEach(fitNotices);
  let top = 0;
  for (const notice of (root.parentElement?.closest(".af-live") ?? root).querySelectorAll(".af-pinned:not(:empty)")) {
    for (let each = root; each; each = each.parentElement) if (each.scrollTop) top = Math.max(top, each.getBoundingClientRect().top);
    // They stop above a player's diagram, whose time axis they would cover.
    const view = notice.closest(".af-live");
    const lowest = (view.querySelector(".af-body:has(~.af-part [data-testid=af-diagram])") ?? view).getBoundingClientRect().bottom - notice.offsetHeight;
    notice.style.top = `${Math.max(0, Math.min(top, lowest) - notice.parentElement.getBoundingClientRect().top)}px`;
    top += notice.offsetHeight; // the notices of an opened run go below the panel's
  }
}
