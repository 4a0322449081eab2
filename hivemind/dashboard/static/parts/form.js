// Fields of forms. `value` and `set` are those of a state: const [name, setName] = useState("").

import { html, useLayoutEffect, useRef, useState } from "../core/html.js";
import { note } from "./dialog.js";
import { Editor } from "./editor.js";

let number = 0;

function newId() {
  number += 1;
  return `field-${number}`;
}

/**
 * Does what a form asks for: `attempt(work)` keeps its error, and tells by `busy` while it runs. If it is `noted`, users hear
 * of the error also after they have left the page.
 */
export function useAttempt() {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState(/** @type {Error | null} */ (null));
  const here = useRef(true);
  useLayoutEffect(() => () => (here.current = false), []);
  const attempt = async (/** @type {() => Promise<unknown>} */ work, { noted = false } = {}) => {
    setBusy(true);
    setError(null);
    try {
      await work();
    } catch (problem) {
      const error = /** @type {Error} */ (problem);
      if (here.current || !noted) setError(error);
      else note(error.message, { bad: true });
    }
    setBusy(false);
  };
  return { attempt, busy, error };
}

/**
 * @param {object} props
 * @param {string} props.label
 * @param {string} props.value
 * @param {(value: string) => void} props.set
 * @param {string} [props.hint]
 * @param {string} [props.type] of the input; "area" for several lines, "code" for a file, "choice" with `options`
 * @param {(string | [string, string])[]} [props.options] values, or values with their names; for text, what is offered
 * @param {boolean} [props.required]
 * @param {Record<string, unknown>} [props.more] further attributes, such as `min`
 */
export function Field({ label, value, set, hint, type = "text", options = [], required, more = {} }) {
  const change = (/** @type {any} */ event) => set(event.target.value);
  const [id] = useState(newId);
  const common = { id, value, required, "aria-describedby": hint ? `${id}-hint` : null, ...more };
  let input;
  if (type === "choice") {
    input = html`<select ...${common} onChange=${change}>
      ${options.map((option) => {
        const [one, name] = Array.isArray(option) ? option : [option, option];
        return html`<option key=${one} value=${one} selected=${one === value}>${name}</option>`;
      })}
    </select>`;
  } else if (type === "area") input = html`<textarea rows="6" spellcheck=${false} ...${common} onInput=${change}></textarea>`;
  else if (type === "code") input = html`<${Editor} ...${common} onInput=${change} />`;
  else {
    input = html`<input type=${type} autocomplete="off" list=${options.length ? `${id}-options` : null} ...${common} onInput=${change} />
      ${options.length > 0 && html`<datalist id=${`${id}-options`}>${options.map((one) => html`<option key=${one} value=${one}></option>`)}</datalist>`}`;
  }
  return html`<div class="field">
    <label for=${id}>${label}</label>
    ${input} ${hint && html`<small id=${`${id}-hint`}>${hint}</small>`}
  </div>`;
}

/**
 * What a form would do, for its present `inputs`: when one changes, the plan is dropped, also one that is still on its way.
 * @param {unknown[]} inputs
 */
export function usePlan(inputs) {
  const [plan, setPlan] = useState(/** @type {any} */ (null));
  const edits = useRef(0);
  // Before the next click, which could be one on "Deploy".
  useLayoutEffect(() => {
    edits.current += 1;
    setPlan(null);
  }, inputs);
  const make = async (/** @type {() => Promise<any>} */ work) => {
    const seen = edits.current;
    const made = await work();
    if (edits.current === seen) setPlan(made);
  };
  return { plan, make };
}

/**
 * The end of a form that shows what it would do before it does it. The plan stands above.
 * @param {{planned: boolean, busy: boolean, label: string, run: () => void}} props `label`: the verb, once there is a plan
 */
export function PlannedAction({ planned, busy, label, run }) {
  const button = useRef(/** @type {HTMLButtonElement | null} */ (null));
  // The plan makes the form longer than most screens.
  useLayoutEffect(() => {
    if (planned) button.current?.scrollIntoView({ block: "end" });
  }, [planned]);
  return html`<div class="actions">
    ${planned
      ? html`<button ref=${button} key="run" type="button" class="button primary" disabled=${busy} onClick=${run}>${label}</button>`
      : html`<button key="plan" type="submit" class="button primary" disabled=${busy}>Show the plan</button>`}
  </div>`;
}

/** @param {{label: string, value: boolean, set: (value: boolean) => void, hint?: string}} props */
export const Check = ({ label, value, set, hint }) =>
  html`<label class="check">
    <input type="checkbox" checked=${value} onChange=${(/** @type {any} */ event) => set(event.target.checked)} />
    <span>${label}${hint && html`<small>${hint}</small>`}</span>
  </label>`;

/**
 * The fields of a form: `const { values, field } = useFields({name: ""})`, and `field("name", "Name", {required: true})` in
 * its template.
 * @template {Record<string, string | boolean>} T
 * @param {T} first
 */
export function useFields(first) {
  const [values, setValues] = useState(first);
  const setter = (/** @type {keyof T} */ name) => (/** @type {string | boolean} */ value) => setValues((/** @type {T} */ old) => ({ ...old, [name]: value }));
  /**
   * A field with further properties of `Field`; a check if the value is true or false.
   * @param {keyof T & string} name @param {string} label @param {{as?: any, [property: string]: any}} [props] `as`: the component
   */
  const field = (name, label, { as = typeof values[name] === "boolean" ? Check : Field, ...props } = {}) =>
    html`<${as} key=${name} label=${label} value=${values[name]} set=${setter(name)} ...${props} />`;
  return { values, field, reset: (/** @type {Partial<T>} */ given = {}) => setValues({ ...first, ...given }) };
}

/** The fields that most people leave as they are. @param {{children?: any}} props */
export const MoreFields = ({ children }) => html`<details class="more-fields"><summary>More settings</summary><div class="pair">${children}</div></details>`;

// The browser cannot show what is wrong with a field that is folded away.
addEventListener("invalid", (event) => /** @type {Element} */ (event.target).closest("details")?.setAttribute("open", ""), true);
