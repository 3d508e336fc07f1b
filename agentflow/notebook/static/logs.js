// Draws Raft logs, aligned by index. Only the player is sent what the entries hold, and the logs of crashed nodes.

import { h, caption, count, fit, term } from "./dom.js";
import { roleWord } from "./nodes.js";

const LOGS = 9;
const PANEL_ENTRIES = 12;
// Widths include the gap of the style sheet.
const ENTRY_PX = { least: 15, usual: 25, labelled: 66, most: 120 };
const EARLIER_PX = 48;

function brief(number, digits = 3) {
  const rounded = Number(number.toPrecision(digits));
  if (rounded >= 1e6) return `${rounded / 1e6}M`;
  return number >= 1e3 ? `${rounded / 1e3}k` : String(number);
}

const MARK = { leader: "●", follower: "○", candidate: "◌", "pre-candidate": "◌", crashed: "✕", paused: "‖", learner: "◇" };

/** Measure the room for entries beside the numbers, whose width varies, and draw again if that has changed. */
function measureLogs(state, table) {
  const room = Math.min(...[...table.querySelectorAll(".af-cells")].map((each) => each.clientWidth));
  if (room !== state.ui.logRoom) state.paint();
  state.ui.logRoom = room;
}

/** Choose the first index and the width of an entry: whole logs if they fit, and otherwise the newest entries. */
function logColumns({ data, ui }, last) {
  const room = ui.logRoom || 0;
  const most = data.max_entries ?? PANEL_ENTRIES;
  const share = Math.floor(room / Math.max(1, last));
  if (data.contents && last <= most && share >= ENTRY_PX.least) {
    return { first: 1, pitch: Math.min(share, share >= ENTRY_PX.labelled ? ENTRY_PX.most : ENTRY_PX.usual) };
  }
  const entries = Math.max(1, Math.min(most, Math.floor((room - EARLIER_PX) / ENTRY_PX.usual)));
  return { first: Math.max(1, last - entries + 1), pitch: ENTRY_PX.usual };
}

/** Draw the place of an entry that this step has removed, and that nothing has replaced. */
function removedEntry([index, t]) {
  return h("i", { key: index, class: "af-cell af-overwritten", title: `entry ${index} of term ${t} was removed in this step` }, h("s", null, t));
}

/** Draw an entry with its term and, if there is room, with what it holds. `old` is the term of the one that it has just overwritten. */
function logEntry(log, [index, t], [kind, text] = [], pitch, old) {
  const committed = index <= log.commit;
  const special = kind === "no-op" || kind === "configuration";
  const holds = special ? `${kind} (${text})` : text;
  return h("i", {
    key: index, title: `entry ${index} of term ${t}, ${committed ? "committed" : "not known to be committed"}${holds ? `: ${holds}` : ""}${old ? `; it has overwritten one of term ${old}` : ""}`,
    class: `af-cell${committed ? "" : " af-open"}${special ? ` af-${kind}` : ""}${old ? " af-overwritten" : ""}`,
    style: committed ? `background:var(--af-t${term(t)});color:var(--af-k${term(t)})` : `border-color:var(--af-a${term(t)});background:color-mix(in srgb,var(--af-t${term(t)}) 30%,transparent)`,
  }, t < 1000 ? t : h("span", { class: "af-long" }, brief(t, t < 1e4 ? 1 : 2)),
    pitch >= ENTRY_PX.labelled ? h("span", { key: "holds", class: "af-holds" }, special ? kind : text) : null);
}

/** Return the index of the first entry to draw. A snapshot has replaced those from `first` up to it. */
function logStart(log, first) {
  return log.tail.find(([index]) => index >= first)?.[0] ?? log.last + 1;
}

