// The panel of a cluster.
//
// The queue, the elections and the logs are drawn here although `pictures` also draws them. As SVG they would triple the
// size of a snapshot, fit only one browser's width, and lose their tooltips each time they are replaced.

import { h, button, megabytes, caption, count, fit, seconds } from "./dom.js";
import { view } from "./kernel.js";
import { drawView, notices } from "./notices.js";
import { line } from "./line.js";
import { violations, propertyList, verdicts } from "./verdicts.js";
import { logs } from "./logs.js";
import { elections, fly, controls, header, ring } from "./nodes.js";
import { openReplay, replay } from "./replay.js";
import { agentsSection, onMail } from "./agents.js";
import { locksSection } from "./locks.js";
import { openedRun } from "./opened.js";
import { onMembers, queue, runs } from "./work.js";

const SPEEDS = [0, 0.01, 0.05, 0.2, 1];
// The action that recovers a worker, by status. A starting worker has none.
const REVIVE = { DOWN: "restart", OFFLINE: "restart", PAUSED: "resume", UNHEALTHY: "resume" };
const SINGLY = 8;
const ABSENT = 4;

function workers(state, ui, act) {
  const data = state.data;
  const grouped = new Set(data.workers.map((each) => each[1])).size > 1;
  const all = data.workers.map(([id, group, status, busy, room, , cpu, memory, note]) => ({ cpu, memory, note, key: id, node: id, group, name: grouped ? `${group} ${id}` : id, status, busy, room, gone: ["STARTING", "UNKNOWN"].includes(status) || status in REVIVE }));
  const up = all.filter((each) => !each.gone);
  const sum = (list, name) => list.reduce((total, each) => total + each[name], 0);
  const usable = (list) => list.reduce((total, each) => total + (each.status === "DRAINING" ? Math.min(each.busy, each.room) : each.room), 0);
  let rows = all;
  if (all.length > SINGLY && !ui.listsWorkers) {
    // One row for each group, followed by the workers that need attention.
    const groups = [...new Set(all.map((each) => each.group))].map((group) => {
      const mine = all.filter((each) => each.group === group);
      const there = mine.filter((each) => !each.gone);
      const measured = (name) => (there.some((each) => each[name] !== null) ? sum(there, name) : null);
      return { cpu: measured("cpu"), memory: measured("memory"), note: mine.every((each) => each.note === mine[0].note) ? mine[0].note : "", key: `group ${group}`, name: group, status: "ACTIVE", busy: sum(there, "busy"), room: usable(there), text: `, ${there.length} of ${mine.length} up` };
    });
    rows = [...groups, ...all.filter((each) => each.status in REVIVE || each.status === "DRAINING").slice(0, ABSENT)].slice(0, 12);
  }
  return h("div", { key: "workers", class: "af-part" },
    h("div", { class: "af-row" }, caption("workers", !all.length ? "" : `${up.length} of ${all.length + data.more_workers} up, ${count(sum(up, "busy"))} of ${count(usable(up))} slots in use`),
      h("span", { class: "af-push" }), ui.act ? button("add worker", { onClick: () => act("add_worker") }) : null),
    rows.length ? h("div", { class: "af-workers" }, rows.map((each) => workerRow(each, ui, act))) : h("div", { class: "af-soft" }, "no workers"),
    all.length > SINGLY ? button(ui.listsWorkers ? "▴ by group" : "▾ each worker", { key: "each", class: "af-mini", onClick: () => { ui.listsWorkers = !ui.listsWorkers; state.paint(); } }) : null,
    data.shared_memory ? h("small", { key: "shared" }, `memory of this process: ${megabytes(data.shared_memory)}`) : null);
}

function workerRow(each, ui, act) {
  const share = each.room && !each.gone ? Math.min(1, each.busy / each.room) : 0;
  const kind = each.gone ? "off" : share === 1 ? "busy" : each.status === "ACTIVE" ? "ok" : "idle";
  const word = ["ACTIVE", "BUSY"].includes(each.status) ? (each.busy ? "busy" : "idle") : each.status.toLowerCase();
  const cpu = each.cpu === null ? "" : `CPU ${count(each.cpu)} %`;
  const isThreadWorker = each.node && !each.memory;
  const usage = [each.note, isThreadWorker ? "" : cpu, each.memory ? megabytes(each.memory) : ""].filter(Boolean).join(", ");
  const remedy = REVIVE[each.status];
  const actions = each.gone ? [remedy].filter(Boolean) : [each.status === "DRAINING" ? "resume" : "drain", "kill"];
  return h("div", { key: each.key, class: "af-worker" },
    h("span", { title: each.name }, fit(each.name, 22)),
    h("span", { class: `af-meter af-${kind}`, title: cpu, role: "meter", "aria-label": each.name, "aria-valuenow": each.busy, "aria-valuemin": 0, "aria-valuemax": each.room }, h("i", { style: `width:${share * 100}%` })),
    h("small", { class: remedy && each.status !== "PAUSED" ? "af-bad" : "" }, each.gone ? `${remedy ? "✕ " : ""}${word}` : each.text ? `${each.busy}/${each.room}${each.text}` : each.busy ? `${each.busy}/${each.room} ${word}` : word),
    each.node && ui.act ? h("span", { key: "actions", class: "af-actions" },
      actions.map((does) => button(does, { class: "af-mini", "aria-label": `${does} ${each.node}`, onClick: () => act(does, { node: each.node }) }))) : null,
    usage ? h("small", { key: "usage", class: "af-usage", "data-testid": "af-usage" }, usage) : null);
}

