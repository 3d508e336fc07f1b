// Custom nodes: their graph, attributes, timers and decisions.

import { h, button, caption, fit } from "./dom.js";
import { partitionable, selectable } from "./nodes.js";

const STATE = { up: "", down: "down", paused: "paused", starting: "not started" };

function node(each, free, act) {
  return h("div", { key: each.id, class: `af-own${each.state === "up" ? "" : " af-away"}`, role: "row", "data-testid": "af-own" },
    h("div", { class: "af-ownname", role: "rowheader" }, h("b", { title: each.id }, fit(each.id, 18)), STATE[each.state] ? h("small", { key: "s", class: each.state === "starting" ? "" : "af-bad" }, STATE[each.state]) : null),
    h("div", { class: "af-held", role: "cell" },
      each.held.map(([name, value, changed]) => h("span", { key: name, class: changed ? "af-changed" : "", title: `${name} = ${value}${changed ? ", changed by this event" : ""}` }, h("small", null, `${name} `), value)),
      each.decided.map((value, i) => h("span", { key: `d${i}`, class: "af-decided" }, h("span", { "aria-hidden": "true" }, "◆ "), `decides ${value}`)),
      free ? each.timers.map(([name, at]) => button(`fire ${fit(name, 16)}`, { key: `t${name}`, class: "af-mini af-ring", "data-testid": "af-timer", onClick: () => act("timeout", { node: each.id, name }) }, `timer ${name} is set for ${Number(at.toFixed(4))} s; fire it now`)) : null));
}

/** Show the kernel's drawing of the graph, with a target on each node. `messages(places, radius)` draws those in flight. */
export function topology(state, ui, act, messages) {
  const { svg, width, height, radius, places: at, tips } = state.data.graph;
  ui.at = at;
  const insert = (layer) => {
    if (layer.drawn !== svg) layer.innerHTML = layer.drawn = svg;
  };
  return partitionable(state, ui, act, { name: "nodes", width, height, cls: "af-topology" },
    h("g", { key: "drawn", own: true, ref: insert }),
    Object.entries(tips).map(([id, tip]) => selectable(state, ui, id, tip, h("circle", { cx: at[id][0], cy: at[id][1], r: radius + 5, class: "af-pick" }))),
    messages(at, radius));
}

/** Draw the nodes' attributes, highlighting those that the last event changed. */
export function nodeStates(data, free, act) {
  return h("div", { key: "own", class: "af-part" }, caption("nodes", "highlighted: changed by this event"),
    h("div", { class: "af-ownrows", role: "table", tabindex: 0, "aria-label": "state of the nodes" }, data.nodes.map((each) => node(each, free, act))),
    data.more_own ? h("div", { key: "more", class: "af-soft" }, `and ${data.more_own} more`) : null);
}

/** Draw the input that sends a user request to a node. */
export function requestInput(name, ui, act) {
  const send = () => act("tell", { node: name, value: ui.text || "" });
  return h("span", { key: "tell", class: "af-row" },
    h("input", { key: "said", class: "af-input", placeholder: `request to ${fit(name, 12)} …`, "aria-label": `request to ${name}`, "data-testid": "af-said",
      onInput: (event) => { ui.text = event.target.value; }, onKeydown: (event) => { event.stopPropagation(); if (event.key === "Enter") send(); } }),
    button("send", { key: "say", "data-testid": "af-tell", onClick: send }, "pass this to the node's on_local; input that is not a Python literal is sent as a string"));
}
