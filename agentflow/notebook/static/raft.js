// The panel's column on Raft: one ring, the elections, and the folded log and sliders.

import { h, button, caption } from "./dom.js";
import { logs } from "./logs.js";
import { controls, elections, ring } from "./nodes.js";
import { openReplay, replay, replayNews } from "./replay.js";

const SPEEDS = [0, 0.01, 0.05, 0.2, 1];

/** Draw the column. Without `act` it has no controls that change the cluster. */
export function raftColumn(state, act) {
  const { root, data, ui } = state;
  replayNews(state);
  // As `.af-columns` divides the width.
  const width = root.clientWidth < 700 ? root.clientWidth : Math.max(data.ring.width, root.clientWidth / 2);
  return h("div", { key: "raft", class: "af-raft" },
    ui.replay ? replay(state) : h("div", { key: "present", class: "af-stage" },
      h("div", { class: "af-stagehead" }, caption("masters", data.ring.note)),
      ring(state, ui, state.do, data.ring), act ? controls(state, ui, act, "dot: message · arc: election timer") : null),
    elections(data, width, (term) => openReplay(state, { term })),
    foldedPart(state, "log", state.stale ? "last seen" : data.log_agreement, "The replicated log is the list of commands, such as submitting a run, of which each master keeps a copy.", () => logs(state)),
    act ? foldedPart(state, "network", networkSummary(data), "Show the controls that lose, delay or slow down messages.", () => networkControls(data, act)) : null);
}

/** Draw a line that unfolds to `content()`. */
function foldedPart({ ui, paint }, name, summary, hint, content) {
  const isOpen = Boolean(ui.unfolded[name]);
  const onClick = () => {
    ui.unfolded[name] = !isOpen;
    paint();
  };
  return h("div", { key: name, class: "af-folded", "data-testid": `af-folded-${name}` },
    h("div", { key: "line", class: "af-foldline" },
      button(`${isOpen ? "▾" : "▸"} ${name}`, { class: "af-fold", "aria-label": name, "aria-expanded": String(isOpen), onClick }, hint),
      h("span", { class: "af-soft", title: summary }, summary)),
    isOpen ? content() : null);
}

const lossText = (data) => `${Math.round(data.loss * 100)} %`;
const latencyText = (data) => `${Math.round(data.latency[1])} ms`;
const speedText = (speed) => (speed === 0 ? "stopped" : `×${speed}`);

/** Name the settings that are in effect, so that the fold hides none. */
function networkSummary(data) {
  const settings = [data.cuts.length && "partitioned", data.loss && `loss ${lossText(data)}`, data.latency[1] >= 0.5 && `latency ${latencyText(data)}`, data.paced && data.speed !== 1 && `speed ${speedText(data.speed)}`];
  return settings.filter(Boolean).join(", ") || "no added loss or latency";
}

function networkControls(data, act) {
  const setting = (name, hint, tag, props, options, shown) => h("label", { key: name, class: "af-slider", "aria-description": hint }, name,
    h(tag, { ...props, "aria-label": name, "aria-description": hint, onChange: (event) => act(name, { value: Number(event.target.value) }) }, options),
    shown ? h("output", null, shown) : null);
  const slider = (name, hint, range, shown) => setting(name, hint, "input", { type: "range", min: 0, ...range }, null, shown);
  const speeds = [...new Set([...SPEEDS, data.speed])].sort((a, b) => a - b);
  return h("div", { key: "knobs", class: "af-knobs" },
    slider("loss", "The network drops this share of the messages between nodes.", { max: 0.5, step: 0.01, value: data.loss }, lossText(data)),
    slider("latency", "The network delays each message by up to this time.", { max: 200, step: 5, value: data.latency[1] }, latencyText(data)),
    data.paced ? setting("speed", "Slow down the cluster's clock to follow each message.", "select", { value: String(data.speed) },
      speeds.map((each) => h("option", { key: each, value: String(each), selected: each === data.speed }, speedText(each)))) : null);
}
