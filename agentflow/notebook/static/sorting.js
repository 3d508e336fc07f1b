// A table whose headers sort it.

import { h } from "./dom.js";

const COLLATOR = new Intl.Collator("en", { numeric: true });

/** Sort rows by `order`, which is null or `{ column, descending }`. Empty cells come last in both directions. */
export function sortedRows(rows, order) {
  if (!order) return rows;
  const { column, descending } = order;
  return [...rows].sort((first, second) => {
    const [a, b] = [first[column], second[column]];
    if (a === null || b === null) return (a === null) - (b === null);
    return (descending ? -1 : 1) * (typeof a === "number" && typeof b === "number" ? a - b : COLLATOR.compare(a, b));
  });
}

/** Draw a table. Clicks on a header call `sort` with the ascending order, the descending one, and then null. */
export function sortableTable({ label, columns, rows, order, sort, cell, empty }) {
  const header = (name, column) => {
    const mine = order && order.column === column ? order : null;
    return h("th", { key: name, scope: "col", "aria-sort": mine && (mine.descending ? "descending" : "ascending") },
      h("button", { type: "button", class: "af-sort", title: `sort by ${name}`, onClick: () => sort(mine && mine.descending ? null : { column, descending: Boolean(mine) }) }, name));
  };
  return h("div", { key: "table", class: "af-tablebox", tabindex: 0, "aria-label": `${label}, scrollable` },
    h("table", { class: "af-table" },
      h("thead", null, h("tr", null, columns.map(header))),
      h("tbody", null, rows.map((row, i) => h("tr", { key: i }, columns.map((name, k) => h("td", { key: k, "data-column": name }, row[k] === null ? "–" : cell(row[k], name, row))))))),
    rows.length ? null : h("div", { key: "none", class: "af-soft af-none" }, empty));
}

/** Draw the field that filters a table. */
export function filterField(label, value, change) {
  return h("input", {
    key: "filter", class: "af-input", type: "search", placeholder: "filter…", "aria-label": `filter the ${label}`, "data-testid": "af-filter", value,
    onInput: (event) => change(event.target.value),
    onKeydown: (event) => event.stopPropagation(),
  });
}