function slider(label, value, most, step, shown, act) {
  return h("label", { key: label, class: "af-slider" }, label,
    h("input", { type: "range", min: 0, max: most, step, value, "aria-label": label, onChange: (event) => act(Number(event.target.value)) }),
    h("output", null, shown));
}

function draw(state) {
  const { root, data, ui } = state;
  if (data.line && !(ui.open && data.masters)) {
    const unfold = () => { ui.open = true; state.ask("unfold"); };
    drawView(state, [state.stale ? h("b", { class: "af-line" }, data.line.title) : line(data.line, data.frozen ? null : unfold)]);
    return;
  }
  const act = (name, given) => state.do(name, given || {});
  const free = !data.frozen && !data.closed && !state.stale && !state.page.readonly;
  ui.act = free;
  root.setAttribute("aria-label", `cluster ${data.title}`);
  const openTerm = (term) => {
    ui.awaitsReplay = true;
    openReplay(state, { term });
  };
  const isWhole = !data.cuts.length && !data.masters.some((each) => ["down", "paused"].includes(each.state));
  const quick = free ? [
    button("kill leader", { key: "kill", disabled: !data.leader, onClick: () => { ui.awaitsReplay = true; act("kill", { node: data.leader }); } }),
    button("heal", { key: "heal", disabled: isWhole, onClick: () => act(data.cuts.length ? "heal" : "revive") }, data.cuts.length ? "remove all partitions" : "bring back the crashed and paused masters"),
    button("check", { key: "check", disabled: ui.checking, onClick: () => { ui.checking = true; act("check"); } }, "check the history so far for violations"),
  ] : null;
  drawView(state, [
    header(state, [data.closed || state.stale ? null : h("span", { key: "rate" }, "tasks/s ", h("b", null, data.rate === null ? "–" : data.rate.toLocaleString("en-US", { maximumSignificantDigits: 2 }))),
      data.line ? button("▴ line", { key: "less", class: "af-mini", "aria-expanded": "true", onClick: () => { ui.open = false; state.paint(); } }) : null]),
    free || data.alerts.length || state.last ? h("div", { key: "status", class: "af-status" }, quick, notices(state)) : null,
    ui.verdicts ? h("div", { key: "judged", class: "af-part af-pad" }, verdicts(ui.verdicts, ui, state.paint, `until ${seconds(ui.checkedAt)}`)) : null,
    violations(ui.verdicts, () => null),
    propertyList(ui.verdicts, ui),
    h("div", { key: "work", class: "af-work" }, runs(state, free ? act : null, true), queue(state)),
    openedRun(state),
    h("div", { key: "body", class: "af-body" },
      h("div", { key: "left", class: "af-left" }, ring(state, ui, act), free ? controls(state, ui, act) : null,
        free ? h("div", { key: "knobs", class: "af-knobs" },
          slider("loss", data.loss, 0.5, 0.01, `${Math.round(data.loss * 100)} %`, (value) => act("loss", { value })),
          slider("latency", data.latency[1], 200, 5, `${Math.round(data.latency[1])} ms`, (value) => act("latency", { value })),
          !data.paced ? null : h("label", { key: "speed", class: "af-slider" }, "speed",
            h("select", { value: String(data.speed), "aria-label": "speed", onChange: (event) => act("speed", { value: Number(event.target.value) }) },
              [...new Set([...SPEEDS, data.speed])].sort((a, b) => a - b).map((each) => h("option", { key: each, value: String(each), selected: each === data.speed }, each === 0 ? "stopped" : `×${each}`))))) : null),
      h("div", { key: "right", class: "af-right" }, replay(state), logs(state), elections(state, 0.62, openTerm), workers(state, ui, act))),
    state.fixed?.agents ? agentsSection(state, state.fixed.agents) : null,
    state.fixed?.locks ? locksSection(state, state.fixed.locks) : null,
  ]);
  fly(state, ui);
}

export default {
  render({ model, el }) {
    const ui = { picked: new Set(), drag: null, at: {} };
    return view(model, el, {
      name: "cluster",
      draw: (state) => {
        state.ui = ui;
        state.answered = (reply) => {
          if (reply.replay && reply.replay.asker === ui.asker) ui.replay = reply.replay;
          onMail(ui, reply);
          onMembers(state, reply);
          if (reply.what === "done") ui.checking = false;
          if (reply.verdicts) Object.assign(ui, { verdicts: reply.verdicts, checkedAt: state.data.now });
        };
        draw(state);
      },
    });
  },
};
