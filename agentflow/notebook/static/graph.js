// The graph of a run: a box for each task, or for a group whose tasks are shown as tiles, cells or a bar.
//
// The kernel lays it out once, with the sizes of `pictures/boxes.py`. A graph without edges needs no layout: its
// boxes wrap into rows as wide as the view.

import { h, caption, count, legible, many, zoomButtons, BAR_ORDER, LEGIBLE_PX, MARKS, STATES, WORDS, onActivate } from "./dom.js";
import { openCard, pickTask } from "./task.js";
import { newTables } from "./runtables.js";
import { describeRelatives, members, relativesOf } from "./selection.js";

const PAD = 9;
const HEAD = 26;
const GAP = 10;
const LEAST = 3;
const CROSSES = 200;
/** The height of a badge, which reaches below its box. */
const BADGE = 13;
/** Down to this scale, the text of tiles and badges grows to stay legible. Below it, that text would not fit. */
const LEGIBLE_SCALE = (LEGIBLE_PX + 0.01) / 12;
const MOST_SCALE = 4;
/** Zooming in makes a flat graph at most this tall. */
const ZOOMED_HEIGHT = 420;

/** Store the kernel's layout, and index the box of each task. */
export function keepGraph(ui, graph) {
  ui.boxes = graph ? graph.boxes.map((box) => ({ ...box, members: members(box.tasks) })) : [];
  ui.boxOf = [];
  ui.boxes.forEach((box, i) => box.members.forEach((task) => { ui.boxOf[task] = i; }));
  if (graph && (!ui.graph || ui.graph.width !== graph.width)) ui.scale = null;
  ui.graph = graph;
}

function groupState(counts) {
  for (const state of [4, 2, 5, 1]) if (counts[state]) return state;
  if (counts[0]) return counts[3] ? 2 : 0;
  return [3, 6, 7].reduce((best, state) => (counts[state] > counts[best] ? state : best), 3);
}

/** Wrap the boxes of a graph without edges into rows, and return the total height. */
function flow(ui, width) {
  let x = 0;
  let y = 0;
  let tall = 0;
  for (const box of ui.boxes) {
    const size = box.members.length;
    if (size > 1) {
      const grids = ui.graph.tiles.map(([wide, high]) => [Math.floor((width - 2 * PAD) / wide), wide, high]);
      box.grid = grids.find(([across, , high]) => across > 0 && Math.ceil(size / across) * high <= ui.graph.tallest) || [0, 0, 0];
      box.w = width;
      box.h = HEAD + (box.grid[0] ? Math.ceil(size / box.grid[0]) * box.grid[2] + PAD : 18);
    }
    if (x && x + box.w > width) {
      x = 0;
      y += tall + GAP;
      tall = 0;
    }
    Object.assign(box, { x, y });
    x += box.w + GAP;
    tall = Math.max(tall, box.h);
  }
  return y + tall;
}

