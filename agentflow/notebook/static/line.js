// The one-line summary of a cluster. Its text is composed in `live/line.py`.

import { h, button, BAR_ORDER, fit, term } from "./dom.js";

/** Draw the line. Its button calls `unfold`. */
export function line(said, unfold) {
  return h("div", { key: "line", class: "af-line", "data-testid": "af-line-view" },
    h("b", { key: "title" }, said.title),
    h("span", { key: "leader", class: said.term ? "" : "af-lack" },
      said.term ? h("i", { key: "dot", class: "af-dot", style: `background:var(--af-t${term(said.term)})` }) : null, said.leader),
    said.facts.map((fact, i) => h("span", { key: `f${i}` }, fact)),
    said.runs.map((run, i) => h("span", { key: `r${i}` }, `${fit(run.name, 30)} `,
      h("span", { class: "af-thin" }, BAR_ORDER.filter((state) => run.counts[state]).map((state) =>
        h("i", { key: state, class: `af-s-${state}`, style: `flex:${run.counts[state]}` }))), ` ${run.said}`)),
    unfold ? button("▾ panel", { key: "more", class: "af-mini", "aria-expanded": "false", onClick: unfold }) : null,
    said.alert ? h("span", { key: "alert", class: "af-lack af-wide", role: "alert" }, `! ${said.alert}`) : null);
}
