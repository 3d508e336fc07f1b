// Draws the runs of a cluster.

import { h, bar, button, caption, count, seconds, WORDS } from "./dom.js";
import { runLink } from "./opened.js";

const LAYERS = ["low", "medium", "high", "urgent"];
// The room for the list of runs within the least height of `.af-work`.
const RUNS_PX = 168;

/** Draw the runs with their progress. With `act`, the unfinished ones can be changed. With `opens`, a click opens a row. */
export function runs(state, act, opens) {
  const { data } = state;
  if (!data.runs.length) return h("div", { key: "runs", class: "af-part" }, caption("runs", data.no_runs));
  // The runs without a row unfold like a group. Any change of the rows may change them.
  const unlisted = { label: data.more_runs, runs: { key: "unlisted" }, listed: data.runs };
  const more = opens ? groupButton(state, unlisted) : h("span", { class: "af-soft" }, unlisted.label);
  const notes = [data.last_seen && "as last seen", (data.more_runs || data.runs.length > 3) && `${data.runs.length} listed`];
  return h("div", { key: "runs", class: "af-part" },
    h("div", { class: "af-runhead" }, caption("runs", notes.filter(Boolean).join(", ")), data.more_runs ? more : null),
    h("div", { key: "list", class: "af-runlist", tabindex: 0, role: "group", "aria-label": "runs", ref: (list) => queueMicrotask(() => endAtRow(list)) },
      data.more_runs ? memberRows(state, unlisted, act) : null, data.runs.map((run) => [runRow(state, run, act, opens), memberRows(state, run, act)])));
}

/** Limit the list's height to whole rows, at least three. An unfolded group doubles the room. */
function endAtRow(list) {
  const room = list.querySelector(".af-members") ? 2 * RUNS_PX : RUNS_PX;
  const ends = [...list.querySelectorAll(".af-counts")].map((each) => each.offsetTop + each.offsetHeight);
  list.style.maxHeight = `${ends.findLast((end, at) => at < 3 || end <= room) || room}px`;
}

function runRow(state, run, act, opens) {
  const { data } = state;
  const isStalled = run.reasons.length && !run.counts[WORDS.indexOf("running")];
  let remark = isStalled ? `waits for ${run.reasons[0][1]}` : "";
  if (data.closed) remark = run.ended === null ? "when the cluster was closed" : "";
  const beside = act && run.ended === null && [priorityMenu(state, run, act),
    button("cancel", { key: "cancel", acts: true, "aria-label": `cancel ${run.name}`, onClick: () => act("cancel", run.runs) }, `Cancel the unfinished tasks of ${run.label}.`)];
  const opener = run.id ? runLink(state, run.id) : groupButton(state, run);
  return h("div", { key: `${run.runs.key} ${run.runs.first}`, "data-testid": "af-run-row" },
    h("div", { class: "af-runhead" },
      h("b", { onClick: (event) => event.target.nextSibling.click() }, run.name),
      opens ? opener : h("span", null, run.label),
      h("span", { class: "af-push" }),
      h("span", null, seconds((run.ended ?? data.last_seen_at ?? data.now) - run.began))),
    bar(run.counts, { remark, beside, failedBefore: run.failed_before, isStale: state.stale || data.last_seen }));
}

/** Draw a menu that shows the priority of a row's waiting tasks, and changes it. */
function priorityMenu({ last }, { name, priorities, runs: chosen }, act) {
  const current = priorities.length > 1 ? "mixed" : LAYERS[priorities[0] - 1] ?? "priority";
  const onChange = ({ target }) => act("reprioritize", { ...chosen, priority: target.value });
  // Show what the cluster reports, also if it refuses a change. Doing so at every update would disturb an open menu.
  const refusal = last?.error ? last : null;
  const ref = (menu) => queueMicrotask(() => {
    if (menu.current !== current || (refusal && menu.refusal !== refusal)) Object.assign(menu, { current, refusal, value: LAYERS.includes(current) ? current : "" });
  });
  return h("select", { key: "priority", class: "af-input", "aria-label": `priority of ${name}`, "aria-description": "Change the priority of the tasks that still wait.", onChange, ref },
    h("option", { value: "", hidden: true, disabled: true, label: LAYERS.includes(current) ? "" : current }), [...LAYERS].reverse().map((each) => h("option", { value: each, label: each })));
}

function groupButton(state, { label, runs: { key } }) {
  const isOpen = state.members?.key === key;
  const onClick = () => {
    state.members = isOpen ? null : { key, rows: [] };
    state.paint();
  };
  return button(label, { class: "af-link-button af-opener", "aria-expanded": String(isOpen), onClick }, "List these runs.");
}

/** Draw the single runs of the row that is unfolded, and ask for them again when it has changed. */
function memberRows(state, run, act) {
  const { members } = state;
  if (run.id || members?.key !== run.runs.key) return null;
  const version = JSON.stringify([run, state.last]);
  if (members.version !== version && !members.isAsked) {
    Object.assign(members, { version, isAsked: true });
    state.ask("members", run.runs);
  }
  return h("div", { key: "members", class: "af-members" }, members.rows.map((each) => runRow(state, each, act, true)),
    members.more ? h("small", null, `and ${count(members.more)} more`) : null);
}

/** Keep the answer to the query of `memberRows`. */
export function onMembers(state, { members }) {
  if (members && members.key === state.members?.key) Object.assign(state.members, members, { isAsked: false });
}
