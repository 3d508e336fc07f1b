// The results of `check()`, as rows of [property, outcome, explanation, time of the violation].

import { h, many } from "./dom.js";

/** Draw the summary: violated and undecided properties, and a button that lists them all. */
export function verdicts(rows, ui, paint, until = "so far") {
  if (!rows || !rows.length) return null;
  const bad = rows.filter((each) => each[1] === "violated");
  const unknown = rows.filter((each) => each[1] === "unknown");
  const good = rows.length - bad.length - unknown.length;
  return h("span", { key: "verdicts", class: "af-verdicts" },
    bad.map(([promise, , why]) => h("span", { key: promise, class: "af-bad", title: why }, `✗ violated: ${promise}`)),
    unknown.length ? h("span", { key: "u", title: unknown.map((each) => each[0]).join(", ") }, `? ${many(unknown.length, "property", "properties")} undecided`) : null,
    h("button", { key: "good", type: "button", class: `af-mini ${bad.length ? "" : "af-good"}`, "aria-expanded": String(Boolean(ui.propertyList)), "aria-description": "List the properties that were checked.", "data-testid": "af-verdict", onClick: () => { ui.propertyList = !ui.propertyList; paint(); } }, bad.length ? `${many(good, "other property", "other properties")} satisfied` : `✓ ${many(good, "property", "properties")} satisfied ${until}`));
}

/** Draw the list of properties, if it is expanded. */
export function propertyList(rows, ui) {
  return ui.propertyList && rows ? h("div", { key: "promises", class: "af-part af-pad af-promises" }, rows.map(([promise, outcome, why], i) =>
    h("span", { key: i, class: outcome === "violated" ? "af-bad" : outcome === "ok" ? "af-good" : "af-soft", title: why }, `${outcome === "ok" ? "✓" : outcome === "violated" ? "✗ violated:" : "?"} ${promise}`))) : null;
}

/** Explain each violation. `way(at)` draws a link to its first bad event. */
export function violations(rows, way) {
  const bad = (rows || []).filter((each) => each[1] === "violated").slice(0, 3);
  return bad.length ? h("div", { key: "broken", class: "af-alerts", role: "alert", "data-testid": "af-broken" }, bad.map(([promise, , why, at]) =>
    h("div", { key: promise, class: "af-row" }, h("span", { style: "white-space:pre-wrap" }, h("b", null, `✗ violated: ${promise}: `), why), way(at)))) : null;
}
