// Draws the workers of the panel, singly or by group.

import { h, button, caption, count, fit, megabytes } from "./dom.js";
import { explained } from "./hints.js";

// The action that recovers a worker, by status. A starting worker has none.
const REVIVE = { DOWN: "restart", OFFLINE: "restart", PAUSED: "resume", UNHEALTHY: "resume" };
const WORKER_HINTS = {
  drain: "Let this worker finish its tasks, and give it no new ones.",
  kill: "Crash this worker, so that its tasks have to run again.",
  restart: "Start this worker again.",
  resume: "Let this worker take tasks again.",
};
// As in the saved picture.
const ABSENT = 4;

export function workers(state, ui, act) {
  const data = state.data;
  const grouped = new Set(data.workers.map((each) => each[1])).size > 1;
  const decoded = ([id, group, status, busy, room, , cpu, memory, note, words]) => ({
    cpu, memory, note, words, status, busy, room, node: id, key: id ?? `group ${group}`,
    name: id === null ? group : grouped ? `${group} ${id}` : id, gone: ["STARTING", "UNKNOWN"].includes(status) || status in REVIVE,
  });
  const all = data.workers.map(decoded);
  const groups = data.worker_groups.map(decoded);
  // One row for each group, followed by the workers that need attention.
  const rows = groups.length && !ui.listsWorkers ? [...groups, ...all.filter((each) => each.status in REVIVE || each.status === "DRAINING").slice(0, ABSENT)] : all;
  return h("div", { key: "workers", class: "af-part" },
    h("div", { class: "af-row" }, caption("workers", data.workers_text, explained("Workers run the tasks, each of which takes a slot while it runs.")),
      h("span", { class: "af-push" }), ui.act ? button("add worker", { acts: true, onClick: () => act("add_worker") }, "Start one more worker.") : null),
    rows.length ? h("div", { class: "af-workers" }, rows.map((each) => workerRow(each, ui, act))) : h("div", { class: "af-soft" }, "no workers"),
    groups.length ? button(ui.listsWorkers ? "▴ by group" : "▾ each worker", { key: "each", class: "af-mini", onClick: () => { ui.listsWorkers = !ui.listsWorkers; state.paint(); } }, "Switch between a row for each group and one for each worker.") : null,
    data.shared_memory ? h("small", { key: "shared" }, `memory of this process: ${megabytes(data.shared_memory)}`) : null);
}

function workerRow(each, ui, act) {
  const share = each.room && !each.gone ? Math.min(1, each.busy / each.room) : 0;
  const kind = each.gone ? "off" : share === 1 ? "busy" : each.status === "ACTIVE" ? "ok" : "idle";
  const cpu = each.cpu === null ? "" : `CPU ${count(each.cpu)} %`;
  const isThreadWorker = each.node && !each.memory;
  const usage = [each.note, isThreadWorker ? "" : cpu, each.memory ? megabytes(each.memory) : ""].filter(Boolean).join(", ");
  const remedy = REVIVE[each.status];
  const actions = each.gone ? [remedy].filter(Boolean) : [each.status === "DRAINING" ? "resume" : "drain", "kill"];
  return h("div", { key: each.key, class: "af-worker" },
    h("span", { title: each.name }, fit(each.name, 22)),
    h("span", { class: `af-meter af-${kind}`, title: cpu, role: "meter", "aria-label": each.name, "aria-valuenow": each.busy, "aria-valuemin": 0, "aria-valuemax": each.room }, h("i", { style: `width:${share * 100}%` })),
    h("small", { class: remedy && each.status !== "PAUSED" ? "af-bad" : "" }, `${remedy ? "✕ " : ""}${each.words}`),
    each.node && ui.act ? h("span", { key: "actions", class: "af-actions" },
      actions.map((does) => button(does, { acts: true, class: "af-mini", "aria-label": `${does} ${each.node}`, onClick: () => act(does, { node: each.node }) }, WORKER_HINTS[does]))) : null,
    usage ? h("small", { key: "usage", class: "af-usage", "data-testid": "af-usage" }, usage) : null);
}
