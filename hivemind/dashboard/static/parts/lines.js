// The lines of a log, in a box that follows its end until the user scrolls up.

import { saveFile } from "../core/api.js";
import { timeOfDay } from "../core/format.js";
import { html, useRef, useState } from "../core/html.js";
import { Icon } from "./icon.js";

const NEAR_PX = 40;
/** Escape sequences of terminals, such as colours. */
export const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[@-_])/g;

/** @param {string} text */
export const withoutEscapes = (text) => text.replace(ESCAPES, "");

/** @typedef {{text: string, source?: string, time?: string, error?: boolean}} Line */

/** One of the six colours of charts. @param {string} source */
export const colourOf = (source) => 1 + ([...source].reduce((sum, letter) => (31 * sum + letter.charCodeAt(0)) >>> 0, 7) % 6);

/** Made without Preact, which would compare thousands of lines after each new one. @param {Line} line */
function row({ text, source, time, error }) {
  const made = document.createElement("div");
  if (error) Object.assign(made, { className: "err", title: "stderr" });
  made.dataset.time = time ?? "";
  made.dataset.source = source ?? "";
  const add = (/** @type {string} */ tag, /** @type {string} */ content, /** @type {object} */ more = {}) => made.append(Object.assign(document.createElement(tag), { textContent: content, ...more }));
  if (time) add("time", timeOfDay(time), { title: time });
  if (source) add("b", source, { className: `colour-${colourOf(source)}` });
  add("span", withoutEscapes(text));
  return made;
}

/** Inserts a line after the earlier ones: nodes send theirs independently. @param {HTMLElement} list @param {HTMLElement} added */
function insert(list, added) {
  // Without the "Z", because times have milliseconds only if those are not zero.
  const timeOf = (/** @type {Element} */ one) => /** @type {HTMLElement} */ (one).dataset.time?.slice(0, -1) ?? "";
  let before = list.lastElementChild;
  while (before && timeOf(before) > timeOf(added)) before = before.previousElementSibling;
  if (before) before.after(added);
  else list.prepend(added);
}

/**
 * `box({wrap})` shows the lines, and `saver(name)` a button that saves them as a file. `only(source)` hides those of others.
 * @param {number} most how many are kept
 */
export function useLines(most) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const shown = useRef("");
  const [away, setAway] = useState(false);
  const rows = () => /** @type {HTMLElement[]} */ ([...(place.current?.children ?? [])]);
  const hide = (/** @type {HTMLElement} */ one) => {
    one.hidden = Boolean(shown.current) && one.dataset.source !== shown.current;
  };
  const toEnd = () => place.current?.scrollTo(0, place.current.scrollHeight);
  const isAway = () => {
    const list = place.current;
    return list !== null && list.scrollHeight - list.scrollTop - list.clientHeight >= NEAR_PX;
  };
  const add = (/** @type {Line[]} */ lines) => {
    const list = place.current;
    if (!list) return;
    const follows = !isAway();
    for (const made of lines.slice(-most).map(row)) {
      hide(made);
      insert(list, made);
    }
    while (list.childElementCount > most) list.firstElementChild?.remove();
    if (follows) toEnd();
  };
  const only = (/** @type {string} */ source) => {
    shown.current = source;
    rows().forEach(hide);
  };
  const clear = () => {
    place.current?.replaceChildren();
    setAway(false);
  };
  const save = (/** @type {string} */ name) => {
    const text = rows().map((one) => [one.dataset.time, one.dataset.source, one.lastElementChild?.textContent].filter(Boolean).join(" "));
    saveFile(new Blob([text.join("\n"), "\n"]), `${name}.log`);
  };
  const saver = (/** @type {string} */ name) => html`<button type="button" class="icon" title="Download logs" aria-label="Download logs" onClick=${() => save(name)}><${Icon} name="save" /></button>`;
  const box = ({ wrap = true } = {}) => html`<div class="box">
    <div ref=${place} class=${wrap ? "lines wrap" : "lines"} tabindex="0" role="log" aria-live="off" aria-label="Logs" onScroll=${() => setAway(isAway())}></div>
    ${away && html`<button type="button" class="button end" onClick=${toEnd}>Jump to latest</button>`}
  </div>`;
  return { add, clear, only, box, saver };
}