export function graphPart(state, states, cached) {
  const { ui, data } = state;
  const { graph } = ui;
  if (!graph || !ui.boxes.length) {
    const text = state.fixed.ids.length ? "computing the layout…" : data.done ? "none" : "none yet";
    return h("div", { key: "graph", class: "af-part af-pad" }, caption("tasks", text));
  }
  const loose = !graph.edges.length;
  const chain = (data.critical.length > 1 && !loose ? "thick line: " : "") + data.critical_text;
  const related = relativesOf(ui);
  const emphasis = (a, b) => (!related ? "" : related.arrows.has(`${a},${b}`) ? " af-related" : " af-unrelated");
  const heavy = new Set();
  const onPath = new Set(loose ? [] : data.critical.map((task) => ui.boxOf[task]));
  for (let i = 1; i < data.critical.length; i += 1) heavy.add(`${ui.boxOf[data.critical[i - 1]]}-${ui.boxOf[data.critical[i]]}`);
  const room = Math.max(280, ui.width || 900);
  const margin = loose ? 3 : 8;
  const size = loose ? { width: room - 2 * margin, height: flow(ui, room - 2 * margin) } : graph;
  const [width, height] = [size.width + 2 * margin, size.height + margin + BADGE];
  const whole = loose ? 1 : Math.min(1, room / width, graph.port / graph.height);
  const scale = Math.max(whole, ui.scale || 0);
  const zoomTo = (next) => {
    const { port } = ui;
    // A graph that was fitted follows the width of the view.
    ui.scale = next > whole ? Math.min(MOST_SCALE, next) : null;
    // Keep the middle in place.
    const moved = (start, length) => ((start + length / 2) * (ui.scale || whole)) / scale - length / 2;
    const corner = [moved(port.scrollLeft, port.clientWidth), moved(port.scrollTop, port.clientHeight)];
    state.paint();
    requestAnimationFrame(() => port.scrollTo(...corner));
  };
  const moves = {
    onWheel: (event) => {
      if (!event.ctrlKey && !event.metaKey) return;
      event.preventDefault();
      zoomTo(event.deltaY < 0 ? scale * 1.15 : scale / 1.15);
    },
    onKeydown: (event) => {
      const step = { ArrowLeft: [-40, 0], ArrowRight: [40, 0], ArrowUp: [0, -40], ArrowDown: [0, 40] }[event.key];
      if (step) ui.port.scrollBy(...step);
      else if (event.key === "+" || event.key === "=") zoomTo(scale * 1.3);
      else if (event.key === "-") zoomTo(scale / 1.3);
      else return;
      event.preventDefault();
      event.stopPropagation();
    },
    onPointerdown: (event) => {
      if (event.button || event.target.closest("[data-box]")) return;
      ui.pan = [event.clientX + ui.port.scrollLeft, event.clientY + ui.port.scrollTop];
      event.currentTarget.setPointerCapture(event.pointerId);
    },
    onPointermove: (event) => {
      if (ui.pan) ui.port.scrollTo(ui.pan[0] - event.clientX, ui.pan[1] - event.clientY);
    },
    onPointerup: () => { ui.pan = null; },
    onPointercancel: () => { ui.pan = null; },
  };
  return h("div", { key: "graph", class: "af-part af-pad" },
    h("div", { class: "af-row af-graphhead" }, caption(loose ? "tasks" : "graph", related ? describeRelatives(state, related) : chain), h("span", { class: "af-push" }),
      loose ? null : zoomButtons("graph", () => zoomTo(scale / 1.4), () => zoomTo(scale * 1.4), () => zoomTo(whole))),
    h("div", { key: "port", class: "af-graphport", style: loose ? null : `max-height:${Math.max(ZOOMED_HEIGHT, Math.ceil(height * whole))}px`, ref: (node) => { ui.port = node; } }, h("svg", {
      key: loose ? "rows" : "graph", width: Math.floor(width * scale), height: Math.floor(height * scale), role: "group",
      class: `af-graph${loose ? " af-still" : ""}`, style: `--af-legible:${legible(Math.max(scale, LEGIBLE_SCALE))}`,
      "aria-label": `${loose ? "" : "graph of "}${many(state.fixed.ids.length, "task")}${loose ? "" : "; arrow keys move it, plus and minus zoom"}`, "data-testid": "af-graph",
      ...(loose ? {} : { tabindex: 0, ...moves }),
    },
      h("g", { transform: `scale(${scale}) translate(${margin} ${margin})` },
        graph.edges.map(([a, b, d, head]) => [
          h("path", { key: `e${a}-${b}`, d, class: `af-edge${heavy.has(`${a}-${b}`) && !related ? " af-heavy" : ""}${emphasis(a, b)}` }),
          h("path", { key: `h${a}-${b}`, d: head, class: `af-arrowheads${emphasis(a, b)}` })]),
        ui.boxes.map((box, i) => (box.members.length > 1 ? groupBox : taskBox)(state, box, i, states, onPath.has(i) && !related)),
        cached ? ui.boxes.map((box, i) => cachedTag(box, i, cached)) : null))));
}

/** Label the lower edge of a box whose results came from the cache. */
function cachedTag(box, i, cached) {
  const found = box.members.filter((task) => cached[task]).length;
  if (!found) return null;
  const text = found === box.members.length ? "cached" : `${count(found)} cached`;
  const wide = 7 * text.length + 8;
  const x = box.x + Math.max(-2, box.w - wide - 3);
  const y = box.y + box.h - 5.5;
  return h("g", { key: `c${i}`, class: "af-cached", "data-testid": "af-cached" },
    h("rect", { x, y, width: wide, height: BADGE, rx: 5 }), h("text", { x: x + wide / 2, y: y + 10.3 }, text));
}

/** Return the class that fades tasks if none of them is related to the selected one. */
function fading(ui, tasks) {
  const related = relativesOf(ui);
  return related && !tasks.some((task) => related.tasks.has(task)) ? " af-unrelated" : "";
}

function pressed(act) {
  return {
    onClick: act,
    onKeydown: onActivate(act),
  };
}

