// Helpers shared by all views: a small keyed virtual DOM, number formatting, and theme colours.

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(
  "svg g path line rect circle text tspan title polyline polygon defs clipPath pattern".split(" "),
);

function isPresent(kid) {
  return kid !== null && kid !== undefined && typeof kid !== "boolean";
}

/** Describe an element. Text children are never parsed as HTML. */
export function h(tag, props, ...kids) {
  return { tag, props: props || {}, kids: kids.flat(Infinity).filter(isPresent) };
}

/** Update an element's children in place, so that focus and a pressed button survive the update. */
export function patch(parent, children) {
  const kids = children.flat(Infinity).filter(isPresent);
  const keyed = new Map();
  const loose = [];
  for (const node of parent.childNodes) {
    if (node.afKey !== undefined) keyed.set(node.afKey, node);
    else loose.push(node);
  }
  const used = new Set();
  const wanted = kids.map((kid) => {
    let node;
    if (typeof kid !== "object") {
      const text = String(kid);
      node = loose.find((each) => each.nodeType === 3 && !used.has(each));
      if (!node) node = document.createTextNode(text);
      else if (!text.startsWith(node.data)) node.data = text;
      else if (text !== node.data) node.appendData(text.slice(node.length)); // keeps a selection
    } else {
      const { tag, props } = kid;
      if (props.key !== undefined) {
        node = keyed.get(props.key);
        if (node && node.afTag !== tag) node = undefined;
      } else {
        node = loose.find((each) => each.afTag === tag && !used.has(each));
      }
      if (!node) {
        node = SVG_TAGS.has(tag) && !(tag === "title" && parent.namespaceURI !== SVG)
          ? document.createElementNS(SVG, tag)
          : document.createElement(tag);
        node.afTag = tag;
        node.afProps = {};
        if (props.key !== undefined) node.afKey = props.key;
      }
      setProps(node, props);
      if (!props.own) patch(node, kid.kids);
    }
    used.add(node);
    return node;
  });
  // Remove old elements first so that the rest need not move; moving an element cancels its press and focus.
  for (const node of [...parent.childNodes]) if (!used.has(node)) node.remove();
  wanted.forEach((node, at) => {
    const here = parent.childNodes[at];
    if (here !== node) parent.insertBefore(node, here || null);
  });
}

function setProps(node, props) {
  const before = node.afProps;
  for (const [name, value] of Object.entries(props)) {
    if (name === "key" || name === "own") continue;
    if (name.startsWith("on")) {
      node[name.toLowerCase()] = value;
    } else if (name === "ref") {
      value(node);
    } else if (name === "value") {
      // Do not overwrite a field that has the focus.
      if (node.value !== String(value) && document.activeElement !== node) node.value = value;
    } else if (before[name] !== value) {
      if (value === false || value === null || value === undefined) node.removeAttribute(name);
      else node.setAttribute(name, value === true ? "" : value);
    }
  }
  for (const name of Object.keys(before)) {
    if (!(name in props)) {
      if (name.startsWith("on")) node[name.toLowerCase()] = null;
      else node.removeAttribute(name);
    }
  }
  node.afProps = props;
}

// --- formatting ------------------------------------------------------------------------------------

export const STATES = ["PENDING", "READY", "RUNNING", "COMPLETED", "FAILED", "RETRYING", "CANCELLED", "SKIPPED"];
export const WORDS = ["pending", "ready", "running", "done", "failed", "retrying", "cancelled", "skipped"];
export const MARKS = ["", "", "▸", "✓", "✗", "↻", "⊘", "⊘"];
export const BAR_ORDER = [3, 4, 6, 7, 2, 5, 1, 0];

export function count(number) {
  return Number(number).toLocaleString("en-US");
}

export function many(number, noun, irregular) {
  return `${count(number)} ${number === 1 ? noun : irregular || `${noun}s`}`;
}

/** Format a duration with its unit, as `pictures/svg.py` does. */
export function seconds(value) {
  if (value <= 0) return "0 s";
  if (value < 0.00005) return "< 0.1 ms";
  if (value < 0.9995) return `${value < 0.00995 ? Number((value * 1000).toFixed(1)) : Math.round(value * 1000)} ms`;
  if (value < 59.95) return `${Number(value.toFixed(1))} s`;
  const whole = Math.round(value);
  const [large, small, first, second] = whole < 3600 ? [Math.floor(whole / 60), whole % 60, "min", "s"] : [Math.floor(whole / 3600), Math.floor((whole % 3600) / 60), "h", "min"];
  return `${large} ${first}${small ? ` ${small} ${second}` : ""}`;
}

/** Format a number of bytes, as `pictures/svg.py` does. */
export function megabytes(number) {
  return number < 999.5e6 ? `${Math.round(number / 1e6)} MB` : `${(number / 1e9).toFixed(1)} GB`;
}

const CLOCK = [20, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 21600, 43200, 86400];

/** Return ticks at round times from `start` to `end` seconds, labelled in one unit. */
export function ticks(end, most, start = 0) {
  const least = Math.max(end - start, 1e-6) / Math.max(1, most);
  const base = 10 ** Math.floor(Math.log10(least));
  const step = least > 10 ? CLOCK.find((each) => each >= least * 0.999) || 86400 * Math.ceil(least / 86400) : [1, 2, 5, 10].map((k) => k * base).find((each) => each >= least * 0.999);
  const milli = step < 0.1 && end < 1;
  const label = (at) => (milli ? `${Number((at * 1000).toFixed(3))} ms` : step < 60 || !at ? `${Number(at.toFixed(6))} s` : seconds(at));
  const first = Math.max(0, Math.ceil(start / step - 1e-9));
  return Array.from({ length: Math.floor(end / step + 1e-9) + 1 - first }, (_, i) => [(first + i) * step, label((first + i) * step)]);
}

