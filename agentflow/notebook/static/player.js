// The simulation player.

import { h, button, caption, count, fit, many, onActivate, seconds } from "./dom.js";
import { view } from "./kernel.js";
import { drawView, notices } from "./notices.js";
import { logs } from "./logs.js";
import { circle, elections, controls, messageMark, ring } from "./nodes.js";
import { runs } from "./work.js";
import { nodeStates, requestInput, topology } from "./own.js";
import { instant, spacetime } from "./spacetime.js";
import { violations, propertyList, verdicts } from "./verdicts.js";

const PACES = [0.001, 0.01, 0.1, 0.5, 1, 2, 10];
const KEYS = { p: "af-play", ",": "af-back", ".": "af-step", n: "af-next", h: "af-hide", w: "af-write", s: "af-kill" };
const CORNERS = [[34, 30], [386, 30], [34, 262], [386, 262]];

// --- messages in flight ----------------------------------------------------------------------------

function choose(state, ui, number) {
  ui.message = ui.message === number ? null : number;
  ui.fields = null;
  if (ui.message !== null) state.ask("message", { message: number });
  state.paint();
}

/** Draw the clients in the corners, so that their requests visibly travel. */
function clients(data, at) {
  return data.clients.map((name, i) => {
    const [x, y] = at[name] = CORNERS[i];
    return h("g", { key: `c${name}` }, h("title", null, `${name}, a client`), h("rect", { x: x - 11, y: y - 9, width: 22, height: 18, rx: 4, class: "af-disc" }),
      h("text", { x, y: y + 23, class: "af-sub" }, fit(name, 12)));
  });
}

function messagesInFlight(state, ui) {
  const { data } = state;
  const held = {};
  return (at, size) => [...clients(data, at), ...data.pending.map(([number, source, destination, type, kind, t, sent, arrives]) => {
    const from = at[source];
    const to = at[destination];
    if (!from || !to || source === destination) return null;
    const way = Math.hypot(to[0] - from[0], to[1] - from[1]);
    const rim = Math.min(0.35, (size + 8) / way);
    const waiting = arrives === null ? (held[`${source}|${destination}`] = (held[`${source}|${destination}`] || 0) + 1) : 0;
    // Messages held on one link queue up, the oldest in front.
    const share = arrives === null ? Math.max(rim, 0.62 - 0.09 * waiting) : rim + (1 - 2 * rim) * Math.min(1, Math.max(0, (data.now - sent) / Math.max(1e-9, arrives - sent)));
    const angle = (Math.atan2(to[1] - from[1], to[0] - from[0]) * 180) / Math.PI;
    // Offset to the right of the direction of travel, so that opposing messages do not overlap.
    const [ox, oy] = [(-(to[1] - from[1]) / way) * 5, ((to[0] - from[0]) / way) * 5];
    const x = from[0] + (to[0] - from[0]) * share + ox;
    const y = from[1] + (to[1] - from[1]) * share + oy;
    const label = `${type} from ${source} to ${destination}, ${arrives === null ? "held" : `arrives at ${instant(arrives)}`}`;
    const chosen = ui.message === number;
    const pick = () => choose(state, ui, number);
    return h("g", {
      key: `m${number}`, class: `af-message${chosen ? " af-picked" : ""}${arrives === null ? " af-held" : ""}`, style: `transform:translate(${x.toFixed(1)}px,${y.toFixed(1)}px)`,
      tabindex: 0, role: "button", "aria-label": label, "data-message": number, "data-node": "",
      onClick: pick,
      onKeydown: onActivate(pick),
    }, h("title", null, label), h("circle", { class: "af-pick", r: 10 }),
      data.graph ? h("path", { class: data.graph.messages[number], d: "M7 0L-7 -5.6L-3.5 0L-7 5.6Z", "stroke-width": 1.5, transform: `rotate(${angle.toFixed(1)})` }) : messageMark(kind, t, angle, false),
      arrives === null ? h("path", { key: "h", class: "af-cross", d: "M-2 -8V-13M2 -8V-13" }) : null);
  })];
}

/** Draw the fields of an event or a message. */
function facts(fields) {
  return h("div", { key: "facts", class: "af-facts" }, fields.map(([name, value]) => h("span", { key: name }, h("span", { class: "af-soft" }, `${name} `), value)));
}

