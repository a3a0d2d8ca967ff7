// Downloads an export through the page, because a plain link cannot show why a download failed.

import { counted, h, named, number, size } from "./dom.js";
import { request } from "./load.js";
import { hasSchemaId } from "./record.js";

/** Returns the export parameters that select exactly these records, which are consecutive matches in each partition. */
export function rangesOf(records) {
  const ranges = new Map();
  for (const { partition, offset } of records) {
    const [first, last] = ranges.get(partition) ?? [offset, offset];
    ranges.set(partition, [Math.min(first, offset), Math.max(last, offset)]);
  }
  return [...ranges].map(([partition, [first, last]]) => `${partition}:${first}:${last}`).join(",");
}

/** Captures the beginning of the value, in a row of each format. */
const VALUE_PATTERNS = {
  csv: /^(?:[^,]*,){3}(?:(?:"[^"]*")+|[^,]*),"?(?:base64:(?<base64>[\w+/=]{8})|(?<text>\0[^,]{4}))/,
  jsonl: /,"value":(?:\{"base64":"(?<base64>[\w+/=]{8})|"(?<text>\\u0000(?:\\u\w{4}|\\[^u]|[^"\\]){4}))/,
};

/** Counts an export's records as its chunks arrive, and the values that were not decoded. */
class Tally {
  decoder = new TextDecoder();
  /** The incomplete last row. */
  row = "";
  isQuoted = false;
  undecoded = 0;

  constructor(format) {
    this.isCsv = format === "csv";
    this.pattern = VALUE_PATTERNS[format];
    // A CSV file begins with a row of headings.
    this.records = this.isCsv ? -1 : 0;
  }

  add(chunk) {
    const lines = this.decoder.decode(chunk, { stream: true }).split("\n");
    for (const [index, line] of lines.entries()) {
      this.row += line;
      if (this.isCsv && line.split('"').length % 2 === 0) this.isQuoted = !this.isQuoted;
      if (index === lines.length - 1) return;
      if (this.isQuoted) this.row += "\n";
      else this.endRow();
    }
  }

  endRow() {
    const value = this.row.match(this.pattern)?.groups;
    if (value?.text && !this.isCsv) value.text = JSON.parse(`"${value.text}"`);
    if (value && hasSchemaId(value)) this.undecoded++;
    this.records++;
    this.row = "";
  }
}

/**
 * Saves an export as a file once all of it has arrived, and returns the outcome as text. If `expectedCount` is set, an
 * export with fewer records fails.
 */
export async function download(topic, parameters, expectedCount, showProgress) {
  let response;
  try {
    response = await request(named("topics", topic, "/export"), parameters, { timeout: 60_000 });
  } catch (error) {
    throw new Error(`Nothing was exported: ${error.message}`);
  }

  let received = 0;
  const tally = new Tally(parameters.format);
  const count = (chunk, stream) => {
    received += chunk.length;
    tally.add(chunk);
    showProgress(`Exporting: ${size(received)}…`);
    stream.enqueue(chunk);
  };
  let file;
  try {
    file = await new Response(response.body.pipeThrough(new TransformStream({ transform: count }))).blob();
  } catch {
    const causes = "A broker or the schema registry failed, or the browser has no room for the file.";
    throw new Error(`The export broke off after ${size(received)}, and nothing was saved. ${causes}`);
  }

  if (tally.records < expectedCount) {
    const missing = `${number(expectedCount - tally.records)} of the ${number(expectedCount)} listed records`;
    throw new Error(`Nothing was exported: compaction or deletion has removed ${missing}. Click Search to list the rest.`);
  }

  const name = `${topic}.${parameters.format}`;
  const href = URL.createObjectURL(file);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  const warning = `It contains the raw bytes of ${counted(tally.undecoded, "value")} whose schema could not be applied.`;
  return [`Exported ${name} (${size(file.size)}).`, tally.undecoded > 0 && h("span", { class: "warn" }, ` ${warning}`)];
}
