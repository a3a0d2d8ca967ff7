// Tables that update in place, and pagination links.

import { h, number } from "./dom.js";

/** The number of rows in a page. */
export const ROWS = 50;

/**
 * Creates a table. Each column has a `head`, a `cell` function that renders a row, and optionally a `kind` (the CSS
 * class of its cells) and a `title`. `id` returns a row's unique key.
 */
export function table({ label, columns, id, attributes = () => ({}) }) {
  const head = ({ head, kind, title }) => h("th", { scope: "col", class: kind, title }, head);
  const body = h("tbody");
  const element = h("table", { "aria-label": label, hidden: true }, h("thead", null, h("tr", null, columns.map(head))), body);
  let shown = new Map();

  /** Shows these rows. Unchanged cells keep their DOM nodes, which preserves focus and text selection. */
  function show(rows) {
    const next = new Map();
    for (const row of rows) {
      const cells = columns.map(({ cell, kind }) => h("td", { class: kind }, cell(row) ?? ""));
      const fresh = h("tr", attributes(row), cells);
      const known = shown.get(id(row));
      if (known) {
        cells.forEach((cell, index) => {
          if (!cell.isEqualNode(known.cells[index])) known.cells[index].replaceWith(cell);
        });
        for (const name of ["aria-current", "class"]) {
          const value = fresh.getAttribute(name);
          if (value === null) known.removeAttribute(name);
          else known.setAttribute(name, value);
        }
      }
      next.set(id(row), known ?? fresh);
    }
    for (const [key, row] of shown) if (!next.has(key)) row.remove();
    [...next.values()].forEach((row, index) => {
      if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null);
    });
    shown = next;
    element.hidden = !rows.length;
  }

  return { element, show };
}

/** Handles the up and down arrow keys by focusing the first link in the adjacent table row. */
export function moveByArrows(event) {
  const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const row = event.target.closest?.("tbody tr");
  const link = step && event.target.matches("a") && row?.[step]?.querySelector("a");
  if (!link) return;
  event.preventDefault();
  link.focus();
  if (row.closest("table").dataset.follow) link.click();
}

/** Renders the visible row range, with links to the other pages. */
export function pager(total, page, href) {
  if (total <= ROWS) return null;
  const last = Math.ceil(total / ROWS) - 1;
  const link = (text, target, name) =>
    target >= 0 && target <= last && target !== page
      ? h("a", { href: href(target), "aria-label": name }, text)
      : h("span", { "aria-hidden": "true" }, text);
  return h(
    "nav",
    { class: "pager", "aria-label": "Pages" },
    link("First", 0, "First page"),
    link("Previous", page - 1, "Previous page"),
    h("span", null, `${number(page * ROWS + 1)} to ${number(Math.min(total, (page + 1) * ROWS))} of ${number(total)}`),
    link("Next", page + 1, "Next page"),
    link("Last", last, "Last page"),
  );
}