function pendingPart(state, ui, act) {
  const { data } = state;
  const rows = data.pending.filter(([number], at) => at < 14 || number === ui.message);
  const held = data.pending.some((each) => each[7] === null);
  return h("div", { key: "pending", class: "af-part af-in-flight" },
    h("div", { class: "af-row" }, caption("messages in flight", data.under_way ? many(data.under_way, "message") : "none"),
      h("span", { class: "af-push" }), held ? button("release all", { class: "af-mini", onClick: () => act("release") }) : null),
    h("ul", { class: "af-pending" }, rows.map(([number, source, destination, type, , , , arrives]) => h("li", { key: number, class: ui.message === number ? "af-on" : "", "data-testid": "af-pending" },
      h("button", { type: "button", class: "af-link-button af-kind", "aria-expanded": String(ui.message === number), title: "show its fields", onClick: () => choose(state, ui, number) }, type),
      h("span", { class: "af-soft af-way" }, `${source} → ${destination}`),
      h("small", { title: "arrival time" }, arrives === null ? "held" : instant(arrives)),
      button("deliver", { class: "af-mini", "aria-label": `deliver ${type} to ${destination}`, onClick: () => act("deliver", { message: number }) }, "deliver it now"),
      arrives === null
        ? button("release", { key: "r", class: "af-mini", "aria-label": `release ${type} to ${destination}`, onClick: () => act("release", { message: number }) })
        : button("hold", { key: "h", class: "af-mini", "aria-label": `hold ${type} to ${destination}`, onClick: () => act("hold", { message: number }) }, "hold all messages of this type on this link"),
      button("drop", { class: "af-mini", "aria-label": `drop ${type} to ${destination}`, onClick: () => act("drop", { message: number }) }, "drop this message"),
      ui.message === number && ui.fields ? facts(ui.fields) : null))),
    data.under_way > rows.length ? h("div", { class: "af-soft" }, `and ${count(data.under_way - rows.length)} more`) : null);
}

// --- tasks -----------------------------------------------------------------------------------------

const ABSENT = { DOWN: "✕ crashed", OFFLINE: "✕ offline", PAUSED: "‖ paused" };

/** Draw the tasks of each worker as the masters know them. Those of a crashed worker stay until the masters notice. */
function tasksPart({ data }) {
  const waiting = data.waiting.reduce((a, b) => a + b, 0);
  const more = data.workers.length + data.more_workers - data.tasks.length;
  return h("div", { key: "tasks", class: "af-part", "data-testid": "af-tasks" }, caption("tasks by worker", `${count(waiting)} in the queue${data.last_seen ? ", as last seen" : ""}`),
    data.tasks.map((tasks, i) => {
      const [id, , status, running] = data.workers[i];
      const absent = ABSENT[status];
      return h("div", { key: id, class: "af-assigned" }, h("span", null, fit(id, 18)), h("div", { class: "af-facts" },
        absent ? h("span", { key: "absent", class: "af-bad" }, tasks.length ? `${absent}, but the masters have not noticed yet:` : absent) : null,
        tasks.map(([task, attempt, took], at) => h("span", { key: at, title: task }, fit(task, 28), h("span", { class: "af-soft" }, ` (${attempt > 1 ? `attempt ${attempt}, ` : ""}${seconds(took)})`))),
        running > tasks.length ? h("span", { key: "more", class: "af-soft" }, `and ${count(running - tasks.length)} more`) : null,
        absent || tasks.length ? null : h("span", { key: "idle", class: "af-soft" }, status === "ACTIVE" ? "idle" : status.toLowerCase())));
    }),
    more ? h("div", { key: "more", class: "af-soft" }, `and ${many(more, "more worker")}`) : null);
}

// --- the whole view -----------------------------------------------------------------------------------------------------

function story(data, act) {
  const step = data.story;
  if (!step) return null;
  const last = step.step === step.steps;
  return h("div", { key: "story", class: "af-story", "data-testid": "af-story" },
    h("div", { class: "af-narration", "aria-live": "polite" }, h("p", null, h("small", null, `step ${step.step} of ${step.steps} `), h("b", null, step.happened)), h("p", null, step.matters),
      h("p", { class: "af-soft" }, step.coming ? `Next: ${step.coming}` : !last && "What happens next?")),
    button(last ? "end of the story" : "next ▶", { "data-testid": "af-next", disabled: last, onClick: () => act("next") }, "the next step of the story (key N)"));
}

/** Draw faults, recoveries and violations below the slider. A click seeks to one. */
function marks(data, act) {
  return (data.marks || []).map(([share, tone, text, at]) => h("button", {
    key: `m${at}`, type: "button", class: `af-tick af-tick-${tone}`, style: `left:calc(8px + (100% - 16px) * ${share})`, title: text, "aria-label": `go to: ${text}`, "data-testid": "af-tick",
    onClick: () => act(data.events === undefined ? "seek" : "event", { value: at }),
  }, { violation: "✗", good: "△" }[tone] || "▲"));
}

