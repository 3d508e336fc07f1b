// The table views, with a row filter and headers that sort.

import { h, caption, count, fit } from "./dom.js";
import { view } from "./kernel.js";
import { drawView, notices } from "./notices.js";
import { agentsSection, onMail } from "./agents.js";
import { locksSection } from "./locks.js";
import { openedRun, runLink } from "./opened.js";
import { filterField, sortableTable, sortedRows } from "./sorting.js";

const SHOWN = 60;

/** Convert a timestamp of the kernel to the browser's time zone. */
function localTime(stamp) {
  const at = new Date(stamp.replace(" ", "T"));
  return new Date(at - at.getTimezoneOffset() * 60000).toISOString().slice(0, 19).replace("T", " ");
}

function draw(state) {
  const { root, data, ui } = state;
  if (!state.fixed) return;
  const { names, columns, title, agents, locks } = state.fixed;
  const wanted = ui.filter.trim().toLowerCase();
  const dated = columns.indexOf("submitted");
  const all = sortedRows(dated < 0 ? data.rows : data.rows.map((row) => row.map((value, k) => (k === dated ? localTime(value) : value))), ui.order);
  const rows = wanted ? all.filter((row) => wanted.split(/\s+/).every((word) => row.some((cell) => String(cell).toLowerCase().includes(word)))) : all;
  const cell = (value, column) => {
    if (column === columns[0] && names === "run") return runLink(state, value);
    if (typeof value === "number") return count(value);
    return h("span", { class: column !== "name" && /^(down|offline|unhealthy|lost|failed)/.test(value) ? "af-bad" : "" }, fit(value, 60));
  };
  root.setAttribute("aria-label", title);
  state.answered = (reply) => onMail(ui, reply);
  drawView(state, [
    state.last?.error ? h("div", { key: "status", class: "af-status" }, notices(state)) : null,
    agents ? agentsSection(state, agents) : null,
    locks ? locksSection(state, locks) : null,
    h("div", { key: "head", class: "af-head" }, caption(agents ? "mailboxes" : title, data.text), h("span", { class: "af-push" }),
      data.rows.length > 5 || wanted ? filterField(title, ui.filter, (text) => { ui.filter = text; state.paint(); }) : null),
    sortableTable({
      label: title, columns, rows: rows.slice(0, SHOWN), order: ui.order, cell, empty: wanted ? "nothing matches" : "nothing yet",
      sort: (order) => { ui.order = order; state.paint(); },
    }),
    rows.length > SHOWN ? h("div", { key: "more", class: "af-soft af-none" }, `and ${count(rows.length - SHOWN)} more`) : null,
    openedRun(state),
  ]);
}

export default {
  render({ model, el }) {
    const ui = { filter: "", order: null };
    return view(model, el, { name: "tables", draw: (state) => { state.ui = ui; draw(state); } });
  },
};
