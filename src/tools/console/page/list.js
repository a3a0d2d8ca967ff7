// A paginated list that refreshes itself. Its search box, checkboxes, order and page all follow the URL.

import { address, fill, h, notices, number } from "./dom.js";
import { watch } from "./load.js";

/** The number of rows in a page. */
export const ROWS = 50;

/** Renders the heading of a column that the URL parameter `parameter` sorts by, largest first. */
export function sortable(text, parameter) {
  return h("button", { type: "button", class: "plain", "data-sort": parameter, title: `Sort by ${text.toLowerCase()}` }, text);
}

/** Renders the visible row range, with links to the other pages. */
function pager(total, page, href) {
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

/**
 * Shows the answers of `load(parameters, signal)` in the table `list`.
 *
 * `show(answer)` renders anything else, and returns the list's `{ total, rows, notes }`. `empty(parameters, answer)`
 * explains an empty list, unless notes say that rows may be missing. `search` labels a search box, and `checkboxes`
 * maps URL parameters to labels. Other options go to `watch`. Returns the element, and the view's update function.
 */
export function pagedList(view, { list, load, show = (answer) => answer, empty, search, checkboxes = {}, dims = [], ...polling }) {
  let current = view.parameters;
  const href = (changes) => address(`#/${view.path}`, { ...current, page: "", ...changes });
  const go = (changes) => location.assign(href(changes));

  // The URL changes with each keystroke, and only loading is delayed. A delayed navigation could undo a click on a row.
  let typingTimer;
  function replace(changes, delay) {
    current = { ...current, page: "", ...changes };
    history.replaceState(null, "", href(current));
    clearTimeout(typingTimer);
    typingTimer = setTimeout(reload, delay);
  }

  const oninput = () => replace({ search: field.value }, 200);
  const field = search && h("input", { type: "search", placeholder: search, "aria-label": search, spellcheck: "false", oninput });
  const boxes = Object.keys(checkboxes).map((name) =>
    h("input", { type: "checkbox", name, onchange: (event) => go({ [name]: event.target.checked ? "true" : "" }) }),
  );
  const labels = boxes.map((box) => h("label", null, box, checkboxes[box.name]));
  const sortButtons = [...list.element.querySelectorAll("[data-sort]")];
  for (const button of sortButtons) {
    button.addEventListener("click", () => go({ [button.dataset.sort]: current[button.dataset.sort] ? "" : "true" }));
  }

  function showControls() {
    if (field) field.value = current.search ?? "";
    for (const box of boxes) box.checked = current[box.name] === "true";
    for (const button of sortButtons) button.parentElement.ariaSort = current[button.dataset.sort] ? "descending" : null;
  }

  const state = h("div");
  const pages = h("div");
  function showAnswer({ answer, parameters }) {
    const { total, rows, notes = [] } = show(answer) ?? { total: 0, rows: [] };
    // The page is past the end, for example because the list has shrunk.
    if (total > 0 && !rows.length) return replace({ page: Math.ceil(total / ROWS) - 1 || "" }, 0);

    list.show(rows);
    fill(state, notices(notes), !total && !notes.length && h("p", { class: "empty" }, empty(parameters, answer)));
    fill(pages, pager(total, Number(parameters.page || 0), (page) => href({ page })));
  }

  const body = h("div", null, state, list.element, pages);
  const reload = watch({
    ...polling,
    signal: view.signal,
    dims: [body, ...dims],
    load: async (signal) => ({ parameters: current, answer: await load({ ...current, rows: ROWS }, signal) }),
    show: showAnswer,
  });
  showControls();

  const element = h("div", null, (field || boxes.length > 0) && h("div", { class: "bar" }, field, labels), body);
  function update(parameters) {
    if (parameters.page !== current.page && element.getBoundingClientRect().top < 0) element.scrollIntoView();
    current = parameters;
    showControls();
    reload();
    return true;
  }
  return { element, update };
}
