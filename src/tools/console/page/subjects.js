// The schema registry view: subjects, and the diff that each version introduced.

import { address, counted, fill, fillFacts, h, named } from "./dom.js";
import { pagedList } from "./list.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";

/** The number of unchanged lines to show around each change. */
const CONTEXT_LINES = 6;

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

/** Returns the removed and added references as diff lines. */
function referenceChanges(previous, current) {
  const describe = ({ name, subject, version }) => `reference ${name}: ${subject}, version ${version}`;
  const before = previous.map(describe);
  const after = current.map(describe);
  return [
    ...before.filter((line) => !after.includes(line)).map((line) => ["-", line]),
    ...after.filter((line) => !before.includes(line)).map((line) => ["+", line]),
  ];
}

const isChange = ([mark]) => mark !== " ";

/** Replaces each run of lines that are far from any change with one line, marked `…`. */
function folded(lines) {
  const shown = [];
  let hiddenCount = 0;
  for (const [index, line] of lines.entries()) {
    const isNearChange = lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(isChange);
    if (isNearChange) {
      hiddenCount = 0;
      shown.push(line);
      continue;
    }
    if (hiddenCount++ > 0) shown.pop();
    shown.push(["…", counted(hiddenCount, "unchanged line")]);
  }
  return shown;
}

export function showSubject(place, { name, parameters, signal }) {
  const [facts, versions, state] = [h("p", { class: "facts" }), h("p", { class: "facts" }), h("div")];
  const text = h("pre", { class: "wrapped", "aria-label": "Schema" });
  place.replaceChildren(h("h1", null, name), facts, versions, state, text);

  const link = (subject, version, label) => h("a", { href: address(named("#/subjects", subject), { version }) }, label);
  function show({ answer, previous }) {
    const references = answer.references.map((one) => ["refers to ", link(one.subject, one.version, one.name)]);
    fillFacts(facts, [answer.format, `id ${answer.id}`, answer.before && `compared with version ${answer.before}`, ...references]);
    const version = (number) =>
      number === answer.version ? h("strong", null, `Version ${number}`) : link(name, number, `Version ${number}`);
    fillFacts(versions, answer.versions.map(version));

    const changes = previous ? referenceChanges(previous.references, answer.references) : [];
    const isTextChanged = answer.lines.some(isChange);
    const isFolded = isTextChanged && !parameters.whole;
    const toggle = address(named("#/subjects", name), { version: answer.version, whole: isFolded ? "true" : "" });
    fill(
      state,
      answer.is_cut && h("p", { class: "notice" }, "Only the beginning of this schema is shown and compared."),
      previous && !isTextChanged && !answer.is_cut && h("p", { class: "status" }, "The schema's text is unchanged."),
      isTextChanged && h("p", null, h("a", { href: toggle }, isFolded ? "Show the whole schema" : "Show only the changes")),
    );

    const lines = [...changes, ...(isFolded ? folded(answer.lines) : answer.lines)];
    const colours = { "+": "good", "-": "bad", "…": "quiet", " ": "" };
    fill(text, lines.map(([mark, line]) => h("span", { class: colours[mark] }, `${mark} ${line}\n`)));
  }
  async function load(signal) {
    const answer = await api("subject", { name, version: parameters.version }, { signal });
    const previous = answer.before && (await api("subject", { name, version: answer.before }, { signal }));
    return { answer, previous };
  }
  watch({ signal, every: 10_000, dims: [facts, versions, text], load, show });
}
