// The tables of a run, which open on request: its tasks, those of one box, its failures, and the time by function.

import { h, button, caption, megabytes, count, fit, many, seconds } from "./dom.js";
import { filterField, sortableTable, sortedRows } from "./sorting.js";
import { taskLink } from "./task.js";

const TIMES = ["function", "share", "total", "attempts", "mean", "longest", "CPU", "peak memory"];
const OF_BOX = ["task", "call", "state", "error", "took", "attempts", "worker"];
const OF_FAILURES = ["task", "call", "error"];
const DURATIONS = new Set(["started", "took", "total", "mean", "longest", "CPU"]);

/**
 * A `list` has only some tasks: the "box" of a task, or the "failures" with the cause of a task, or all of them.
 * A box has no identity of its own, because a growing graph is grouped anew.
 */
export function newTables(list, task) {
  return { list, task, open: null, filter: "", order: null, timesOrder: null, answer: null, asked: null, waits: false, due: 0 };
}

export function onTable(tables, { table, error }) {
  const isMine = tables && (table ? table.list === (tables.list ?? null) && table.of === (tables.task ?? null) : error);
  if (!isMine) return;
  tables.waits = false;
  tables.due = performance.now() + 1000 * (table ? table.again_s : 1);
  if (table) tables.answer = table;
}

/** Request the rows of the tasks: at once if the query has changed or the run has ended, otherwise when the kernel can afford it. */
function refreshTasks(state, tables) {
  const { data } = state;
  const query = { list: tables.list, task: tables.task, filter: tables.filter, column: null, ...tables.order };
  const asked = JSON.stringify([query, data.frozen && data.attempts]);
  if (tables.waits || state.stale || (asked === tables.asked && (data.frozen || performance.now() < tables.due))) return;
  Object.assign(tables, { asked, waits: true });
  state.ask("tasks", query);
}

function plainCell(value, column) {
  if (column === "call") return value;
  if (column === "peak memory") return megabytes(value);
  if (column === "progress") return `${Math.floor(100 * value)} %`;
  return DURATIONS.has(column) ? seconds(value) : typeof value === "number" ? count(value) : fit(value, 120);
}

function tasksTable(state, tables, only) {
  refreshTasks(state, tables);
  if (!tables.answer) return null;
  const { columns: all, more } = tables.answer;
  const isFilled = (name) => tables.answer.rows.some((row) => row[all.indexOf(name)]);
  // At the end of the whole table, errors would be out of sight.
  const whole = isFilled("error") ? [...new Set(["task", "state", "error", ...all])] : all;
  const columns = (only || whole).filter((name) => name !== "call" || (only && isFilled("call")));
  const places = columns.map((name) => all.indexOf(name));
  const rows = tables.answer.rows.map((row) => [...places, all.length].map((at) => row[at]));
  const cell = (value, column, row) => (column === "task" ? taskLink(state, row[columns.length])
    : column === "state" && value === "failed" ? h("span", { class: "af-bad" }, "✗ failed") : plainCell(value, column));
  const order = tables.order && { ...tables.order, column: places.indexOf(tables.order.column) };
  const sort = (next) => { tables.order = next && { ...next, column: places[next.column] }; state.paint(); };
  return [sortableTable({ label: "tasks", columns, rows, order, sort, cell, empty: "nothing matches" }), moreRows(more)];
}

/** List the tasks of the box that was clicked. */
export function boxList(state) {
  const { ui } = state;
  const { list } = ui;
  const box = list && ui.boxes[ui.boxOf[list.task]];
  if (!box) return null;
  const title = caption("box", `${box.label}: ${many(box.members.length, "task")}${list.order ? "" : ", failures first"}`);
  return taskList(state, list, { title, what: "tasks of the box", testid: "af-box-list", columns: OF_BOX, close: () => { ui.list = null; } });
}

/** List the failures that were asked for, with their calls and errors. */
export function failureList(state, title) {
  const { ui } = state;
  return taskList(state, ui.failures, { title, what: "failures", testid: "af-failure-list", columns: OF_FAILURES, close: () => { ui.failures = null; } });
}

function taskList(state, list, { title, what, testid, columns, close }) {
  // Below a tall graph it would open out of sight.
  const show = (node) => {
    if (list.answer && !list.wasShown) requestAnimationFrame(() => node.scrollIntoView({ block: "nearest" }));
    list.wasShown = Boolean(list.answer);
  };
  return h("div", { key: "list", class: "af-runtables af-boxlist", "data-testid": testid, ref: show },
    h("div", { key: "head", class: "af-row" }, title, h("span", { class: "af-push" }),
      filterField(what, list.filter, (text) => { list.filter = text; state.paint(); }),
      button("✕", { key: "x", class: "af-mini", "aria-label": "close the list", onClick: () => { close(); state.paint(); } })),
    tasksTable(state, list, columns));
}

function timesTable(state) {
  const { data, ui: { tables } } = state;
  const cell = (value, column) => (column !== "share" ? plainCell(value, column)
    : [h("span", { class: "af-meter af-inline" }, h("i", { style: `width:${100 * value}%` })), `${Math.round(100 * value)} %`]);
  const sort = (order) => { tables.timesOrder = order; state.paint(); };
  return [sortableTable({ label: "time by function", columns: TIMES, rows: sortedRows(data.times, tables.timesOrder), order: tables.timesOrder, sort, cell, empty: "nothing has started" }), moreRows(data.more_times)];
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
      tables.open === "tasks" ? filterField("tasks", tables.filter, (text) => { tables.filter = text; state.paint(); }) : null),
    tables.open === "tasks" ? tasksTable(state, tables) : tables.open ? timesTable(state) : null);
}
