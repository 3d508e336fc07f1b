// Draws a cluster's work: its runs and its queue.

import { h, bar, button, caption, count, many, seconds, WORDS } from "./dom.js";
import { explained } from "./hints.js";
import { hasQuorum } from "./nodes.js";
import { runLink } from "./opened.js";

const LAYERS = ["low", "medium", "high", "urgent"];
// The room for the list of runs within the least height of `.af-work`.
const RUNS_PX = 168;

/** Draw the runs with their progress. With `act`, the unfinished ones can be changed. With `opens`, a click opens a row. */
export function runs(state, act, opens) {
  const { data } = state;
  if (!data.runs.length) {
    const known = !data.masters.length || data.masters.some((each) => each.state !== "down");
    const none = data.closed ? "none" : "none yet: cluster.submit(flow)";
    return h("div", { key: "runs", class: "af-part" }, caption("runs", known ? none : "unknown while all masters are down"));
  }
  // The runs without a row unfold like a group. Any change of the rows may change them.
  const unlisted = { label: data.more_runs, runs: { key: "unlisted" }, listed: data.runs };
  const more = opens ? groupButton(state, unlisted) : h("span", { class: "af-soft" }, unlisted.label);
  return h("div", { key: "runs", class: "af-part" },
    h("div", { class: "af-runhead" }, caption("runs", data.more_runs || data.runs.length > 3 ? `${data.runs.length} listed` : ""), data.more_runs ? more : null),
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
    button("cancel", { key: "cancel", "aria-label": `cancel ${run.name}`, onClick: () => act("cancel", run.runs) }, `Cancel the unfinished tasks of ${run.label}.`)];
  const opener = run.id ? runLink(state, run.id) : groupButton(state, run);
  // Without a quorum the masters cannot record that a call has ended.
  return h("div", { key: `${run.runs.key} ${run.runs.first}`, "data-testid": "af-run-row" },
    h("div", { class: "af-runhead" },
      h("b", { onClick: (event) => event.target.nextSibling.click() }, run.name),
      opens ? opener : h("span", null, run.label),
      h("span", { class: "af-push" }),
      h("span", null, seconds((run.ended ?? data.now) - run.began))),
    bar(run.counts, { remark, beside, isStale: state.stale || !hasQuorum(data) }));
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

/** Return the intervals without a leader between the terms in the snapshot. */
function vacancies({ reigns, now, closed }) {
  return reigns.flatMap(([, , , ended], i) => {
    const next = i + 1 < reigns.length ? reigns[i + 1][2] : closed ? ended : now;
    return ended !== null && next > ended ? [[ended, next]] : [];
  });
}

/** Draw the depth of the queue as a step function: each sample holds until the next. */
export function queue({ data, stale }) {
  const width = 300;
  const height = 120;
  const depth = (layers, upto = 4) => layers.slice(0, upto).reduce((a, b) => a + b, 0);
  const points = data.queue.map(([t, ...layers]) => [t, layers]);
  const end = data.queue_end;
  const from = points.length ? points[0][0] : end;
  const span = Math.max(1e-6, end - from);
  const present = data.closed ? "closed" : "now";
  const ago = (t) => (t < data.now ? `${seconds(data.now - t)} ago` : present);
  const top = Math.max(0, ...points.map(([, layers]) => depth(layers)));
  const x = (t) => (((Math.min(t, end) - from) / span) * width).toFixed(1);
  const y = (v) => (height - (v / top) * height).toFixed(1);
  const steps = (layer) => points.map(([t, layers], i) => {
    const [low, high] = [depth(layers, layer), depth(layers, layer + 1)];
    return high > low ? `M${x(t)} ${y(low)}V${y(high)}H${x(i + 1 < points.length ? points[i + 1][0] : end)}V${y(low)}Z` : "";
  }).join("");
  const waits = depth(data.waiting);
  // A task in its back-off has a reason to wait, but is not in the queue yet.
  const delayed = data.reasons.reduce((total, [tasks]) => total + tasks, 0) - waits;
  const text = `${count(waits)} waiting${data.oldest ? `, oldest ${seconds(data.oldest)}` : ""}${delayed > 0 ? `, and ${count(delayed)} in back-off` : ""}${data.closed && waits ? ", when the cluster was closed" : ""}`;
  return h("div", { key: "queue", class: "af-part", "data-testid": "af-queue" }, caption("queue", text, explained("The queue holds the tasks that are ready but have not started; pending tasks still need other tasks.")),
    top ? [
      h("div", { key: "peak", class: "af-ends" }, h("span", null, `peak: ${many(top, "task")}`),
        h("span", { class: "af-legend" }, LAYERS.map((name, i) => h("span", { key: name }, h("i", { style: `background:var(--af-p${i + 1})` }), `${name} ${count(data.waiting[i])}`)))),
      h("svg", { key: "curve", viewBox: `0 0 ${width} ${height}`, class: "af-queue", preserveAspectRatio: "none", role: "img", "aria-label": `queue depth over ${seconds(span)}, at most ${count(top)}: ${text}` },
        [height / 2, height].map((level) => h("line", { x1: 0, y1: level, x2: width, y2: level, class: "af-axis" })),
        vacancies(data).filter(([since, until]) => until > from && since < end).map(([since, until]) => h("rect", { key: `gap${since}`, x: x(Math.max(since, from)), y: 0, width: Math.max(1.5, x(until) - x(Math.max(since, from))), height, class: "af-vacant" }, h("title", null, `no leader for ${seconds(until - since)}`))),
        LAYERS.map((name, layer) => h("path", { key: name, d: steps(layer), style: `fill:var(--af-p${layer + 1})` }))),
      stale ? null : h("div", { key: "axis", class: "af-ends" }, h("span", null, ago(from)), h("span", null, ago(end))),
    ] : h("div", { key: "none", class: "af-soft" }, points.length ? `empty for the last ${seconds(span)}` : "no task has waited"),
    data.closed || stale ? null : h("div", { key: "reasons", class: "af-said", "data-testid": "af-reasons" },
      data.reasons.map(([tasks, reason]) => h("span", null, h("b", null, count(tasks)), ` ${tasks === 1 ? "waits" : "wait"} for ${reason}`))));
}
