// The panel of a cluster.
//
// The queue, the elections and the logs are drawn here although `pictures` also draws them. As SVG they would triple the
// size of a snapshot, fit only one browser's width, and lose their tooltips each time they are replaced.

import { h, button, seconds } from "./dom.js";
import { view } from "./kernel.js";
import { drawView, notices } from "./notices.js";
import { line } from "./line.js";
import { violations, propertyList, verdicts } from "./verdicts.js";
import { explained } from "./hints.js";
import { fly, header } from "./nodes.js";
import { queue } from "./queue.js";
import { raftColumn } from "./raft.js";
import { closeReplay } from "./replay.js";
import { agentsSection, onMail } from "./agents.js";
import { locksSection } from "./locks.js";
import { openedRun } from "./opened.js";
import { onMembers, runs } from "./work.js";
import { workers } from "./workers.js";

/** Say what killing the leader would do now. */
function killOutcome(data) {
  if (!data.leader) return "needs a leader to crash.";
  const keepsQuorum = data.quorum.together - (data.cut_off.includes(data.leader) ? 0 : 1) >= data.quorum.needed;
  return `crashes ${data.leader}; ${keepsQuorum ? "the others elect a new leader, and the work goes on" : "no majority is left to assign tasks until you heal"}.`;
}

/** Draw the buttons for the most common faults, beside the notices. */
function quickActions(state, act) {
  const { data, ui } = state;
  const isWhole = !data.cuts.length && !data.masters.some((each) => ["down", "paused"].includes(each.state));
  const killHint = `“kill leader” ${killOutcome(data)}`;
  return [
    button("kill leader", { key: "kill", acts: true, disabled: !data.leader, onClick: () => act("kill", { node: data.leader }) }, killHint),
    button("heal", { key: "heal", acts: true, disabled: isWhole, onClick: () => act(data.cuts.length ? "heal" : "revive") }, data.cuts.length ? "Remove all partitions." : "Bring back the crashed and paused masters."),
    button("check", { key: "check", disabled: ui.checking, onClick: () => { ui.checking = true; act("check"); } }, "Check the history so far against the cluster's guarantees."),
    notices(state, data.leader && !data.alerts.length ? killHint : ""),
  ];
}

function draw(state) {
  const { root, data, ui } = state;
  if (data.line && !(ui.open && data.masters)) {
    const unfold = () => { ui.open = true; state.ask("unfold"); };
    drawView(state, [state.stale ? h("b", { class: "af-line" }, data.line.title) : line(data.line, data.frozen ? null : unfold)]);
    return;
  }
  // The effect of an action shows in the present.
  const act = (name, given) => {
    closeReplay(state);
    state.do(name, given);
  };
  const free = !data.frozen && state.canAct;
  ui.act = free;
  root.setAttribute("aria-label", `cluster ${data.title}`);
  drawView(state, [
    header(state, [data.closed || state.stale || data.last_seen ? null : h("span", { key: "rate", ...explained("On average, this many tasks have ended per second lately.") }, "tasks/s ", h("b", null, data.rate === null ? "–" : data.rate.toLocaleString("en-US", { maximumSignificantDigits: 2 }))),
      data.line ? button("▴ line", { key: "less", class: "af-mini", "aria-expanded": "true", onClick: () => { ui.open = false; state.paint(); } }, "Fold the panel into one line.") : null]),
    free || data.alerts.length || state.last ? h("div", { key: "status", class: "af-status" }, free ? quickActions(state, act) : notices(state)) : null,
    ui.verdicts ? h("div", { key: "judged", class: "af-part af-pad" }, verdicts(ui.verdicts, ui, state.paint, `in the first ${seconds(ui.checkedAt)}`)) : null,
    violations(ui.verdicts, () => null),
    propertyList(ui.verdicts, ui),
    h("div", { key: "columns", class: "af-columns" },
      h("div", { key: "tasks" }, h("div", { key: "work", class: "af-work" }, runs(state, free ? act : null, true), queue(state)), workers(state, ui, act)),
      raftColumn(state, free ? act : null)),
    openedRun(state),
    state.fixed?.agents ? agentsSection(state, state.fixed.agents) : null,
    state.fixed?.locks ? locksSection(state, state.fixed.locks) : null,
  ]);
  fly(state, ui);
}

export default {
  render({ model, el }) {
    const ui = { picked: new Set(), drag: null, at: {}, unfolded: {} };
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