function deck(state, act) {
  const { data } = state;
  const masters = data.masters.length > 0;
  return h("div", { key: "deck", class: "af-deck", role: "toolbar", "aria-label": "time" },
    button("◀ step", { "data-testid": "af-back", onClick: () => act("back") }, "previous event (key ,)"),
    button(data.playing ? "‖ pause" : "▶ play", { key: "play", "data-testid": "af-play", onClick: () => act(data.playing ? "pause_play" : "play") }, data.playing ? "pause (key P)" : "play (key P)"),
    button("step ▶", { "data-testid": "af-step", onClick: () => act("step") }, "next event (key .)"),
    h("label", { class: "af-slider" }, "pace", h("select", { "aria-label": "pace", "data-testid": "af-pace", title: "auto: slow motion while messages are in flight, fast-forward while idle", onChange: (e) => act("pace", { value: e.target.value === "auto" ? "auto" : Number(e.target.value) }) },
      h("option", { key: "auto", value: "auto", selected: data.pace === null }, "auto"),
      [...new Set([...PACES, ...(data.pace === null ? [] : [data.pace])])].sort((a, b) => a - b).map((each) => h("option", { key: each, value: String(each), selected: each === data.pace }, `×${each}`)))),
    h("div", { key: "track", class: "af-track" }, h("input", { key: "scrub", type: "range", class: "af-scrub", min: 0, max: 1000, step: 1, value: Math.round(1000 * data.share), "aria-label": "seek", "aria-valuetext": instant(data.now), "data-testid": "af-scrub",
      onInput: (e) => {
        state.ui.scrub = Number(e.target.value) / 1000;
        if (!state.ui.scrubbing) state.ui.scrubbing = setTimeout(() => { state.ui.scrubbing = 0; act("scrub", { value: state.ui.scrub }); }, 90);
      } }), marks(data, act)),
    h("span", { class: "af-soft", "data-testid": "af-where" }, data.events !== undefined ? `event ${count(data.number)} of ${count(data.events)}` : data.past ? `${instant(data.end - data.now)} before the end` : `end: ${instant(data.end)}`),
    data.past ? button("to the end", { key: "end", "data-testid": "af-end", onClick: () => act("scrub", { value: 1 }) }) : null,
    masters && !data.leader && !data.past ? button("until a leader", { key: "lead", "data-testid": "af-until", onClick: () => act("until_leader") }, "run until a leader is elected") : null,
    masters ? button("write", { key: "write", "data-testid": "af-write", onClick: () => act("write") }, "a client sets a key (key W)") : null,
    data.busy ? h("span", { key: "busy", class: "af-bad" }, "a cell is running this simulation") : null);
}

function futureSwitch(data, act) {
  return h("label", { key: "hide", class: "af-slider", title: "show nothing that happens after this moment, so that a class can predict it (key H)" },
    h("input", { type: "checkbox", "data-testid": "af-hide", checked: data.hides_future, onChange: (event) => act("hide_future", { value: event.target.checked }) }), "hide the future");
}

function happened({ event, number }) {
  return event ? h("div", { key: "event", class: "af-event" }, h("span", { class: "af-soft" }, `event ${count(number ?? event.seq)}`), h("b", { "data-testid": "af-event" }, event.text), event.fields.length ? facts(event.fields) : null,
    event.cause ? h("span", { key: "cause", class: "af-soft" }, `because ${event.cause}`) : null) : null;
}

/** Draw the target of key S when no node is selected: kill the leader, or restart a crashed node. */
function killKey(data, ui, act) {
  const nodes = data.masters.length ? data.masters : data.own;
  if (nodes.some((each) => ui.picked.has(each.id))) return null;
  const one = nodes.find((each) => each.id === data.leader) || nodes.find((each) => each.state === "down");
  if (!one) return null;
  const back = one.state === "down";
  return button(`${back ? "restart" : "kill"} ${fit(one.id, 14)}`, { key: "kill", acts: true, "data-testid": "af-kill", onClick: () => act(back ? "restart" : "kill", { node: one.id }) }, "key S");
}

