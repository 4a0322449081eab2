// The time range of a log.

import { html, useState } from "../core/html.js";

const CUSTOM = "custom";
/** The choices, by their length in seconds. */
const RANGES = [["", "Latest lines"], ["900", "Last 15 minutes"], ["3600", "Last hour"], ["21600", "Last 6 hours"], ["86400", "Last 24 hours"], [CUSTOM, "Custom range"]];

/** @param {string} local the value of a datetime-local field */
const toUtc = (local) => (Number.isNaN(Date.parse(local)) ? undefined : new Date(local).toISOString());

/** Returns the fields that choose a range, and its bounds as the API takes them. A relative range is fixed when it is chosen. */
export function useLogRange() {
  const [{ length, start }, setChoice] = useState({ length: "", start: "" });
  const [custom, setCustom] = useState({ From: "", To: "" });
  const choose = (/** @type {any} */ { target: { value } }) => setChoice({ length: value, start: Number(value) ? new Date(Date.now() - 1000 * Number(value)).toISOString() : "" });
  const bound = (/** @type {"From" | "To"} */ name) =>
    html`<label class="bound">${name} <input type="datetime-local" value=${custom[name]} onInput=${(/** @type {any} */ event) => setCustom({ ...custom, [name]: event.target.value })} /></label>`;
  const fields = html`<select aria-label="Time range" value=${length} onChange=${choose}>${RANGES.map(([value, name]) => html`<option key=${value} value=${value}>${name}</option>`)}</select>
    ${length === CUSTOM && html`${bound("From")}${bound("To")}`}`;
  return length === CUSTOM ? { fields, since: toUtc(custom.From), until: toUtc(custom.To) } : { fields, since: start || undefined, until: undefined };
}
