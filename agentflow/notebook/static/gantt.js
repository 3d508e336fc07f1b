// The Gantt chart: a row for each worker, a lane for each concurrent attempt, and marks for cluster events.

import { h, caption, colour, count, clearCanvas, fit, many, seconds, ticks } from "./dom.js";
import { ATTEMPT, BAD, pickTask } from "./task.js";

const SIDE = 96;
const AXIS = 20;
const MARKS_PX = 16;
const TALLEST = 400;
const NAMED = 30;

export function ganttPart(state) {
  const { ui, data } = state;
  if (!ui.rows.length && !data.running.length) {
    return h("div", { key: "gantt", class: "af-part af-pad" }, caption("attempts by worker", data.known ? "nothing has started" : "no longer available"));
  }
  const retried = ui.rows.reduce((n, row) => n + (row[5] > 1 ? 1 : 0), 0);
  const lost = ui.rows.reduce((n, row) => n + (row[4] === 4 ? 1 : 0), 0);
  const missing = data.done && data.attempts > ui.rows.length ? `, the first ${count(ui.rows.length)} shown` : "";
  const text = `${many(Math.max(data.attempts, ui.rows.length) + data.running.length, "attempt")}${missing}${retried ? `, ${many(retried, "retry", "retries")}` : ""}${lost ? `, ${count(lost)} lost with a worker` : ""}`;
  const happened = data.marks.filter(([, kind]) => kind !== "elected").map((each) => each[2]);
  return h("div", { key: "gantt", class: "af-part af-pad" }, caption("attempts by worker", text),
    h("canvas", {
      key: "canvas", class: "af-gantt", role: "img", "data-testid": "af-gantt",
      "aria-label": `attempts by worker over ${seconds(data.now)}: ${[text, ...happened.slice(-5)].join("; ")}`,
      ref: (canvas) => paintGantt(state, canvas),
      onClick: (event) => {
        const hit = under(state, event);
        if (hit) pickTask(state, hit[4]);
        state.paint();
      },
      onMousemove: (event) => {
        const hit = under(state, event);
        event.currentTarget.title = hit ? hit[5]() : "";
      },
    }));
}

function under(state, event) {
  const bounds = event.currentTarget.getBoundingClientRect();
  const x = event.clientX - bounds.left;
  const y = event.clientY - bounds.top;
  return (state.ui.bars || []).findLast(([x1, y1, wide, tall]) => x >= x1 - 1 && x <= x1 + Math.max(wide, 2) + 1 && y >= y1 && y <= y1 + tall);
}

/** Put each attempt in its worker's first free lane, which minimizes the number of lanes. */
function lanes(state) {
  const { ui, data } = state;
  const kept = ui.lanes || (ui.lanes = { upto: 0, order: [] });
  const end = data.now * 1000;
  // Attempts arrive in the order in which they end. The list is nearly sorted, so this is quick.
  for (; kept.upto < ui.rows.length; kept.upto += 1) kept.order.push(ui.rows[kept.upto]);
  kept.order.sort((a, b) => a[2] - b[2]);
  const running = data.running.map(([task, worker, start, number]) => [task, worker, start, Math.max(0, end - start), 0, number]);
  const free = data.workers.map(() => []);
  const place = (row) => {
    const mine = free[row[1]];
    let lane = mine.findIndex((until) => until <= row[2] + 0.02);
    if (lane < 0) lane = mine.length;
    mine[lane] = row[2] + row[3];
    return [row, lane];
  };
  const bars = [...kept.order, ...running].sort((a, b) => a[2] - b[2]).map(place);
  return { bars, wide: free.map((mine) => Math.max(1, mine.length)) };
}

