// Forms that create or change something by its spec: fields for the usual settings, and JSON for all.

import { dataOf, put } from "../core/api.js";
import { request } from "../core/connection.js";
import { differences } from "../core/differences.js";
import { html, useState } from "../core/html.js";
import { Action } from "./dialog.js";
import { Field, useFields } from "./form.js";
import { FILE, changedSpec, fieldsOf, flagsOf } from "./settings.js";

/** @param {string} text @returns {any} */
function parsed(text) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`This is not valid JSON: ${/** @type {Error} */ (error).message}`);
  }
}

/**
 * The spec that a form edits. `open(spec)` begins, and `read()` resolves to the spec as it is now, or to an Error for the
 * user. `flags` do the same on the command line.
 * @param {import("./settings.js").Settings} settings those with fields; none: all is JSON
 */
export function useSpec(settings) {
  const { values, field, reset } = useFields(fieldsOf(settings, {}));
  const [first, setFirst] = useState(/** @type {any} */ ({}));
  const [before, setBefore] = useState(/** @type {any} */ ({}));
  const [json, setJson] = useState(/** @type {string | null} */ (null));
  const [error, setError] = useState("");
  const showFields = (/** @type {any} */ spec) => {
    setBefore(spec);
    reset(fieldsOf(settings, spec));
    setJson(null);
  };
  const showJson = (/** @type {any} */ spec) => setJson(JSON.stringify(spec, null, 2));
  const hasFields = Object.keys(settings).length > 0;
  const open = (/** @type {any} */ spec) => {
    setFirst(spec);
    setError("");
    (hasFields ? showFields : showJson)(spec);
  };
  const read = async () => (json === null ? changedSpec(settings, before, values) : parsed(json));
  const turn = async () => {
    setError("");
    try {
      (json === null ? showJson : showFields)(await read());
    } catch (problem) {
      setError(/** @type {Error} */ (problem).message);
    }
  };
  const form = (/** @type {any} */ fields) => html`
    ${json === null ? fields : html`<${Field} label="Settings in JSON" type="code" value=${json} set=${setJson} required more=${{ rows: 20 }} />`}
    ${error && html`<p class="problem" role="alert">${error}</p>`}
    ${hasFields && html`<button type="button" class="turn" onClick=${turn}>${json === null ? "Edit as JSON" : "Back to the form"}</button>`}
  `;
  const flags = json === null ? flagsOf(settings, first, values) : FILE;
  return { values, json, field, form, open, read, flags };
}

/**
 * Replaces what `path` names, unless it has changed since it was read for the form.
 * @param {string} path of GET and PUT
 * @param {any} body
 * @param {any} known what the form began with
 * @param {(answer: any) => any} [specOf] the same in a new answer of GET
 */
export async function replace(path, body, known, specOf = (answer) => answer) {
  // The tag of the first answer would be too old: rows also change by themselves, as during a rollout.
  const reply = await request("GET", path);
  const changed = differences(known, await specOf(dataOf(reply)));
  if (changed.length) {
    const names = changed.map(({ field }) => field).filter(Boolean).join(", ");
    throw new Error(`Someone changed ${names || "it"} since you opened this form. Reopen it to see the current settings.`);
  }
  return put(path, body, {}, { "if-match": reply.tag ?? "*" });
}

/**
 * An action with such a form.
 * @param {object} props those of `Action`, and:
 * @param {any} props.spec what the form shows at first
 * @param {(spec: any, known: any) => Promise<unknown>} props.save `known`: the spec with which the form began
 * @param {(spec: any) => any} [props.shown] the part of the spec that the form edits; by default all
 * @param {import("./settings.js").Settings} [props.settings]
 * @param {(field: any, values: any) => any} [props.fields] the template of the fields
 * @param {unknown[]} props.command the words of the matching command, without the flags of `settings`
 * @param {(flags: string[]) => unknown[]} [props.withFlags] the whole command instead, if it takes other flags
 */
export function SpecAction({ spec, save, shown = (all) => all, settings = {}, fields = () => null, command, withFlags = (flags) => [...command, ...flags], ...action }) {
  const { values, field, form, open, read, flags } = useSpec(settings);
  const [known, setKnown] = useState(spec);
  const begin = () => {
    setKnown(spec);
    open(shown(spec));
  };
  return html`<${Action} wide ...${action} opened=${begin} run=${async () => save(await read(), known)} command=${withFlags(flags)}>${form(fields(field, values))}<//>`;
}
