// Draws the masters: the ring with its messages, and elections over time. Shared by the panel and the player.

import { h, button, caption, count, fit, many, onActivate, seconds, still, term } from "./dom.js";
import { explained } from "./hints.js";

const MAX_UNCROWDED = 7;
const MANY = 15;
const NS = "http://www.w3.org/2000/svg";

/** Lay out nodes on a ring, in the form in which the panel is sent its ring. */
export function circle(masters, height) {
  const width = 420;
  const n = masters.length;
  const r = n === 1 ? 0 : Math.min(width / 2 - 74, height / 2 - (n > MAX_UNCROWDED ? 52 : 66));
  // The names of a small ring take room above and below it, but none at its sides.
  const across = n > MAX_UNCROWDED ? r : 1.4 * r;
  const found = {};
  masters.forEach((each, i) => {
    const angle = (2 * Math.PI * i) / n - (n === 2 ? Math.PI : Math.PI / 2);
    found[each.id] = [width / 2 + across * Math.cos(angle), height / 2 + r * Math.sin(angle)];
  });
  const radius = n > MAX_UNCROWDED ? Math.max(4, Math.min(15, (Math.PI * r) / n - 1.5)) : 24;
  return { width, height, radius, at: found };
}

export function roleWord(master) {
  if (master.state === "down") return "crashed";
  if (master.state === "paused") return "paused";
  if (master.state === "starting") return "starting";
  return String(master.role).replace("_", "-");
}

function arc(x, y, r, share) {
  const angle = 2 * Math.PI * Math.min(0.999, share);
  return `M${x} ${y - r}A${r} ${r} 0 ${share > 0.5 ? 1 : 0} 1 ${x + r * Math.sin(angle)} ${y - r * Math.cos(angle)}`;
}

/** Draw a master's name and role away from the centre, where the links are. A follower's role goes without saying. */
function nameAndRole(master, [x, y], { radius, height }) {
  const word = roleWord(master);
  const hasWord = word !== "follower" && Boolean(master.role || master.state !== "up");
  const first = y < height / 2 - 1 ? y - radius - (hasWord ? 29 : 12) : y + radius + 19;
  const look = { crashed: " af-badfill", leader: " af-leads" }[word] ?? "";
  return [h("text", { key: "id", x, y: first, class: "af-name" }, fit(master.id, 20)),
    hasWord ? h("text", { key: "w", x, y: first + 13, class: `af-sub${look}` }, word) : null];
}

/** Write the word "term" and its number in a disc, or only the number in a small one. */
function termLabel(number, [x, y], size, style) {
  return h("text", { key: "t", x, y: y + 5, class: "af-term", style },
    size < 20 ? number : [h("tspan", { x, y: y - 3, class: "af-termword" }, "term "), h("tspan", { x, y: y + 12 }, number)]);
}

/** Draw a master's name outside a crowded ring. */
function nameOutside(master, [x, y], size, middle) {
  const label = outside(master, [x, y], size, middle);
  return h("text", { key: "id", x: label.x, y: label.y, class: "af-name", style: `text-anchor:${label.anchor};font-size:max(11px,var(--af-legible))` }, label.text);
}

function outside(master, [x, y], size, middle) {
  const away = Math.hypot(x - middle[0], y - middle[1]) || 1;
  const [ux, uy] = [(x - middle[0]) / away, (y - middle[1]) / away];
  const anchor = ux > 0.35 ? "start" : ux < -0.35 ? "end" : "middle";
  return { x: x + ux * (size + 8), y: y + uy * (size + 13) + 4, anchor, text: fit(master.id, 11) };
}

/** Return the masters whose names fit around the ring, preferring leaders, selected and unavailable masters. */
function named(data, at, size, middle, picked) {
  const rank = (each) => (roleWord(each) === "leader" ? 0 : picked.has(each.id) ? 1 : each.state !== "up" ? 2 : 3);
  const taken = [];
  return new Set([...data.masters].sort((a, b) => rank(a) - rank(b)).filter((each) => {
    const { x, y, anchor, text } = outside(each, at[each.id], size, middle);
    const wide = text.length * 7;
    const left = x - { start: 0, middle: wide / 2, end: wide }[anchor];
    if (taken.some(([from, to, line]) => left < to && left + wide > from && Math.abs(line - y) < 14)) return false;
    taken.push([left, left + wide, y]);
    return true;
  }).map((each) => each.id));
}