function paintGantt(state, canvas) {
  const { ui, data } = state;
  const width = Math.max(300, ui.width || 900);
  const { bars, wide } = lanes(state);
  const total = wide.reduce((a, b) => a + b, 0);
  const named = data.workers.length <= NAMED;
  const lane = total ? Math.max(1.5, Math.min(13, (named ? 240 : TALLEST) / total)) : 13;
  const top = AXIS + (data.marks.length ? MARKS_PX : 0);
  const tops = [];
  let y = top;
  const order = data.workers.map((name, worker) => [name, worker]).sort((a, b) => a[0].localeCompare(b[0], "en", { numeric: true }));
  const tall = (worker) => Math.max(lane * wide[worker], named ? 13 : 0);
  for (const [, worker] of order) {
    tops[worker] = y;
    y += tall(worker) + (named ? 4 : 1);
  }
  const height = Math.max(46, y + 2);
  const context = clearCanvas(canvas, width, height);
  const [ink, soft, grid, warn] = ["t", "m", "grid", "warn"].map((name) => colour(state.root, name));
  const fills = ATTEMPT.map((name) => colour(state.root, name === "postponed" ? "s-ready" : `s-${name}`));
  const end = Math.max(data.now * 1000, 1e-3);
  const scale = (width - SIDE - 6) / end;
  const middle = (worker) => tops[worker] + tall(worker) / 2;
  context.font = "11px system-ui, sans-serif";
  context.textBaseline = "middle";
  const over = happened(state, context, { scale, end, top, height, middle });
  for (const [at, label] of ticks(end / 1000, (width - SIDE) / 80)) {
    const x = SIDE + at * 1000 * scale;
    context.fillStyle = grid;
    context.fillRect(Math.round(x), top - 4, 1, height - top);
    context.fillStyle = soft;
    context.textAlign = x + context.measureText(label).width / 2 > width ? "right" : "center";
    context.fillText(label, context.textAlign === "right" ? width : x, 8);
  }
  context.textAlign = "right";
  context.fillStyle = ink;
  let written = -Infinity;
  for (const [name, worker] of order) {
    if (middle(worker) - written < 12) continue;
    written = middle(worker);
    context.fillText(fit(name, 13), SIDE - 8, written);
  }
  const onPath = new Set(data.critical);
  ui.bars = bars.map(([[task, worker, start, length, kind, number], at]) => {
    const x = SIDE + start * scale;
    const long = Math.max(BAD.has(kind) ? 3 : 1, length * scale - 0.7);
    const high = Math.max(1, lane - (lane > 4 ? 1 : 0.4));
    const up = tops[worker] + at * lane;
    context.fillStyle = fills[kind];
    context.fillRect(x, up, long, high);
    if (BAD.has(kind) && long > 5) {
      context.strokeStyle = ink;
      context.beginPath();
      context.moveTo(x + 1, up + high);
      context.lineTo(x + Math.min(long, high) - 1, up);
      context.stroke();
    } else if (number > 1) {
      context.fillStyle = warn;
      context.fillRect(x, up, Math.min(3, long), high);
    }
    if (onPath.has(task) && high > 4) {
      context.fillStyle = ink;
      context.fillRect(x, up + high - 2, long, 2);
    }
    if (task === ui.task) {
      context.strokeStyle = ink;
      context.strokeRect(x - 1.5, up - 1.5, long + 3, high + 3);
    }
    return [x, up, long, high, task, () => `${state.fixed.ids[task]}, attempt ${number} on ${data.workers[worker]}: ${ATTEMPT[kind].replace("_", " ")}${kind ? `, took ${seconds(length / 1000)}` : ""}`];
  });
  over();
}

/** Paint the leaderless intervals behind the bars. Return a function that paints the other marks on top. */
function happened(state, context, { scale, end, top, height, middle }) {
  const [bad, badline, good, soft, zone, back] = ["bad", "badline", "l-completed", "m", "zone", "bg"].map((name) => colour(state.root, name));
  const labels = [];
  const shapes = [];
  for (const [at, kind, text, worker, until] of state.data.marks) {
    const x = SIDE + Math.max(0, at) * scale;
    if (kind === "leaderless") {
      const wide = Math.max(1.5, SIDE + Math.min(end, until === null ? end : until) * scale - x);
      context.fillStyle = zone;
      context.fillRect(x, top - 4, wide, height - top);
      context.fillStyle = bad;
      context.fillRect(x, top - 5, wide, 2.5);
      labels.unshift([x + wide / 2, text, bad]);
    } else {
      if (kind !== "elected") shapes.push([kind, x, worker < 0 ? top - 4 : middle(worker)]);
      if (worker < 0) labels.push([x, text, kind === "elected" ? soft : bad]);
    }
  }
  return () => {
    for (const [kind, x, y] of shapes) {
      const backAgain = kind === "restart" || kind === "resume";
      context.beginPath();
      context.arc(x, y, 7, 0, 2 * Math.PI);
      context.fillStyle = back;
      context.fill();
      context.beginPath();
      if (backAgain) context.arc(x, y, 4.5, 0, 2 * Math.PI);
      else if (kind === "pause") for (const dx of [-2.5, 2.5]) { context.moveTo(x + dx, y - 5); context.lineTo(x + dx, y + 5); }
      else for (const d of [-4, 4]) { context.moveTo(x - d, y - 4); context.lineTo(x + d, y + 4); }
      context.strokeStyle = backAgain ? good : badline;
      context.lineWidth = 2;
      context.stroke();
      context.lineWidth = 1;
    }
    // Labels that do not fit are omitted; those of leaderless intervals take precedence.
    const taken = [];
    for (const [x, text, ink] of labels) {
      const wide = context.measureText(text).width;
      const left = Math.max(0, Math.min(x - wide / 2, SIDE + end * scale - wide));
      if (taken.some(([from, to]) => left < to + 8 && left + wide > from - 8)) continue;
      taken.push([left, left + wide]);
      context.textAlign = "left";
      context.fillStyle = ink;
      context.fillText(text, left, top - 13);
    }
  };
}