function taskBox(state, box, i, states, onPath) {
  const task = box.members[0];
  const now = states[task];
  const progress = state.ui.progress.get(task);
  const label = `${state.fixed.ids[task]}: ${WORDS[now]}`;
  return h("g", {
    key: `b${i}`, class: `af-box af-is-${now}${state.ui.task === task ? " af-chosen" : ""}${onPath ? " af-onpath" : ""}${fading(state.ui, box.members)}`, tabindex: 0, role: "button", "aria-label": label, "data-box": i,
    ...pressed(() => openCard(state, task)),
  },
    h("title", null, label),
    h("rect", { key: "r", x: box.x, y: box.y, width: box.w, height: box.h, rx: 6, class: "af-boxrect" }),
    now === 2 && progress ? h("rect", { key: "p", x: box.x + 5, y: box.y + box.h - 6, width: (box.w - 10) * progress, height: 3, rx: 1.5, class: "af-f-2" }) : null,
    h("text", { key: "m", x: box.x + 9, y: box.y + 18, class: "af-boxmark" }, MARKS[now]),
    h("text", { key: "l", x: box.x + (MARKS[now] ? 24 : 11), y: box.y + 18, class: "af-boxlabel" }, box.label));
}

// --- group boxes ------------------------------------------------------------------------------------------------

function groupBox(state, box, i, states, onPath) {
  const { ui } = state;
  const size = box.members.length;
  const counts = new Array(8).fill(0);
  for (const task of box.members) counts[states[task]] += 1;
  const now = groupState(counts);
  const text = counts.map((n, s) => (n ? `${count(n)} ${WORDS[s]}` : "")).filter(Boolean).join(", ");
  const label = `${box.label}: ${many(size, "task")}, ${text}`;
  const isListed = ui.list && ui.boxOf[ui.list.task] === i;
  const open = () => {
    ui.list = isListed ? null : newTables("box", box.members[0]);
    pickTask(state, null);
    state.paint();
  };
  const [across, , tall] = box.grid;
  const numbered = across && tall === ui.graph.tiles[0][1];
  const choose = (place) => {
    if (place < 0 || place >= size) return;
    pickTask(state, box.members[place]);
    state.paint();
  };
  const failed = box.members.findIndex((task) => states[task] === 4);
  // If the tasks are drawn individually, each can be selected with the pointer or the arrow keys.
  const acts = !across ? pressed(open) : {
    onClick: open,
    onKeydown: (event) => {
      const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -across, ArrowDown: across }[event.key];
      if (!step && event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      event.stopPropagation();
      const now = box.members.indexOf(ui.task);
      if (step) choose(now >= 0 ? now + step : Math.max(0, failed));
      else open();
    },
  };
  const part = !across ? barOf(box, counts) : numbered ? tilesOf(state, box, states) : cellsOf(state, box, states);
  return h("g", {
    key: `b${i}`, class: `af-box af-group${now === 2 ? " af-marches" : ""}${isListed || ui.boxOf[ui.task] === i ? " af-chosen" : ""}${onPath ? " af-onpath" : ""}${fading(state.ui, box.members)}`, tabindex: 0, role: "button", "aria-label": label, "data-box": i,
    ...acts,
  },
    h("title", null, label),
    h("rect", { key: "r", x: box.x, y: box.y, width: box.w, height: box.h, rx: 6, class: "af-boxrect", style: `stroke:var(--af-l-${STATES[now].toLowerCase()})` }),
    h("text", { key: "l", x: box.x + PAD, y: box.y + 18, class: "af-boxlabel" }, box.label, h("tspan", { dx: 6, class: "af-boxcount" }, `${count(counts[3])} of ${count(size)}`)),
    counts[4] ? h("text", { key: "f", x: box.x + box.w - PAD, y: box.y + 18, class: "af-boxfailed" }, `✗ ${count(counts[4])}${box.w > 7 * box.label.length + 220 ? " failed" : ""}`) : null,
    part);
}

function barOf(box, counts) {
  const width = box.w - 2 * PAD;
  const present = BAR_ORDER.filter((s) => counts[s]);
  const spare = (width - LEAST * present.length) / box.members.length;
  let x = box.x + PAD;
  return [h("rect", { key: "mini", x, y: box.y + HEAD, width, height: 7, rx: 2, class: "af-minibar" }), present.map((s) => {
    const wide = LEAST + spare * counts[s];
    const part = h("rect", { key: `s${s}`, x, y: box.y + HEAD, width: wide, height: 7, class: `af-f-${s}` });
    x += wide;
    return part;
  })];
}

