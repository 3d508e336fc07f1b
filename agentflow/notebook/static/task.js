// The details of one task.

import { h, button, count, fit, seconds, MARKS, WORDS } from "./dom.js";
import { outputParts } from "./output.js";
import { valueParts } from "./values.js";

// In the order of the kernel's AttemptState.
export const ATTEMPT = ["running", "completed", "failed", "cancelled", "lost", "timed_out", "postponed", "skipped"];
export const BAD = new Set([2, 4, 5]);

// Explaining one of 10,000 ready tasks takes the kernel up to 65 ms; at this pace that is 3 % of a core.
const AGAIN_MS = 2000;

export function pickTask(state, task) {
  Object.assign(state.ui, { task, answer: null, about: null, waits: false, outputAbout: null, valuesAbout: null });
  state.page.picked(task === null ? null : state.fixed.ids[task]);
}

/** Return a task's name or, if that is long, the part in which it differs from the others. */
export function briefName({ fixed }, task) {
  return fixed.abridged[task] || fit(fixed.ids[task] || "", 60);
}

/** Select a task, and scroll to its card if that is out of sight. */
export function openCard(state, task) {
  pickTask(state, task);
  state.ui.reveal = true;
  state.paint();
}

/** Draw a task's name as a button that opens its card. */
export function taskLink(state, task, props) {
  return h("button", { type: "button", class: "af-link-button", title: state.fixed.ids[task], onClick: () => openCard(state, task), ...props }, briefName(state, task));
}

/** Draw a button that runs tasks again, unless the view cannot change the run. */
export function retryButton(state, label, given, action = "retry") {
  if (!state.canAct || !state.data.known) return null;
  return button(label, { key: action, acts: true, onClick: () => state.do(action, given) });
}

/** Request the selected task's explanation: immediately when its state changes, otherwise periodically.
 *
 * A visible view is drawn every few seconds even if nothing changes, so the last change is not missed.
 */
export function follow(state, states) {
  const { ui, data } = state;
  const now = states[ui.task];
  if (ui.task === null || ui.waits || state.stale) return;
  if (ui.about === now && performance.now() - ui.answeredAt < AGAIN_MS) return;
  const say = ui.about === null && !data.frozen ? state.do : state.ask;
  ui.about = now;
  ui.waits = true;
  say("explain", { task: ui.task });
}

export function onExplanation(ui, reply) {
  if (reply.task !== ui.task && !reply.error) return;
  ui.waits = false;
  ui.answeredAt = performance.now();
  if (!reply.error) ui.answer = reply;
}

/** Scroll to a card that was opened from far below. */
function reveal(ui, card) {
  if (ui.reveal) requestAnimationFrame(() => card.scrollIntoView({ block: "nearest" }));
  ui.reveal = false;
}

export function detail(state, states) {
  const { ui } = state;
  const answer = ui.answer;
  const name = state.fixed.ids[ui.task];
  const mine = ui.rows.filter((row) => row[0] === ui.task);
  const now = states[ui.task];
  const given = (ui.values?.task === ui.task && ui.values.given) || [];
  const after = answer ? answer.after.filter((task) => !given.some((row) => row.source === task)) : [];
  const isSaidAbove = answer && now === 3 && mine.length === 1;
  return h("div", { key: "detail", class: "af-part af-pad af-detail", "data-testid": "af-detail", ref: (card) => reveal(ui, card) },
    h("div", { class: "af-row" }, h("b", { class: now === 4 ? "af-bad" : null }, `${MARKS[now]} ${name}`), answer ? null : h("span", { class: "af-soft" }, WORDS[now]), h("span", { class: "af-push" }),
      now === 4 ? retryButton(state, "retry", { task: ui.task }) : null,
      button("✕", { key: "x", class: "af-mini", "aria-label": "close", onClick: () => { pickTask(state, null); state.paint(); } })),
    answer ? h("p", { key: "said" }, answer.text) : null,
    // The sentence has the innermost frame.
    answer && answer.stack.length > 1 ? h("pre", { key: "stack", tabindex: 0, "aria-label": "stack, innermost call last", "data-testid": "af-stack" }, answer.stack.join("\n")) : null,
    after.length ? h("p", { key: "after", class: "af-soft" }, after.length < answer.after.length ? "also after " : "after ", after.map((task, i) => [i ? ", " : null, taskLink(state, task)]), answer.more_after ? ` and ${count(answer.more_after)} more` : null) : null,
    mine.length && !isSaidAbove ? h("ul", { key: "tries" }, mine.slice(-8).map(([, worker, start, length, end, number]) =>
      h("li", { key: number, class: BAD.has(end) ? "af-bad" : "" }, `attempt ${number} on ${state.data.workers[worker] || "a worker"}: ${ATTEMPT[end].replace("_", " ")}, started at ${seconds(start / 1000)}, took ${seconds(length / 1000)}`))) : null,
    outputParts(state),
    answer?.earlier_attempt ? h("p", { key: "earlier", class: "af-soft", "data-testid": "af-earlier-error" }, `error of the earlier attempt ${answer.earlier_attempt}`) : null,
    answer && answer.traceback ? h("pre", { key: "trace", tabindex: 0, "aria-label": "traceback", "data-testid": "af-traceback" }, answer.traceback) : null,
    valueParts(state, (task) => taskLink(state, task)));
}
