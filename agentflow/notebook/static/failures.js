// The failed tasks of a run, grouped by cause.

import { h, caption, count, fit, many } from "./dom.js";
import { taskLink } from "./task.js";
import { failureList, newTables } from "./runtables.js";

/** Draw a link that lists the failures with the cause of a task or, without a task, all failures. */
export function failuresLink(state, text, task, look = "af-soft") {
  const onClick = () => {
    state.ui.failures = newTables("failures", task);
    state.paint();
  };
  return h("button", { key: "more", type: "button", class: `af-link-button ${look}`, "aria-description": "List the failures with their calls and errors.", onClick }, text);
}

export function failuresPart(state) {
  const { ui, data: { causes, failed, other_causes: others } } = state;
  if (!failed) ui.failures = null;
  if (!failed || !causes.length) return null;
  const listsAll = ui.failures && ui.failures.task === undefined;
  return h("div", { key: "failures", class: "af-part af-pad", "data-testid": "af-failures" },
    caption("failures", `${many(failed, "task")} failed; click one for its traceback`),
    causes.map((cause, i) => causePart(state, cause, i)),
    listsAll ? failureList(state, h("b", null, "all failures")) : others && failuresLink(state, others));
}

/** Draw a cause with its examples, or with the list of all its tasks. */
function causePart(state, cause, key) {
  const { type, examples } = cause;
  const example = ([task, call, message]) => h("li", { key: task },
    taskLink(state, task, { "data-testid": "af-failure" }), call ? h("code", null, call) : null, h("span", null, message ? `${type}: ${fit(message, 160)}` : type));
  const what = h("div", { key: "what", class: "af-facts" }, h("b", { class: "af-bad" }, `✗ ${many(cause.count, "task")}: ${type}`),
    cause.place ? h("span", { class: "af-soft" }, cause.place) : null, cause.source ? h("code", null, cause.source) : null);
  const isListed = examples.some(([task]) => task === state.ui.failures?.task);
  return h("div", { key, class: "af-cause", "data-testid": "af-cause" },
    isListed ? failureList(state, what) : [what, h("ul", { key: "tasks", class: "af-failures" }, examples.map(example),
      cause.more ? h("li", { key: "more" }, failuresLink(state, `and ${count(cause.more)} more`, examples[0][0])) : null)],
    cause.note ? h("div", { key: "note", class: "af-soft", "data-testid": "af-process-note" }, cause.note) : null);
}
