// Downloads an export through the page, because a plain link cannot show why a download failed.

import { h, named, size } from "./dom.js";
import { request } from "./load.js";

/** Returns the export parameters that select exactly these records, which are consecutive matches in each partition. */
export function rangesOf(records) {
  const ranges = new Map();
  for (const { partition, offset } of records) {
    const [first, last] = ranges.get(partition) ?? [offset, offset];
    ranges.set(partition, [Math.min(first, offset), Math.max(last, offset)]);
  }
  return [...ranges].map(([partition, [first, last]]) => `${partition}:${first}:${last}`).join(",");
}

/** Saves an export as a file once all of it has arrived. Returns the outcome as text. */
export async function download(topic, parameters, showProgress) {
  let response;
  try {
    response = await request(named("topics", topic, "/export"), parameters, { timeout: 60_000 });
  } catch (error) {
    throw new Error(`Nothing was exported: ${error.message}`);
  }

  let received = 0;
  const count = (chunk, stream) => {
    received += chunk.length;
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

  const name = `${topic}.${parameters.format}`;
  const href = URL.createObjectURL(file);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return `Exported ${name} (${size(file.size)}).`;
}
