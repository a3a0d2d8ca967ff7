// How every control acts: once per click, with the outcome shown beside it.

import { fill, h } from "./dom.js";
import { api } from "./load.js";

/** For this many milliseconds after a click, another control that moves under the resting pointer ignores clicks. */
const SETTLING_TIME = 1500;

/** Sends a change to the API. */
export function change(path, body) {
  const headers = { "Content-Type": "application/json" };
  return api(path, {}, { method: "POST", headers, body: JSON.stringify(body), timeout: 60_000 });
}

/** Asks for a confirmation in a modal dialog, and returns whether the user chose `action`. Cancel has the focus. */
export function confirmed(question, action) {
  // `window.confirm` is blocked in a notebook's iframe.
  const choice = (text, properties) =>
    h("button", { type: "button", "data-action": true, onclick: () => dialog.close(text), ...properties }, text);
  const choices = h("div", { class: "bar" }, choice("Cancel", { autofocus: true }), choice(action, { class: "bad" }));
  const dialog = h("dialog", { role: "alertdialog", "aria-labelledby": "question" }, h("p", { id: "question" }, question), choices);
  const answered = new AbortController();
  addEventListener("hashchange", () => dialog.close(), { signal: answered.signal });

  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      answered.abort();
      dialog.remove();
      resolve(dialog.returnValue === action);
    });
  });
}

/**
 * Creates the place for the outcome of a group of controls. `run(name, work)` calls `work` after the group's earlier
 * actions, unless an action of that name is still pending, and shows the text that it returns or the error that it
 * throws. `work` receives a function that shows its progress. `clear()` removes an outcome that no longer holds.
 */
export function outcome() {
  const element = h("span", { class: "outcome", role: "status" });
  const show = (kind, text) => fill(element, h("span", { class: kind }, text));
  const pending = new Set();
  let queue = Promise.resolve();

  async function perform(name, work) {
    show("quiet", "Working…");
    try {
      show("good", await work((progress) => show("quiet", progress)));
    } catch (error) {
      show("error", error.message);
      element.scrollIntoView({ block: "nearest", inline: "nearest" });
    }
    pending.delete(name);
  }
  function run(name, work) {
    if (pending.has(name)) return;
    pending.add(name);
    queue = queue.then(() => perform(name, work));
  }
  return { element, run, clear: () => fill(element) };
}

/** Enables or disables a control. Unlike `disabled`, this keeps its focus. */
export function enable(control, isEnabled) {
  control.setAttribute("aria-disabled", String(!isEnabled));
}

let previous = null;

/** Forgets the last click, because a click that follows typing is deliberate. */
export function forgetClick() {
  previous = null;
}

/** Cancels a click on a `data-action` control that is disabled, or that the user did not aim at. */
export function cancelStrayClick(event) {
  const control = event.target.closest?.("[data-action]");
  if (!control) return;

  const isPointer = event.detail > 0;
  const hasRested = previous !== null && Math.hypot(event.pageX - previous.x, event.pageY - previous.y) < 4;
  const hasMovedIn = hasRested && control !== previous.control && event.timeStamp - previous.at < SETTLING_TIME;
  if (control.getAttribute("aria-disabled") === "true" || event.detail > 1 || (isPointer && hasMovedIn)) {
    event.preventDefault();
    event.stopPropagation();
  } else if (isPointer) {
    previous = { control, x: event.pageX, y: event.pageY, at: event.timeStamp };
  }
}
