// The selected task in the graph: searching for it, scrolling to it, and the tasks that it needs or that need it.

import { h, count, many } from "./dom.js";
import { briefName, pickTask } from "./task.js";

/** Decode the kernel's pairs of a first task and a length. */
export function members(spans) {
  const found = [];
  for (let i = 0; i < spans.length; i += 2) for (let k = 0; k < spans[i + 1]; k += 1) found.push(spans[i] + k);
  return found;
}

export function searchField(state) {
  return h("input", {
    key: "find", class: "af-input", type: "search", placeholder: "task…", "aria-label": "find a task by its name or arguments", "data-testid": "af-find",
    onInput: (event) => event.currentTarget.setCustomValidity(""),
    onKeydown: (event) => {
      event.stopPropagation();
      const field = event.currentTarget;
      if (event.key !== "Enter" || !field.value) return;
      const { ids } = state.fixed;
      let task = ids.indexOf(field.value);
      if (task < 0) task = ids.findIndex((each) => each.toLowerCase().includes(field.value.toLowerCase()));
      // Only the kernel has the arguments.
      if (task < 0 && !state.stale) state.ask("search", { text: field.value });
      else onFound(state, { found: { text: field.value, task } });
    },
  });
}

export function onFound(state, { found }) {
  const field = found && state.root.querySelector("[data-testid='af-find']");
  if (!field || field.value !== found.text) return;
  field.setCustomValidity(found.task < 0 ? "No task matches." : "");
  if (!field.reportValidity()) return;
  pickTask(state, found.task);
  Object.assign(state.ui, { followed: null, isSearched: true });
  state.paint();
}

/** When the selection or the graph has changed, scroll to the task and request its relatives. Call it after drawing. */
export function followSelection(state) {
  const { ui } = state;
  if (ui.followed === ui.task && ui.followedGraph === ui.graph) return;
  const box = ui.port?.querySelector(`[data-box="${ui.boxOf[ui.task]}"]`);
  if (box && !state.stale) state.ask("related", { task: ui.task });
  if (box && ui.followed !== ui.task) {
    const mark = box.querySelector(".af-chosen,.af-chosencell") || box;
    const [inner, outer] = [mark.getBoundingClientRect(), ui.port.getBoundingClientRect()];
    const toMiddle = (from, to) => (inner[from] < outer[from] || inner[to] > outer[to] ? (inner[from] + inner[to] - outer[from] - outer[to]) / 2 : 0);
    ui.port.scrollBy(toMiddle("left", "right"), toMiddle("top", "bottom"));
    // Only a search moves the page: a click in the timeline must not scroll the timeline away.
    if (ui.isSearched) mark.scrollIntoView({ block: "nearest", inline: "nearest" });
  }
  Object.assign(ui, { followed: box ? ui.task : null, followedGraph: ui.graph, isSearched: false });
}

export function onRelated(ui, { related }) {
  if (!related || related.task !== ui.task) return;
  const [before, after] = [members(related.before), members(related.after)];
  const tasks = new Set([related.task, ...before, ...after]);
  ui.related = { task: related.task, before: before.length, after: after.length, tasks, arrows: new Set(related.arrows.map(String)) };
}

/** Return the relatives of the selected task, or null if it has none or they have not arrived. */
export function relativesOf({ related, task }) {
  return related && related.task === task && related.tasks.size > 1 ? related : null;
}

export function describeRelatives(state, { task, before, after }) {
  return `${briefName(state, task)} needs ${before ? many(before, "task") : "nothing"} and is needed by ${after ? count(after) : "none"}`;
}
