// Dialogs, actions with a confirmation, and short messages.

import { del } from "../core/api.js";
import { html, useLayoutEffect, useRef, useState } from "../core/html.js";
import { goAfter } from "../core/router.js";
import { may } from "../core/session.js";
import { Store, useStore } from "../core/store.js";
import { Command } from "./command.js";
import { Icon } from "./icon.js";
import { prose } from "./state.js";

/** @type {Store<{id: number, text: string, bad: boolean}[]>} */
const notes = new Store(/** @type {{id: number, text: string, bad: boolean}[]} */ ([]));
let number = 0;

/** Shows a short message for some seconds. @param {string} text @param {{bad?: boolean}} [options] */
export function note(text, { bad = false } = {}) {
  const id = ++number;
  notes.set([...notes.value.slice(-3), { id, text, bad }]);
  setTimeout(() => forget(id), bad ? 12000 : 5000);
}

/** @param {number} id */
const forget = (id) => notes.set(notes.value.filter((one) => one.id !== id));

export const Notes = () => html`<div class="notes" role="status">
  ${useStore(notes).map(
    ({ id, text, bad }) => html`<p key=${id} class=${bad ? "note bad" : "note"}>
      <span>${prose(text)}</span>
      <button type="button" class="icon" aria-label="Close" onClick=${() => forget(id)}><${Icon} name="close" /></button>
    </p>`,
  )}
</div>`;

/** Whether a click is beside its dialog. One on the scrollbar is not. @param {MouseEvent} event */
export function isBeside({ target, currentTarget, clientX: x, clientY: y }) {
  const { left, right, top, bottom } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
  return target === currentTarget && (x < left || x > right || y < top || y > bottom);
}

/**
 * A dialog over the page. Escape and a click beside it close it.
 * @param {{title: string, close: () => void, leave?: string, wide?: boolean, children?: any}} props `leave`: what its button
 *   for closing does, which alone closes it then
 */
export function Dialog({ title, close, leave = "", wide = false, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  // Before the next key, which belongs to the dialog.
  const show = () => dialog.current?.showModal();
  useLayoutEffect(show, []);
  // Browsers that do not know `closedby` close it at Escape.
  return html`<dialog ref=${dialog} class=${wide ? "wide" : ""} aria-label=${title} closedby=${leave ? "none" : null} onClose=${leave ? show : close} onMouseDown=${(/** @type {MouseEvent} */ event) => !leave && isBeside(event) && close()}>
    <div class="inside">
      <header>
        <h2>${title}</h2>
        <button type="button" class="icon" aria-label=${leave || "Close"} title=${leave || null} onClick=${close}><${Icon} name=${leave ? "logout" : "close"} /></button>
      </header>
      ${children}
    </div>
  </dialog>`;
}

/**
 * A button that does something, after a confirmation if there is something to say or to enter before. Who may not do it
 * does not see it.
 *
 * @param {object} props
 * @param {string} props.needs the operation of the API, as "POST /restart"
 * @param {string} [props.namespace]
 * @param {string} props.label the verb on the button
 * @param {string} [props.confirm] that on the dialog's button; by default "Create" for "New …", "Save" for "Edit", or `label`
 * @param {string} [props.title] of the dialog; `label` by default
 * @param {any} [props.about] what will happen; without it and `children`, a click does it at once
 * @param {any} [props.children] fields to fill in
 * @param {unknown[]} [props.command] the words of the matching command
 * @param {() => Promise<unknown>} props.run does it; an error stays in the dialog, with what was entered
 * @param {string} [props.done] the message after it
 * @param {string} [props.kind] "danger" or "primary"
 * @param {string} [props.icon]
 * @param {boolean} [props.disabled]
 * @param {boolean} [props.wide]
 * @param {() => void} [props.opened] called before the dialog opens
 */
export function Action(props) {
  const { needs, namespace, label, title = label, about, children, command, run, done, kind = "", icon, disabled } = props;
  const confirm = props.confirm ?? (label.startsWith("New ") ? "Create" : label === "Edit" ? "Save" : label);
  const [shown, setShown] = useState(false);
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));
  if (!may(needs, namespace)) return null;
  const asks = Boolean(about || children);
  const act = async (/** @type {Event | undefined} */ event) => {
    event?.preventDefault();
    setBusy(true);
    setError("");
    try {
      // Fields may have to store something first, such as a pasted secret.
      const steps = /** @type {(() => Promise<unknown>)[]} */ ([]);
      form.current?.dispatchEvent(new CustomEvent("prepare", { detail: steps }));
      for (const step of steps) await step();
      const answer = /** @type {any} */ (await run());
      setShown(false);
      if (done) note(done);
      for (const warning of answer?.warnings ?? []) note(warning, { bad: true });
    } catch (problem) {
      const { message } = /** @type {Error} */ (problem);
      // The user may have closed the dialog, or left the page. The browser tells of Escape only a frame after it has closed it.
      if (form.current?.closest("dialog")?.open) setError(message);
      else note(message, { bad: true });
    }
    setBusy(false);
  };
  const open = () => {
    props.opened?.();
    setError("");
    setShown(true);
  };
  return html`<button type="button" class=${`button ${kind}`} disabled=${disabled || busy} onClick=${asks ? open : () => act(undefined)}>
      ${icon && html`<${Icon} name=${icon} />`}${label}
    </button>
    ${shown &&
    html`<${Dialog} title=${title} wide=${props.wide} close=${() => setShown(false)}>
      <form ref=${form} onSubmit=${act}>
        ${about && html`<p>${about}</p>`} ${children}
        ${command && html`<${Command} words=${command} />`}
        <footer>
          ${error && html`<p class="problem" role="alert">${prose(error)}</p>`}
          <button type="button" class="button" onClick=${() => setShown(false)}>Cancel</button>
          <button type="submit" class=${`button ${kind || "primary"}`} disabled=${busy} autofocus=${!children}>${confirm}</button>
        </footer>
      </form>
    <//>`}`;
}

/**
 * The action that deletes something.
 * @param {object} props those of `Action`, and:
 * @param {string} props.name
 * @param {string} [props.what] the noun before the name
 * @param {string} props.path of the DELETE request
 * @param {Record<string, unknown>} [props.parameters] more of its query
 * @param {string} [props.back] the page that is opened then
 */
export function Delete({ name, what = "", path, parameters, back, ...action }) {
  const run = () => {
    const deleted = del(path, undefined, parameters);
    return back ? goAfter(deleted, back) : deleted;
  };
  return html`<${Action} label="Delete" kind="danger" title=${["Delete", what, `${name}?`].filter(Boolean).join(" ")} run=${run} done=${`${name} deleted`} ...${action} />`;
}
