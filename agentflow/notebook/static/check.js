// The button that checks a finished run, the progress of that check, and its verdict.

import { h, button, count, many } from "./dom.js";

// A finished run sends no snapshots, so the view asks how far the check is.
const CHECK_POLL_MS = 300;

/** Return the check of the run as it is. A retry outdates an earlier one. */
function currentCheck({ ui, data }) {
  return ui.check && ui.check.version === data.check?.version ? ui.check : null;
}

/** Draw the button, unless there is nothing to repeat or a check is under way. */
export function checkButton(state) {
  const offer = state.data.check;
  if (!offer || !state.canAct || currentCheck(state)?.running) return null;
  const title = "Call the function again in the kernel, one call at a time and with its side effects, and compare the results with the run's. A call that differs is made up to three more times.";
  return button(`check: repeat ${many(offer.calls, "call")}`, { key: "check", "data-testid": "af-check", acts: true, onClick: () => state.do("check") }, title);
}

export function onCheck(state, reply) {
  if (!reply.check) return;
  const { ui } = state;
  ui.check = reply.check;
  clearTimeout(ui.checkTimer);
  if (ui.check.running) ui.checkTimer = setTimeout(() => state.root.isConnected && state.ask("check progress"), CHECK_POLL_MS);
}

/** Show HTML that the kernel has built and escaped. */
function showVerdict(node, html) {
  if (node.afHtml !== html) node.innerHTML = html;
  node.afHtml = html;
}

export function checkPart(state) {
  const check = currentCheck(state);
  if (!check) return null;
  const progress = `${check.stopping ? "stopping after this call" : "checking"}: ${count(check.done)} of ${many(check.total, "call")} repeated`;
  const running = [h("span", { key: "progress" }, progress), check.stopping ? null : button("stop", { key: "stop", acts: true, onClick: () => state.ask("stop check") })];
  const ended = [
    check.html ? h("div", { key: "verdict", class: "af-check-verdict", own: true, ref: (node) => showVerdict(node, check.html) }) : h("span", { key: "ended", class: "af-check-verdict" }, check.message),
    button("✕", { key: "x", class: "af-mini", "aria-label": "close", onClick: () => { state.ui.check = null; state.paint(); } }),
  ];
  return h("div", { key: "check", class: "af-part af-pad af-check", role: "status", "data-testid": "af-check-result" }, h("div", { class: "af-row" }, check.running ? running : ended));
}