/** Draw a node that a click or a key selects. */
export function selectable(state, ui, id, label, ...parts) {
  const picked = ui.picked.has(id);
  const pick = () => {
    ui.picked.has(id) ? ui.picked.delete(id) : ui.picked.add(id);
    state.paint();
  };
  return h("g", {
    key: id, class: `af-node${picked ? " af-picked" : ""}`, tabindex: 0, role: "button", "aria-pressed": picked ? "true" : "false",
    "aria-label": label, "aria-description": state.page.readonly ? label : `${label}; select it to inject a fault.`, "data-node": id,
    onClick: pick,
    onKeydown: onActivate(pick),
  }, parts);
}

function disc(state, ui, master, at, size, name) {
  const [x, y] = at;
  const word = roleWord(master);
  const colour = term(master.term);
  // A leader that is cut off keeps its role until it sees a later term, so there can be several.
  const leads = word === "leader";
  const dim = word === "crashed" || word === "paused";
  const stands = word.includes("candidate");
  const arm = Math.min(7, size * 0.6);
  // Only the player reads the disk of a crashed master.
  const isKnown = master.role && word !== "crashed" && word !== "starting";
  const facts = master.disk ? `; ${master.disk}` : isKnown ? `, term ${master.term}, commit ${master.commit} of ${master.last}` : "";
  const label = `${master.id}: ${word || "up"}${facts}`;
  const showsDisk = Boolean(master.disk) && size >= 20;
  const crossY = showsDisk ? y - 9 : y;
  return selectable(state, ui, master.id, label,
    h("circle", { cx: x, cy: y, r: size + (size < 15 ? 2 : 8), class: "af-pick" }),
    h("circle", {
      cx: x, cy: y, r: size,
      class: `af-disc${dim ? " af-dim" : ""}${stands ? " af-dash" : ""}`,
      style: dim || !master.term ? "" : `stroke:var(--af-a${colour});${leads ? `fill:var(--af-t${colour})` : ""}`,
    }),
    leads ? h("circle", { key: "ring", cx: x, cy: y, r: size + 4.5, class: "af-ring2", style: `stroke:var(--af-a${colour})` }) : null,
    !leads && !dim && master.timeout_share > 0.01 ? h("path", { key: "fuse", d: arc(x, y, size + 5, master.timeout_share), class: "af-fuse" }) : null,
    word === "crashed" ? h("path", { key: "x", d: `M${x - arm} ${crossY - arm}L${x + arm} ${crossY + arm}M${x - arm} ${crossY + arm}L${x + arm} ${crossY - arm}`, class: "af-cross" }) : null,
    showsDisk ? h("text", { key: "disk", x, y: y + 12, class: "af-sub" }, `term ${master.term}`) : null,
    word === "paused" ? h("path", { key: "p", d: `M${x - 4} ${y - 8}V${y + 8}M${x + 4} ${y - 8}V${y + 8}`, class: "af-cross" }) : null,
    !dim && word && master.role && size > 10 ? termLabel(master.term, at, size, leads ? `fill:var(--af-k${colour})` : "") : null,
    stands ? master.votes.map((_, i) => h("circle", { key: `v${i}`, cx: x + (i - (master.votes.length - 1) / 2) * 9, cy: y - size - 9, r: 3.2, style: `fill:var(--af-a${colour})` })) : null,
    name,
  );
}

