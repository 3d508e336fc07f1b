// The two tables of a run, which open on request: its tasks, and the time by function.

import { h, button, megabytes, count, fit, seconds } from "./dom.js";
import { filterField, sortableTable, sortedRows } from "./sorting.js";
import { taskLink } from "./task.js";

const TIMES = ["function", "share", "total", "attempts", "mean", "longest", "CPU", "peak memory"];
const DURATIONS = new Set(["started", "took", "total", "mean", "longest", "CPU"]);

export function newTables() {
  return { open: null, filter: "", order: null, timesOrder: null, answer: null, asked: null, waits: false, due: 0 };
}

/** Open the table of tasks with a filter. */
export function showTasks(state, filter) {
  Object.assign(state.ui.tables, { open: "tasks", filter });
  state.paint();
}

export function onTable(tables, reply) {
  if (!reply.table && !reply.error) return;
  tables.waits = false;
  tables.due = performance.now() + 1000 * (reply.table ? reply.table.again_s : 1);
  if (reply.table) tables.answer = reply.table;
}

/** Request the rows of the tasks: at once if the query has changed or the run has ended, otherwise when the kernel can afford it. */
function refreshTasks(state) {
  const { data, ui: { tables } } = state;
  const query = { filter: tables.filter, column: null, ...tables.order };
  const asked = JSON.stringify([query, data.frozen && data.attempts]);
  if (tables.waits || state.stale || (asked === tables.asked && (data.frozen || performance.now() < tables.due))) return;
  Object.assign(tables, { asked, waits: true });
  state.ask("tasks", query);
}

function plainCell(value, column) {
  if (column === "peak memory") return megabytes(value);
  if (column === "progress") return `${Math.floor(100 * value)} %`;
  return DURATIONS.has(column) ? seconds(value) : typeof value === "number" ? count(value) : fit(value, 120);
}

function tasksTable(state) {
  const { tables } = state.ui;
  refreshTasks(state);
  if (!tables.answer) return null;
  const { columns, rows, more } = tables.answer;
  const cell = (value, column, row) => (column === "task" ? taskLink(state, row[columns.length])
    : column === "state" && value === "failed" ? h("span", { class: "af-bad" }, "✗ failed") : plainCell(value, column));
  const sort = (order) => { tables.order = order; state.paint(); };
  return [sortableTable({ label: "tasks", columns, rows, order: tables.order, sort, cell, empty: "nothing matches" }), moreRows(more)];
}

function timesTable(state) {
  const { data, ui: { tables } } = state;
  const rows = data.times.map(([name, attempts, total, ...rest]) => [name, total / (data.total_s || 1), total, attempts, total / attempts, ...rest]);
  const cell = (value, column) => (column !== "share" ? plainCell(value, column)
    : [h("span", { class: "af-meter af-inline" }, h("i", { style: `width:${100 * value}%` })), `${Math.round(100 * value)} %`]);
  const sort = (order) => { tables.timesOrder = order; state.paint(); };
  return [sortableTable({ label: "time by function", columns: TIMES, rows: sortedRows(rows, tables.timesOrder), order: tables.timesOrder, sort, cell, empty: "nothing has started" }), moreRows(data.more_times)];
}

function moreRows(more) {
  return more ? h("div", { key: "more", class: "af-soft af-none" }, `and ${count(more)} more`) : null;
}

export function tablesPart(state) {
  const { tables } = state.ui;
  const toggle = (name) => button(`${tables.open === name ? "▾" : "▸"} ${name}`, {
    key: name, class: "af-fold", "aria-label": name, "aria-expanded": String(tables.open === name),
    onClick: () => { tables.open = tables.open === name ? null : name; state.paint(); },
  });
  return h("div", { key: "tables", class: "af-runtables", "data-testid": "af-run-tables" },
    h("div", { key: "head", class: "af-row" }, toggle("tasks"), toggle("time by function"), h("span", { class: "af-push" }),
      tables.open === "tasks" ? filterField("tasks", tables.filter, (text) => showTasks(state, text)) : null),
    tables.open === "tasks" ? tasksTable(state) : tables.open ? timesTable(state) : null);
}
