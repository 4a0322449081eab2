// A text area with line numbers, for files.

import { html, useRef } from "../core/html.js";

const LINE_PX = 20;

/** Begins new lines of YAML as far to the right as the present one. @param {KeyboardEvent} event */
function keepIndent(event) {
  if (event.key !== "Enter" || event.shiftKey || event.ctrlKey || event.metaKey || event.isComposing) return;
  const { value, selectionStart } = /** @type {HTMLTextAreaElement} */ (event.target);
  const line = value.slice(value.lastIndexOf("\n", selectionStart - 1) + 1, selectionStart);
  const indent = line.slice(0, line.length - line.trimStart().length) + (/:\s*$/.test(line) ? "  " : "");
  event.preventDefault();
  // As if it were typed, so that it can be undone.
  document.execCommand("insertText", false, `\n${indent}`);
}

/** Selects a line of an editor, and scrolls to it. @param {HTMLTextAreaElement} area @param {number} line from 1 */
export function selectLine(area, line) {
  const lines = area.value.split("\n");
  const start = lines.slice(0, line - 1).reduce((length, text) => length + text.length + 1, 0);
  area.focus();
  area.setSelectionRange(start, start + (lines[line - 1]?.length ?? 0));
  area.scrollTop = line * LINE_PX - area.clientHeight / 2;
  area.parentElement?.querySelector("mark")?.scrollIntoView({ block: "nearest" });
}

/** The numbers from `first` to `last`, each on a line. @param {number} first @param {number} last */
const numberLines = (first, last) => Array.from({ length: Math.max(0, last - first + 1) }, (_, at) => `${first + at}\n`).join("");

/**
 * @param {object} props the attributes of a text area, and:
 * @param {string} props.value
 * @param {number} [props.wrongLine] the line that an error is about, from 1; 0: none
 * @param {boolean} [props.indents] whether a new line keeps the indentation
 */
export function Editor({ value, wrongLine = 0, indents = false, ...attributes }) {
  const numbers = useRef(/** @type {HTMLElement | null} */ (null));
  const count = value.split("\n").length;
  const marked = Math.min(wrongLine, count);
  const follow = (/** @type {any} */ event) => numbers.current?.style.setProperty("translate", `0 ${-event.target.scrollTop}px`);
  return html`<div class="editor">
    <div class="gutter" aria-hidden="true" style=${{ width: `${Math.max(2, String(count).length) + 2.5}ch` }}>
      <div ref=${numbers}>${numberLines(1, marked - 1)}${marked > 0 && html`<mark>${marked}</mark>`}${numberLines(marked + 1, count)}</div>
    </div>
    <textarea rows="6" wrap="off" spellcheck=${false} autocapitalize="off" value=${value} aria-invalid=${marked > 0 || null} onKeyDown=${indents ? keepIndent : null} onScroll=${follow} ...${attributes}></textarea>
  </div>`;
}