function logEntries(data, log, { first, pitch }) {
  if (log.state === "down" && !log.contents) return h("span", { key: "c", class: "af-soft" }, "its log is read from disk at restart");
  const start = logStart(log, first);
  const compacted = start - first;
  const overwritten = data.overwritten?.[log.id] ?? [];
  const oldTerms = new Map(overwritten);
  return [
    first > 1 && log.last ? h("span", { key: "b", class: "af-before", title: "earlier entries" }, `+${brief(Math.min(start, first) - 1)}`) : null,
    compacted > 0 ? h("span", { key: "s", class: "af-compacted", style: `width:${compacted * pitch - 3}px`, title: `snapshot up to entry ${start - 1}` }) : null,
    log.tail.map((entry, i) => entry[0] >= first && logEntry(log, entry, data.contents?.[log.contents[i]], pitch, oldTerms.get(entry[0]))),
    overwritten.filter(([index]) => index > log.last && index >= first).map(removedEntry),
    log.last ? null : h("span", { key: "e", class: "af-soft" }, "no entries"),
  ];
}

function logNumbers(data, log) {
  if (!data.contents) return log.state === "down" ? "" : [`commit ${count(log.commit)}`, h("small", null, `of ${count(log.last)}`)];
  if (log.disk) return log.disk.split(/, (.*)/, 2).map((part, i) => (i ? h("small", null, part) : part));
  const [match, next] = data.peers[log.id] || [];
  // Not "1 / 3", which is how the player's diagram writes an entry.
  return [log.state === "down" ? "on disk" : `commit ${count(log.commit)}`,
    next ? h("small", { title: `${data.leader} knows that this log matches its own up to index ${match}, and sends index ${next} next` }, `match ${count(match)} · next ${count(next)}`) : null];
}

function logIndices({ first }, last) {
  const step = Math.ceil(String(last).length / 3);
  return h("div", { key: "", class: "af-log af-indices", role: "row" }, h("small", { role: "rowheader" }, "index"),
    h("div", { class: "af-cells", role: "cell" }, first > 1 ? h("span", { class: "af-before" }) : null,
      Array.from({ length: last - first + 1 }, (_, i) => h("small", null, i % step ? "" : first + i))));
}

function logLegend({ contents = [], overwritten = {} }, rows, { first }) {
  if (Object.keys(overwritten).length) return "number: term · red frame: overwritten in this step · struck out: removed";
  const has = (kind) => contents.some((each) => each[0] === kind);
  const compacted = rows.some((log) => log.last && logStart(log, first) > first);
  return `number: term · solid: known to be committed${has("no-op") ? " · round: no-op" : ""}${has("configuration") ? " · underlined: configuration" : ""}${compacted ? " · line: snapshot" : ""}`;
}

/** Draw the logs of the masters, and of the custom nodes that have one. */
export function logs(state) {
  const { data } = state;
  const rows = [...data.masters, ...(data.own_logs || [])];
  const last = Math.max(0, ...rows.map((each) => each.last), ...Object.values(data.overwritten ?? {}).flat().map(([index]) => index));
  const columns = logColumns(state, last);
  const legend = logLegend(data, rows, columns);
  return h("div", { key: "logs", class: "af-part" },
    data.contents ? caption("logs", legend) : h("small", null, legend),
    h("div", { class: `af-logs${rows.length > LOGS ? " af-manylogs" : ""}`, style: `--af-entry:${columns.pitch - 3}px`, role: "table", "aria-label": "replicated log", tabindex: rows.length > LOGS ? 0 : null, ref: (table) => queueMicrotask(() => measureLogs(state, table)) },
      data.contents ? logIndices(columns, last) : null,
      rows.map((each) => {
        const word = roleWord(each);
        return h("div", { key: each.id, class: "af-log", role: "row" },
          h("div", { class: "af-who", role: "rowheader" },
            // The role of a custom node is followed by its term.
            h("span", { class: "af-mark", "aria-hidden": "true" }, MARK[word.split(",")[0]] || "○"),
            h("span", null, fit(each.id, 18)), h("small", { class: word === "crashed" ? "af-bad" : "" }, word)),
          h("div", { class: "af-cells", role: "cell" }, logEntries(data, each, columns)),
          h("div", { class: "af-numbers", role: "cell" }, logNumbers(data, each)));
      })));
}
