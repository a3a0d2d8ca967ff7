// The schema registry view: subjects, and the diff that each version introduced.

import { address, fill, fillFacts, h, named } from "./dom.js";
import { pagedList } from "./list.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";

/** Returns the message for an empty list. `answer` is null if the console has no registry. */
function emptiness({ search }, answer) {
  if (!answer) return "The console has no schema registry: start it with --schema-registry URL.";
  return search ? "No subject has this text in its name." : "The schema registry has no subjects.";
}

export function showSubjects(place, view) {
  const link = (name) => h("a", { href: named("#/subjects", name) }, name);
  const list = table({ label: "Subjects", id: (name) => name, columns: [column("Subject", link, "name")] });
  const load = (parameters, signal) => api("subjects", parameters, { signal });
  const { element, update } = pagedList(view, { list, search: "Search subjects", every: 10_000, load, empty: emptiness });
  place.replaceChildren(element);
  return update;
}

export function showSubject(place, { name, parameters, signal }) {
  const [facts, versions, state] = [h("p", { class: "facts" }), h("p", { class: "facts" }), h("div")];
  const text = h("pre", { class: "wrapped", "aria-label": "Schema" });
  place.replaceChildren(h("h1", null, name), facts, versions, state, text);

  const link = (subject, version, label) => h("a", { href: address(named("#/subjects", subject), { version }) }, label);
  function show(answer) {
    const references = answer.references.map((one) => ["refers to ", link(one.subject, one.version, one.name)]);
    fillFacts(facts, [answer.format, `id ${answer.id}`, answer.before && `compared with version ${answer.before}`, ...references]);
    const version = (number) =>
      number === answer.version ? h("strong", null, `Version ${number}`) : link(name, number, `Version ${number}`);
    fillFacts(versions, answer.versions.map(version));
    fill(state, answer.is_cut && h("p", { class: "empty" }, "Only the beginning of this schema is shown."));
    const colours = { "+": "good", "-": "bad", " ": "" };
    fill(text, answer.lines.map(([mark, line]) => h("span", { class: colours[mark] }, `${mark} ${line}\n`)));
  }
  const load = (signal) => api("subject", { name, version: parameters.version }, { signal });
  watch({ signal, every: 10_000, dims: [facts, versions, text], load, show });
}
