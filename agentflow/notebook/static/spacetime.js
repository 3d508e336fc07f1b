// The player's space-time diagram. The kernel sends the SVG and its time axis; this module adds the cursor and clicks.

import { h, button, caption } from "./dom.js";

export function instant(value) {
  if (value === 0) return "0 s";
  return value < 1 ? `${(value * 1000).toFixed(value < 0.01 ? 2 : 1)} ms` : `${value.toFixed(3)} s`;
}

function placeOf(time, drawn) {
  const piece = drawn.pieces.find((each) => time <= each[1]) || drawn.pieces[drawn.pieces.length - 1];
  const [start, end, x, wide] = piece;
  return drawn.side + x + wide * Math.min(1, Math.max(0, (time - start) / Math.max(1e-12, end - start)));
}

function timeOf(place, drawn) {
  const at = Math.max(0, place - drawn.side);
  const [start, end, x, wide] = drawn.pieces.find((each) => at <= each[2] + each[3]) || drawn.pieces[drawn.pieces.length - 1];
  return start + (end - start) * Math.min(1, Math.max(0, (at - x) / Math.max(1e-9, wide)));
}

/** Insert the SVG, and add a cursor that dims everything after it. */
function mountDiagram(node, state, ui) {
  const drawn = state.fixed;
  if (ui.mounted !== drawn || !node.firstChild) {
    node.innerHTML = drawn.svg;
    ui.mounted = drawn;
    const svg = node.querySelector("svg");
    const { width, height } = svg.viewBox.baseVal;
    svg.style.minWidth = `${width}px`;
    const make = (tag, props) => {
      const each = document.createElementNS(svg.namespaceURI, tag);
      Object.entries(props).forEach(([name, value]) => each.setAttribute(name, value));
      return each;
    };
    ui.cursor = make("g", { class: "af-cursor" });
    ui.cursor.append(make("rect", { x: 0, y: 0, width, height, class: "af-veil" }), make("path", { d: `M0 12V${height - 14}`, class: "af-cursorline" }), make("path", { d: "M-6 3H6L0 12Z" }));
    svg.append(ui.cursor);
  }
  ui.cursor.style.transform = `translateX(${placeOf(state.data.place ?? state.data.now, drawn).toFixed(1)}px)`;
}

export function spacetime(state, ui, act) {
  const { data, fixed: drawn } = state;
  if (!drawn) return null;
  const from = drawn.pieces[0][0];
  const to = drawn.pieces[drawn.pieces.length - 1][1];
  const seek = (event) => {
    const svg = event.currentTarget.querySelector("svg");
    const bounds = svg.getBoundingClientRect();
    const at = ((event.clientX - bounds.left) / bounds.width) * svg.viewBox.baseVal.width;
    if (at >= drawn.side - 6) act("seek", { value: data.ordered ? timeOf(at, drawn) : Math.min(timeOf(at, drawn), data.end) });
  };
  const zoom = (by) => () => act("zoom", { value: Math.min(64, Math.max(1 / 64, data.zoom * by)) });
  const span = data.ordered ? `events ${Math.ceil(from)} to ${Math.floor(to)} of ${data.events}` : `${instant(from)} to ${instant(Math.min(to, data.end))}`;
  return h("div", { key: "diagram", class: "af-part af-pad" },
    h("div", { class: "af-row" }, caption("space-time", !drawn.svg ? "" : `${span}${drawn.hidden ? ` · not shown: ${drawn.hidden}` : ""}`), h("span", { class: "af-push" }),
      data.ordered === undefined ? null : h("label", { key: "by", class: "af-slider" }, h("input", { type: "checkbox", "data-testid": "af-by", checked: data.ordered, onChange: (event) => act("by", { value: event.target.checked ? "events" : "time" }) }), "space events evenly"),
      h("label", { class: "af-slider" }, h("input", { type: "checkbox", checked: data.beats, onChange: (event) => act("beats", { value: event.target.checked }) }), "heartbeats"),
      button("−", { class: "af-mini", "aria-label": "show more time", onClick: zoom(0.5) }, "show more time"),
      data.zoom === 1 ? null : button("fit", { key: "fit", class: "af-mini", onClick: () => act("zoom", { value: 1 }) }, "reset the zoom"),
      button("+", { class: "af-mini", "aria-label": "show less time", onClick: zoom(2) }, "show less time")),
    drawn.svg ? h("div", { key: "drawn", own: true, class: `af-drawn${data.hides_future ? " af-no-future" : ""}`, "data-testid": "af-diagram", onClick: seek, ref: (node) => mountDiagram(node, state, ui) })
      : h("div", { key: "none", class: "af-soft" }, data.nodes ? "nothing has happened yet; select a node and send it a request, or press play" : "nothing has happened yet; press play to see messages here"));
}
