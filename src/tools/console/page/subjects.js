// The schema registry view: subjects, and the diff that each version introduced.

import { address, api, every, fill, h, named, report } from "./dom.js";
import { ROWS, pager, table } from "./table.js";
import { searchField } from "./topics.js";

/** Returns the message for an empty list. `answer` is null if the console has no registry. */
function emptiness(answer, search) {
  if (!answer) return "The console has no schema registry: start it with --schema-registry URL.";
  return search ? "No subject has this text in its name." : "The schema registry has no subjects.";
}

export function showSubjects(place, { parameters, signal }) {
  let current = parameters;
  const [state, pages] = [h("div"), h("div")];
  const cell = (name) => h("a", { href: named("#/subjects", name) }, name);
  const list = table({ label: "Subjects", id: (name) => name, columns: [{ head: "Subject", cell, kind: "name" }] });
  place.replaceChildren(
    h("form", { class: "bar", onsubmit: (event) => event.preventDefault() }, searchField("Search subjects", "subjects", () => current)),
    state,
    h("div", { class: "scroll" }, list.element),
    pages,
  );
  async function load() {
    const wanted = current;
    try {
      const answer = await api("subjects", { ...wanted, rows: ROWS }, { signal });
      if (wanted !== current) return;
      const { total, rows } = answer ?? { total: 0, rows: [] };
      list.show(rows);
      fill(state, !rows.length && h("p", { class: "empty" }, emptiness(answer, current.search)));
      fill(pages, pager(total, Number(wanted.page ?? 0), (page) => address("#/subjects", { ...current, page })));
    } catch (error) {
      report(state, error);
    }
  }
  every(10000, signal, load);
  return (next) => {
    current = next;
    load();
    return true;
  };
}

export function showSubject(place, { name, parameters, signal }) {
  const [facts, versions, state] = [h("p", { class: "facts" }, " "), h("p", { class: "facts" }), h("div")];
  const text = h("pre", { class: "wrapped", "aria-label": "Schema" });
  place.replaceChildren(h("h1", null, name), facts, versions, state, text);
  const link = (subject, version, label) => h("a", { href: address(named("#/subjects", subject), { version }) }, label);
  every(10000, signal, async () => {
    try {
      const answer = await api("subject", { name, version: parameters.version }, { signal });
      const known = [answer.format, `id ${answer.id}`, answer.before && `compared with version ${answer.before}`];
      const references = answer.references.map((one) => ["refers to ", link(one.subject, one.version, one.name)]);
      fill(facts, [...known.filter(Boolean).map((part) => [part]), ...references].map((parts) => h("span", null, ...parts)));
      const version = (number) =>
        number === answer.version ? h("strong", null, `Version ${number}`) : link(name, number, `Version ${number}`);
      fill(versions, answer.versions.map((number) => h("span", null, version(number))));
      fill(state, answer.is_cut && h("p", { class: "empty" }, "Only the beginning of this schema is shown."));
      const colours = { "+": "good", "-": "bad", " ": "" };
      fill(text, answer.lines.map(([mark, line]) => h("span", { class: colours[mark] }, `${mark} ${line}\n`)));
    } catch (error) {
      report(state, error);
    }
  });
}
