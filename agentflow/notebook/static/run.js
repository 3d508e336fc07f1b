// The view of a run: bar, graph, attempts by worker, failures, tables, and the details of one task.

import { h, bar, button, count, many, seconds } from "./dom.js";
import { view } from "./kernel.js";
import { drawView, notices } from "./notices.js";
import { detail, follow, onExplanation, pickTask, retryButton } from "./task.js";
import { followOutput, onOutput } from "./output.js";
import { followValues, onValues } from "./values.js";
import { checkButton, checkPart, onCheck } from "./check.js";
import { graphPart, keepGraph } from "./graph.js";
import { ganttPart } from "./gantt.js";
import { failuresLink, failuresPart } from "./failures.js";
import { boxList, newTables, onTable, tablesPart } from "./runtables.js";
import { followSelection, onFound, onRelated, searchField } from "./selection.js";

function spread(runs, size) {
  const found = new Uint32Array(size);
  let at = 0;
  for (let i = 0; i < runs.length; i += 2) {
    found.fill(runs[i], at, at + runs[i + 1]);
    at += runs[i + 1];
  }
  return found;
}

// --- state kept between snapshots ----------------------------------------------------------------------

function take(state, from, rows) {
  const ui = state.ui;
  if (from > ui.rows.length) {
    state.resync();
    return;
  }
  for (const row of rows.slice(ui.rows.length - from)) ui.rows.push(row);
}

function keep(state) {
  if (state.fixed) state.fixed.ids = state.fixed.ids.flatMap((each) => (typeof each === "string" ? each : Array.from({ length: each[2] }, (_, i) => `${each[0]}[${each[1] + i}]`)));
  if (state.fixed) state.ui.functionOf = spread(state.fixed.function_of, state.fixed.ids.length);
  keepGraph(state.ui, state.fixed && state.fixed.graph);
  const wanted = state.fixed && state.page.task ? state.fixed.ids.indexOf(state.page.task) : -1;
  if (wanted >= 0) {
    state.page.task = undefined;
    pickTask(state, wanted);
  }
}

// --- the whole view -------------------------------------------------------------------------------------------------

/** Say that a finished run has failed or cancelled tasks: "100 %" would read as success. */
function outcome(state, size) {
  const { done, counts, failed } = state.data;
  const share = (number) => (number < size ? `${count(number)} ` : size > 1 ? "all " : "");
  if (done && failed) return failuresLink(state, h("b", { class: "af-bad" }, `✗ ${share(failed)}failed`), undefined, "af-outcome");
  return done && counts[6] ? h("b", null, `⊘ ${share(counts[6])}cancelled`) : null;
}

/** Count the results of functions that were edited since and, once the run has ended, offer to recompute them. */
function staleResults(state, { note, line }) {
  return h("div", { key: "stale-results", class: "af-part af-pad af-row af-stale-results", "data-testid": "af-stale-results" },
    h("b", null, `⚠ ${note}`), line ? [retryButton(state, "recompute", {}, "recompute"), h("code", null, line)] : null);
}

function draw(state) {
  const { root, data, ui } = state;
  if (!state.fixed) return;
  ui.width = root.clientWidth - 30;
  const size = Math.max(state.fixed.ids.length, data.counts.reduce((a, b) => a + b, 0));
  const states = spread(data.states, size);
  const settled = data.counts[3] + data.counts[4] + data.counts[6] + data.counts[7];
  ui.progress = new Map(data.running.map(([task, , , , progress]) => [task, progress]));
  // The task that reported 100 % has not ended yet, and neither has the run.
  const partial = Math.min(data.partial, Math.max(0, size * 0.999 - settled));
  const free = !data.frozen && !data.done && state.canAct;
  const left = data.to_go && !state.stale ? `, ${data.to_go}` : "";
  const words = state.stale && !data.done ? "last seen after" : data.took;
  const took = data.timed ? `${words} ${seconds(data.now)}${left}` : data.took;
  const trouble = data.last_seen ? "no quorum, counts as last seen" : data.leader || data.done ? "" : "no leader: no new tasks start";
  root.setAttribute("aria-label", `run ${state.fixed.id} of ${state.fixed.name}`);
  follow(state, states);
  followOutput(state, states);
  followValues(state, states);
  drawView(state, [
    h("div", { key: "head", class: "af-head" }, h("strong", null, state.fixed.name), h("span", null, `${state.fixed.id}, ${many(size, "task")}`),
      h("span", { "data-testid": "af-progress" }, outcome(state, size) || h("b", null, `${size ? Math.floor((100 * (settled + partial)) / size) : 100} %`)),
      data.failed ? retryButton(state, "retry failed tasks") : null,
      data.counts[6] ? retryButton(state, `run ${many(data.counts[6], "cancelled task")}`, {}, "retry cancelled") : null,
      checkButton(state),
      data.provenance ? h("span", { key: "provenance", "data-testid": "af-provenance" }, data.provenance) : null,
      trouble && !state.stale ? h("span", { key: "lead", class: "af-bad" }, `✕ ${trouble}`) : null,
      h("span", { class: "af-push" }), h("span", { key: "took" }, took),
      size > 1 ? searchField(state) : null,
      free ? button("cancel", { key: "cancel", acts: true, onClick: () => state.do("cancel") }) : null),
    h("div", { key: "bar", class: "af-part af-pad" }, bar(data.counts, { partial, failedBefore: data.failed_before, isStale: state.stale || data.last_seen, beside: notices(state) }),
      data.verdict ? h("div", { key: "verdict", class: "af-run-verdict", "data-testid": "af-run-verdict" }, data.verdict) : null),
    data.stale_results ? staleResults(state, data.stale_results) : null,
    checkPart(state),
    graphPart(state, states, data.cached && spread(data.cached, size)),
    boxList(state),
    ui.task === null ? null : detail(state, states),
    failuresPart(state),
    size ? ganttPart(state) : null,
    size ? tablesPart(state) : null,
  ]);
  followSelection(state);
}

export default {
  render({ model, el }) {
    const ui = { rows: [], boxes: [], boxOf: [], graph: null, list: null, failures: null, task: null, answer: null, span: null, check: null, tables: newTables() };
    return view(model, el, {
      name: "run",
      draw,
      keep: (state) => {
        state.ui = ui;
        state.taken = (data) => take(state, data.from, data.rows);
        state.answered = (reply) => { onExplanation(ui, reply); onOutput(state, reply); onValues(state, reply); onTable(ui.tables, reply); onTable(ui.list, reply); onTable(ui.failures, reply); onRelated(ui, reply); onFound(state, reply); onCheck(state, reply); };
        keep(state);
      },
      history: (state, data) => {
        if (data.from <= ui.rows.length) for (const row of data.rows.slice(ui.rows.length - data.from)) ui.rows.push(row);
      },
    });
  },
};