function draw(state) {
  const { root, data, ui } = state;
  const width = root.clientWidth - 30;
  if (width > 0 && (width < ui.width || width > (ui.width || 0) + 8)) {
    ui.width = width;
    state.ask("width", { value: width });
  }
  const act = (name, given) => state.do(name, given || {});
  const free = !data.frozen && !state.stale;
  const masters = data.masters.length > 0;
  const shown = masters ? state : { ...state, data: { ...data, masters: data.own.filter((each) => !data.graph || each.id in data.graph.tips) } };
  root.setAttribute("aria-label", `simulation with seed ${data.seed}`);
  const hint = data.past ? "You are viewing the past. An action rewinds the simulation to this moment first."
    : `Keys: [P] play, [,] step back, [.] step forward${masters ? ", [W] write" : ""}, [S] kill or restart. Click the diagram to go to a moment.`;
  const hasLogs = masters || data.own_logs.length > 0;
  // Logs or a large graph must fit on one screen with the buttons that play them.
  const diagramBelow = hasLogs || data.graph?.is_large;
  const details = [data.runs.length ? [runs(state), tasksPart(state)] : null, data.nodes ? nodeStates(data, free, act) : null];
  const [selected] = ui.picked;
  drawView(state, [
    h("div", { key: "head", class: "af-head" }, h("strong", null, "simulation"),
      h("span", null, "seed ", h("b", { "data-testid": "af-seed" }, data.seed)),
      h("span", null, "at ", h("b", { "data-testid": "af-now" }, instant(data.now))),
      masters ? h("span", { key: "leader" }, "leader ", h("b", { "data-testid": "af-leader" }, data.leader || "none")) : null,
      h("span", { class: "af-push" }), verdicts(data.verdicts, ui, state.paint), free ? futureSwitch(data, act) : null),
    violations(data.verdicts, (at) => free && typeof at === "number" ? button("go there", { class: "af-mini", onClick: () => act(data.events === undefined ? "seek" : "event", { value: at }) }, "go to the first event that violated it") : null),
    propertyList(data.verdicts, ui),
    free ? story(data, act) : null,
    free ? deck(state, act) : null,
    diagramBelow ? null : spacetime(state, ui, act),
    happened(data),
    // Below the event, since the notices slide down over the view as it is scrolled.
    h("div", { key: "status", class: "af-status" }, notices(state, hint)),
    data.note ? h("div", { key: "note", class: "af-pad af-explanation", role: "status", "data-testid": "af-note" }, data.note) : null,
    h("div", { key: "body", class: `af-body${hasLogs ? " af-with-logs" : ""}${data.graph ? (data.graph.is_large ? " af-above" : " af-beside") : ""}` },
      h("div", { key: "left", class: "af-left" }, data.graph ? topology(shown, ui, act, messagesInFlight(state, ui))
        : shown.data.masters.length ? ring(shown, ui, act, circle(shown.data.masters, 300), messagesInFlight(state, ui)) : h("div", { key: "none", class: "af-none af-soft" }, "this simulation has no nodes"),
        data.more_own ? h("div", { key: "others", class: "af-none af-soft" }, `and ${many(data.more_own, "more node")}`) : null,
        free ? controls(shown, ui, act) : null,
        free ? h("div", { key: "more", class: "af-knobs" }, killKey(data, ui, act), button("heal", { disabled: !data.cuts.length, onClick: () => act("heal") }, "remove all partitions"),
          selected && (hasLogs || !data.nodes) ? button(`time out ${selected}`, { key: "timeout", onClick: () => act("timeout", { node: selected }) }, "fire its timer now") : null,
          selected && data.nodes ? requestInput(selected, ui, act) : null,
          button("script", { onClick: () => act("script") }, "show all manual actions as Python")) : null),
      h("div", { key: "right", class: "af-right" }, hasLogs ? logs(state) : details, free ? pendingPart(state, ui, act) : null)),
    diagramBelow ? spacetime(state, ui, act) : null,
    hasLogs ? h("div", { key: "details", class: "af-right" }, details, masters ? elections(data, root.clientWidth, (term) => act("election", { term })) : null) : null,
    ui.script ? h("div", { key: "script", class: "af-part af-pad" }, h("div", { class: "af-row" }, caption("script", "reproduces this run"), h("span", { class: "af-push" }),
      button(ui.copied ? "copied" : "copy", { class: "af-mini", onClick: () => { navigator.clipboard && navigator.clipboard.writeText(ui.script); ui.copied = true; state.paint(); } }),
      button("✕", { class: "af-mini", "aria-label": "close", onClick: () => { ui.script = ""; state.paint(); } })),
      h("pre", { tabindex: 0, "data-testid": "af-script" }, ui.script)) : null,
  ]);
}

/** Bind keys to buttons. `keys` maps each key to a button's test id. */
function listen(root, keys) {
  root.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.shiftKey) return;
    if (event.target.closest("select, textarea, input:not([type=range]):not([type=checkbox])")) return;
    const button = keys[event.key] && root.querySelector(`[data-testid="${keys[event.key]}"]`);
    if (!button || button.disabled) return;
    event.preventDefault();
    button.click();
  });
}

export default {
  render({ model, el }) {
    const ui = { picked: new Set(), drag: null, at: {}, message: null, fields: null, script: "", propertyList: false };
    return view(model, el, {
      name: "player",
      draw: (state) => {
        if (!state.ui) listen(state.root, KEYS);
        state.ui = ui;
        state.answered = (reply) => {
          // An action without a line of Python restores the hint.
          if (!reply.line && !reply.error) state.last = null;
          if (reply.script) { ui.script = reply.script; ui.copied = false; }
          if (reply.fields && reply.message === ui.message) ui.fields = reply.fields;
        };
        draw(state);
      },
    });
  },
};
