// The one-line summary of a cluster. Its text is composed in `live/line.py`.

import { h, button, BAR_ORDER, fit, term } from "./dom.js";

/** Draw the line. Its button calls `unfold`. */
export function line(summary, unfold) {
  return h("div", { key: "line", class: "af-line", "data-testid": "af-line-view" },
    h("b", { key: "title" }, summary.title),
    h("span", { key: "leader", class: summary.term ? "" : "af-lack" },
      summary.term ? h("i", { key: "dot", class: "af-dot", style: `background:var(--af-t${term(summary.term)})` }) : null, summary.leader),
    summary.facts.map((fact, i) => h("span", { key: `f${i}` }, fact)),
    summary.runs.map((run, i) => h("span", { key: `r${i}` }, `${fit(run.name, 30)} `,
      h("span", { class: "af-thin" }, BAR_ORDER.filter((state) => run.counts[state]).map((state) =>
        h("i", { key: state, class: `af-s-${state}`, style: `flex:${run.counts[state]}` }))), ` ${run.summary}`)),
    unfold ? button("▾ panel", { key: "more", class: "af-mini", "aria-expanded": "false", onClick: unfold }, "Unfold the whole panel.") : null,
    summary.alert ? h("span", { key: "alert", class: "af-lack af-wide", role: "alert" }, `! ${summary.alert}`) : null);
}