/** Draw a numbered tile for each task. */
function tilesOf(state, box, states) {
  const [across, wide, tall] = box.grid;
  return box.members.map((task, place) => {
    const x = box.x + PAD + (place % across) * wide;
    const y = box.y + HEAD + Math.floor(place / across) * tall;
    const now = states[task];
    const name = state.fixed.ids[task];
    const number = (/(\d+)\D*$/.exec(name) || ["", ""])[1].slice(-4);
    return h("g", {
      key: `t${task}`, class: `af-tile af-is-${now}${task === state.ui.task ? " af-chosen" : ""}${fading(state.ui, [task])}`, "data-task": task,
      onClick: (event) => { event.stopPropagation(); openCard(state, task); },
    },
      h("title", null, `${name}: ${WORDS[now]}`),
      h("rect", { x: x + 0.5, y: y + 0.5, width: wide - 3, height: tall - 3, rx: 3, class: "af-boxrect" }),
      h("text", { x: x + wide / 2 - 1, y: y + 13, class: "af-boxlabel" }, now === 4 ? `✗${number}` : number));
  });
}

/** Draw a cell for each task, with one path per state. Cells that touch are merged. */
function cellsOf(state, box, states) {
  const { ui } = state;
  const [across, wide, tall] = box.grid;
  const gap = tall >= 7 ? 1.5 : 0;
  const left = box.x + PAD;
  const top = box.y + HEAD;
  const paths = {};
  const failed = [];
  const corner = (place) => [left + (place % across) * wide, top + Math.floor(place / across) * tall];
  for (let place = 0; place < box.members.length;) {
    const now = states[box.members[place]];
    let length = 1;
    while (!gap && (place + length) % across && states[box.members[place + length]] === now) length += 1;
    const [x, y] = corner(place);
    (paths[now] = paths[now] || []).push(`M${x} ${y}h${length * wide - gap}v${tall - gap}h${gap - length * wide}z`);
    if (now === 4) for (let k = 0; k < length && failed.length < CROSSES; k += 1) failed.push(place + k);
    place += length;
  }
  const r = Math.max(3.5, tall / 2 - 2);
  const crosses = failed.map((place) => {
    const [x, y] = corner(place);
    return `M${x + wide / 2 - 0.75 - r} ${y + tall / 2 - 0.75 - r}l${2 * r} ${2 * r}m${-2 * r} 0l${2 * r} ${-2 * r}`;
  }).join("");
  const related = relativesOf(ui);
  const squares = (isRelated) => box.members.map((task, place) => (related.tasks.has(task) === isRelated ? `M${corner(place).join(" ")}h${wide - gap}v${tall - gap}h${gap - wide}z` : "")).join("");
  const chosen = box.members.indexOf(ui.task);
  /** Return the task under the pointer, preferring a nearby failed task because cells can be tiny. */
  const under = (event) => {
    const matrix = event.currentTarget.getScreenCTM();
    if (!matrix) return undefined;
    const { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(matrix.inverse());
    const near = failed.find((place) => {
      const [fx, fy] = corner(place);
      return Math.hypot(x - fx - wide / 2, y - fy - tall / 2) <= Math.max(5, tall / 2);
    });
    if (near !== undefined) return box.members[near];
    const col = Math.floor((x - left) / wide);
    return col >= 0 && col < across && y >= top ? box.members[Math.floor((y - top) / tall) * across + col] : undefined;
  };
  return h("g", {
    key: "cells", class: "af-tasks",
    onClick: (event) => {
      const task = under(event);
      if (task === undefined) return;
      event.stopPropagation();
      openCard(state, task);
    },
    onMousemove: (event) => {
      const task = under(event);
      event.currentTarget.firstChild.textContent = task === undefined ? "" : `${state.fixed.ids[task]}: ${WORDS[states[task]]}`;
    },
  },
    h("title", { own: true }),
    h("rect", { key: "all", x: left, y: top, width: across * wide, height: box.h - HEAD - PAD, class: "af-back" }),
    Object.entries(paths).map(([now, d]) => h("path", { key: now, d: d.join(""), class: `af-f-${now}` })),
    related ? [h("path", { key: "faded", d: squares(false), class: "af-fadedcells" }), gap ? h("path", { key: "related", d: squares(true), class: "af-relatedcells" }) : null] : null,
    crosses ? [h("path", { key: "halo", d: crosses, class: "af-crosshalo" }), h("path", { key: "cross", d: crosses, class: "af-cutmark" })] : null,
    chosen >= 0 ? h("rect", { key: "chosen", x: corner(chosen)[0] - 1.5, y: corner(chosen)[1] - 1.5, width: Math.max(8, wide + 1.5), height: Math.max(8, tall + 1.5), class: "af-chosencell" }) : null);
}