export function fit(value, most) {
  const text = String(value);
  if (text.length <= most) return text;
  // A number is kept whole, with its unit, or left out, as by `truncated` in `message_labels.py`.
  let end = Math.max(1, most - 1);
  for (const each of [...text.slice(0, end + 32).matchAll(/(\d+(?:[.,]\d+)*)(?:e[+-]?\d+)?(?: ?(?:%|(?:[kM]|m?s|min|h|[kKMGT]i?B)\b))?/g)].reverse()) {
    if (each.index < end && end <= each.index + each[0].length && each[1].length <= 15) end = each.index;
  }
  return `${text.slice(0, end)}…`;
}

const TERM_COLOURS = 8;

/** Return the index of a term's colour, as `pictures/theme.py` does. */
export function term(number) {
  return (number + TERM_COLOURS - 1) % TERM_COLOURS;
}

export function still() {
  return window.matchMedia("(prefers-reduced-motion: reduce)").matches;
}

export function colour(root, name) {
  return getComputedStyle(root).getPropertyValue(`--af-${name}`).trim() || "#888";
}

export function caption(title, sub, titleProps) {
  return h("div", { class: "af-cap" }, h("b", titleProps, title), sub ? h("span", null, sub) : null);
}

/** Draw a button. `hints.js` shows its `hint`. With `acts`, it changes the cluster, and ignores a second click. */
export function button(label, { acts, ...props }, hint) {
  const guard = acts ? { "data-acts": true, onClick: (event) => actOnce(event, props.onClick), ref: showPause } : {};
  return h("button", { type: "button", class: "af-button", "aria-description": hint || null, ...props, ...guard }, label);
}

/** How long all buttons that act ignore clicks after a click on one of them. A slow double click takes 500 ms. */
const CLICK_PAUSE_MS = 600;

/**
 * Handle a click unless it closely follows another. By then the first has had its effect, so the button under the
 * pointer may belong to the next run, name the next leader, or undo the first.
 */
function actOnce(event, act) {
  // The time of the input, since a busy page handles it late. The document has it because each widget has its own module.
  const isSecond = event.timeStamp < document.afPausedUntil;
  document.afPausedUntil = event.timeStamp + CLICK_PAUSE_MS;
  event.currentTarget.closest(".af-live").querySelectorAll("[data-acts]").forEach(showPause);
  if (!isSecond) act(event);
}

/** Mark a button as disabled until the pause ends. With `disabled` it would lose the focus. */
function showPause(node) {
  const left = document.afPausedUntil - performance.now();
  node.ariaDisabled = left > 0 ? "true" : null;
  clearTimeout(node.afPauseTimer);
  if (left > 0) node.afPauseTimer = setTimeout(() => showPause(node), left);
}

/** Return a key handler that calls `act` on the keys that press a button. */
export function onActivate(act) {
  return (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    act();
  };
}

export function zoomButtons(what, out, into, whole) {
  return h("span", { key: "zoom", class: "af-zoom" },
    button("−", { class: "af-mini", "aria-label": `zoom out of the ${what}`, onClick: out }),
    button("+", { class: "af-mini", "aria-label": `zoom into the ${what}`, onClick: into }),
    button("fit", { class: "af-mini", "aria-label": `fit the ${what}`, onClick: whole }));
}

/** Draw task counts by state as a bar and as text. `partial` is the sum of the running tasks' progress, and `failedBefore` ready tasks wait for a retry. */
export function bar(counts, { remark, beside, isStale, failedBefore, partial = 0 }) {
  const total = counts.reduce((a, b) => a + b, 0);
  const present = BAR_ORDER.filter((state) => counts[state]);
  const labels = { 1: failedBefore && `ready (${count(failedBefore)} after a failure)`, 2: isStale && "last seen running" };
  const words = (state) => `${count(counts[state])} ${labels[state] || WORDS[state]}`;
  const filled = { 1: failedBefore, 2: partial };
  return [
    h("div", { class: "af-bar", role: "img", "aria-label": present.map(words).join(", ") || "no tasks" },
      present.map((state) =>
        h("i", { key: state, class: `af-s-${state}`, style: `flex:${counts[state] / total}` },
          filled[state] ? h("i", { style: `width:${Math.min(100, (100 * filled[state]) / counts[state])}%` }) : null))),
    h("div", { class: "af-counts" }, h("div", { class: "af-said" },
      present.map((state) => h("span", { key: state, class: `af-w-${state}` }, `${MARKS[state]} ${words(state)}`)),
      remark ? h("span", { key: "x" }, remark) : null), beside),
  ];
}

/** The size of the smallest label on the screen, as in `pictures/svg.py`. */
export const LEGIBLE_PX = 10;

/** Return the font size that is still legible at a scale. The style sheet reads it from `--af-legible`. */
export function legible(scale) {
  return `${Math.ceil((100 * LEGIBLE_PX) / scale) / 100}px`;
}

/** Clear a canvas, size it for the device's pixel ratio, and return its 2D context. */
export function clearCanvas(canvas, width, height) {
  const ratio = window.devicePixelRatio || 1;
  if (canvas.width !== Math.round(width * ratio) || canvas.height !== Math.round(height * ratio)) {
    canvas.width = Math.round(width * ratio);
    canvas.height = Math.round(height * ratio);
    canvas.style.width = `${width}px`;
    canvas.style.height = `${height}px`;
  }
  const context = canvas.getContext("2d");
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
  context.clearRect(0, 0, width, height);
  return context;
}