/** Draw the SVG of the nodes at `ui.at`, across which a dragged line partitions the network. */
export function partitionable(state, ui, act, { name, width, height, cls = "" }, ...parts) {
  const { data } = state;
  const spot = (event) => {
    const { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(event.currentTarget.getScreenCTM().inverse());
    return [x, y];
  };
  return h("svg", {
    key: "ring", width, viewBox: `0 0 ${width} ${height}`, class: `af-ringsvg ${cls}${state.page.readonly ? " af-still" : ""}`, role: "group", "aria-label": state.page.readonly ? name : `${name}; drag a line across to partition the network`,
    onPointerdown: (event) => {
      if (event.target.closest("[data-node]") || event.button || state.page.readonly) return;
      ui.drag = [spot(event), spot(event)];
      event.currentTarget.setPointerCapture(event.pointerId);
    },
    onPointermove: (event) => {
      if (ui.drag) {
        ui.drag[1] = spot(event);
        state.paint();
      }
    },
    onPointerup: (event) => {
      if (!ui.drag) return;
      const [[x1, y1], [x2, y2]] = ui.drag;
      ui.drag = null;
      if (Math.hypot(x2 - x1, y2 - y1) > 60) {
        const side = data.masters.filter((each) => {
          const [x, y] = ui.at[each.id];
          return (x2 - x1) * (y - y1) - (y2 - y1) * (x - x1) > 0;
        }).map((each) => each.id);
        if (side.length && side.length < data.masters.length) act("partition", { side });
      }
      state.paint();
    },
    onPointercancel: () => { ui.drag = null; },
  },
    h("rect", { key: "back", x: 0, y: 0, width, height, class: "af-back" }),
    parts,
    ui.drag ? h("line", { key: "drag", x1: ui.drag[0][0], y1: ui.drag[0][1], x2: ui.drag[1][0], y2: ui.drag[1][1], class: "af-drag" }) : null,
  );
}

/** Draw the ring. `ui` holds the selected masters and the line being dragged; `act` runs an action. */
export function ring(state, ui, act, layout, extra = null) {
  const data = state.data;
  const { width, height, radius: size, at } = layout;
  ui.at = at;
  const crowd = data.masters.length > MAX_UNCROWDED;
  const middle = [width / 2, height / 2];
  // A large ring has only the leader's links, and the names that fit.
  const isLarge = data.masters.length > MANY;
  const names = isLarge ? named(data, at, size, middle, ui.picked) : null;
  const nameOf = (master) => {
    if (!crowd) return nameAndRole(master, at[master.id], layout);
    return !names || names.has(master.id) ? nameOutside(master, at[master.id], size, middle) : null;
  };
  const cut = new Map(data.cuts.map(([a, b, since]) => [`${a}|${b}`, since]));
  const links = [];
  data.masters.forEach((a, i) => data.masters.slice(i + 1).forEach((b) => {
    const since = cut.get(`${a.id}|${b.id}`) ?? cut.get(`${b.id}|${a.id}`);
    if (isLarge && since === undefined && a.id !== data.leader && b.id !== data.leader) return;
    const [x1, y1] = at[a.id];
    const [x2, y2] = at[b.id];
    links.push(h("line", { key: `${a.id}|${b.id}`, x1, y1, x2, y2, class: since === undefined ? `af-link${crowd ? " af-faint" : ""}` : "af-link af-cutlink" }));
    if (since !== undefined) {
      const [mx, my] = [(x1 + x2) / 2, (y1 + y2) / 2];
      links.push(h("path", { key: `x${a.id}|${b.id}`, d: `M${mx - 4} ${my - 4}L${mx + 4} ${my + 4}M${mx - 4} ${my + 4}L${mx + 4} ${my - 4}`, class: "af-cutmark" }));
    }
  }));
  const longest = Math.max(0, ...data.cuts.map((each) => each[2]));
  return partitionable(state, ui, act, { name: "masters", width, height },
    h("g", { key: "links" }, links),
    h("g", { key: "flights", own: true, class: "af-flights", "aria-hidden": "true", ref: (node) => { ui.flightLayer = node; } }),
    data.masters.map((each) => disc(state, ui, each, at[each.id], size, nameOf(each))),
    extra ? extra(at, size) : null,
    data.cuts.length ? h("text", { key: "cut", x: 8, y: 16, style: "text-anchor:start", class: "af-sub af-badfill" }, `partitioned for ${seconds(longest)}`) : null,
  );
}

/** Animate the messages of a snapshot. With reduced motion, draw them without animation. */
export function fly(state, ui) {
  const flightLayer = ui.flightLayer;
  if (!flightLayer || !flightLayer.isConnected) return;
  ui.flown = ui.flown || new Map();
  const data = state.data;
  const reducedMotion = still();
  if (reducedMotion) flightLayer.replaceChildren();
  const speed = data.live ? Math.max(0.001, data.speed) : 1;
  for (const [number, source, destination, kind, t, sent, due, lost, flying] of data.flights) {
    const from = ui.at[source];
    const to = ui.at[destination];
    if (!from || !to) continue;
    const shown = ui.flown.get(number);
    if (shown && !(lost && shown !== "lost")) continue;
    if (flightLayer.childNodes.length > 90) break;
    ui.flown.set(number, lost ? "lost" : "sent");
    const mark = document.createElementNS(NS, kind === "append" ? "path" : "circle");
    const angle = (Math.atan2(to[1] - from[1], to[0] - from[0]) * 180) / Math.PI;
    if (kind === "append") {
      mark.setAttribute("d", "M6 0L-5 -4.5L-5 4.5Z");
    } else {
      mark.setAttribute("r", kind === "beat" ? 2.2 : 4);
    }
    mark.setAttribute("class", `af-m af-m-${kind}${lost ? " af-m-lost" : ""}`);
    if (kind !== "beat" && kind !== "work" && t > 0) mark.style.setProperty("--af-mine", `var(--af-a${term(t)})`);
    const way = (share) => `translate(${from[0] + (to[0] - from[0]) * share}px, ${from[1] + (to[1] - from[1]) * share}px) rotate(${angle}deg)`;
    flightLayer.appendChild(mark);
    const length = due !== null && due !== undefined ? ((due - sent) / speed) * 1000 : 450;
    const end = lost ? 0.55 : 0.92;
    if (reducedMotion) {
      mark.style.transform = way(0.6);
      continue;
    }
    const began = flying ? Math.min(0.85, Math.max(0.08, due ? (data.now - sent) / Math.max(1e-6, due - sent) : 0.3)) : 0.08;
    const move = mark.animate([{ transform: way(began) }, { transform: way(end) }], { duration: Math.min(20000, Math.max(380, length * (1 - began))), fill: "forwards" });
    move.onfinish = () => {
      if (lost) {
        const cross = document.createElementNS(NS, "path");
        cross.setAttribute("d", "M-5 -5L5 5M-5 5L5 -5");
        cross.setAttribute("class", "af-cutmark");
        cross.style.transform = way(end).split(" rotate")[0];
        flightLayer.appendChild(cross);
        setTimeout(() => cross.remove(), 700);
      }
      mark.remove();
    };
  }
  while (ui.flown.size > 2000) ui.flown.delete(ui.flown.keys().next().value);
}

const REIGN_PX = 74;
const GAP_PX = 62;

/** Draw the newest terms that fit, with their leaders and the leaderless intervals between them. A click calls `open(term)`. */
export function elections(data, width, open) {
  const room = width - 30;
  const fits = Math.max(1, Math.floor((room - (data.leader ? 0 : GAP_PX) + GAP_PX) / (REIGN_PX + GAP_PX)));
  const reigns = data.reigns.slice(-fits);
  const earlier = data.won - reigns.length;
  const bits = [];
  reigns.forEach(([t, leader, began, ended, gap], i) => {
    const last = i === reigns.length - 1;
    const until = ended === null ? data.now : ended;
    bits.push(h("button", {
      type: "button", onClick: () => open(t),
      key: `t${t}${leader}${began}`, class: "af-reign", style: `flex:${Math.max(5, 100 * Math.sqrt(until - began))} 1 0;background:var(--af-t${term(t)});color:var(--af-k${term(t)})`,
      "aria-description": `Replay the election of term ${t}, in which ${leader} ${ended === null ? "has led" : "led"} for ${seconds(until - began)}.`,
    }, h("small", null, `term ${t}`), h("span", null, leader)));
    if (gap) {
      bits.push(h("div", { key: `g${t}${began}`, class: `af-gap${last ? " af-bad" : ""}` }, h("div", null, "no leader "), seconds(gap)));
    }
  });
  return h("div", { key: "elections", class: "af-part" },
    h("div", { class: "af-runhead" },
      caption("elections", `${count(data.won)} won${data.lost ? `, ${many(data.lost, "candidate")} lost` : ""}`, explained("A master that misses the leader becomes a candidate, and wins with the votes of a majority.")),
      reigns.length && earlier > 0 ? button(`and ${count(earlier)} earlier`, { class: "af-mini", onClick: () => open(reigns[0][0] - 1) }, "Replay earlier elections.") : null),
    reigns.length ? h("div", { class: "af-reigns" }, bits) : h("div", { class: "af-soft" }, "no leader yet"));
}

export function header(state, extra) {
  const data = state.data;
  if (state.stale) return h("div", { key: "head", class: "af-head" }, h("strong", null, data.title), extra);
  const { text, needed, is_met: isMet, cut_off: apart } = data.quorum;
  const quorumHint = `A quorum is a majority of the masters, here ${needed}, that must reach one another to elect a leader or commit an entry.`;
  return h("div", { key: "head", class: "af-head" },
    h("strong", null, data.title),
    h("span", explained("The leader is the master that orders all commands and assigns the tasks."), "leader ", h("b", { "data-testid": "af-leader", class: data.leader || data.closed ? "" : "af-bad" }, data.leader || "none")),
    !data.unknown && h("span", explained("The term is a number that rises with each election, and each term has at most one leader."), "term ", h("b", null, count(data.term))),
    !data.unknown && h("span", explained("This many entries of the log are committed: a majority of the masters has them, and every later leader will."),
      "commit ", h("b", null, count(data.commit)), data.commit === 1 ? " log entry" : " log entries"),
    data.masters.length && !data.closed ? h("span", { class: isMet ? "af-good" : "af-bad", "data-testid": "af-quorum", ...explained(quorumHint) },
      `${isMet ? "●" : "✕"} ${text}`, apart ? h("span", { key: "cut", class: "af-bad" }, `, ${apart}`) : `, ${needed} needed`) : null,
    data.closed ? h("span", { class: "af-soft" }, "closed") : null,
    h("span", { class: "af-push" }), extra);
}

/** Draw a message: an arrowhead for entries, a ring for a reply, a small dot for a heartbeat. */
export function messageMark(kind, t, angle, lost) {
  const cls = `af-m af-m-${kind}${lost ? " af-m-lost" : ""}`;
  const style = kind !== "beat" && kind !== "work" && t > 0 ? `--af-mine:var(--af-a${term(t)})` : "";
  return kind === "append"
    ? h("path", { class: cls, style, d: "M7 0L-5 -5L-5 5Z", transform: `rotate(${angle.toFixed(1)})` })
    : h("circle", { class: cls, style, r: kind === "beat" ? 3 : 4.5 });
}

/** Draw the buttons for the selected masters or, without a selection, a `legend` and how to select. */
export function controls(state, ui, act, legend) {
  const data = state.data;
  const known = new Set(data.masters.map((each) => each.id));
  const picked = [...ui.picked].filter((id) => known.has(id));
  const one = picked.length === 1 ? data.masters.find((each) => each.id === picked[0]) : null;
  // A button acts on those of the selected nodes that it applies to, and is left out if there are none.
  const offer = (name, states, hint, props) => {
    const nodes = data.masters.filter((each) => ui.picked.has(each.id) && states.includes(each.state));
    return nodes.length ? button(name, { key: name, acts: true, ...props, onClick: () => nodes.forEach((each) => act(name, { node: each.id })) }, hint) : null;
  };
  const cutsAround = data.cuts.filter(([a, b]) => picked.includes(a) !== picked.includes(b)).length;
  const reachesOthers = cutsAround < picked.length * (known.size - picked.length);
  if (!picked.length) return h("div", { key: "controls", class: "af-controls af-soft" }, legend && h("small", null, legend), "click nodes to select them, or drag a line between them to partition the network");
  return h("div", { key: "controls", class: "af-controls", role: "toolbar", "aria-label": "actions for the selected nodes" },
    h("b", null, picked.join(", ")),
    offer("kill", ["up", "starting", "paused"], "Crash the selected nodes, which keep only what is on their disks.", { "data-testid": "af-kill" }),
    offer("restart", ["down"], "Start the selected nodes again from their disks.", { "data-testid": "af-kill" }),
    offer("pause", ["up", "starting"], "Freeze the selected nodes, which keep their memory."),
    offer("resume", ["paused"], "Let the selected nodes continue."),
    one && one.role && one.id !== data.leader && one.state === "up" ? button("make leader", { key: "lead", acts: true, onClick: () => act("transfer", { node: one.id }) }, "Ask the leader to hand over to this master.") : null,
    reachesOthers ? button("cut off", { key: "cut", acts: true, onClick: () => act("partition", { side: picked }) }, "Partition these nodes from the others.") : null,
    button("✕", { key: "none", "aria-label": "clear selection", onClick: () => { ui.picked.clear(); state.paint(); } }, "Clear the selection."));
}
