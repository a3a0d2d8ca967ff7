// Tables that update in place.

import { h, keepFocus } from "./dom.js";

/** Describes a column. `cell` renders a row's cell, `kind` is the cells' CSS class, and `title` explains the heading. */
export const column = (head, cell, kind, title) => ({ head, cell, kind, title });

/**
 * Creates a table. `id` returns a row's unique key. The cells of a column with `isFixed` are rendered only once, so
 * that they keep their state. On a phone, rows wrap and each cell is labeled, unless the table `hasOwnLayout`.
 */
export function table({ label, columns, id, attributes = () => ({}), hasOwnLayout = false }) {
  const head = ({ head, kind, title }) => h("th", { scope: "col", class: kind, title }, head);
  const body = h("tbody");
  const content = h("table", { "aria-label": label, class: hasOwnLayout ? "wraps" : "wraps labeled" }, h("thead", null, h("tr", null, columns.map(head))), body);
  const element = h("div", { class: "scroll", hidden: true }, content);
  let shown = new Map();

  /** Creates or updates a row. Unchanged cells keep their DOM nodes, which preserves focus and text selection. */
  function render(row) {
    const line = shown.get(id(row)) ?? h("tr");
    columns.forEach(({ head, cell, kind, isFixed }, index) => {
      const known = line.cells[index];
      if (known && isFixed) return;
      const fresh = h("td", { class: kind, "data-label": head.textContent ?? (head || null) }, cell(row));
      if (!known) line.append(fresh);
      else if (!fresh.isEqualNode(known)) keepFocus(line, () => known.replaceWith(fresh));
    });
    for (const [name, value] of Object.entries(attributes(row))) {
      if (value === null) line.removeAttribute(name);
      else line.setAttribute(name, value);
    }
    return line;
  }

  function show(rows) {
    const next = new Map(rows.map((row) => [id(row), render(row)]));
    keepFocus(body, () => {
      for (const [key, line] of shown) if (!next.has(key)) line.remove();
      [...next.values()].forEach((line, index) => {
        if (body.children[index] !== line) body.insertBefore(line, body.children[index] ?? null);
      });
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
  if (row.closest("[data-follow]")) link.click();
}
