// The stack that an app or a job belongs to.

import { html } from "../core/html.js";
import { to } from "../core/router.js";

/** The name of the stack; "" if there is none. A label counts only in the namespace that it names. @param {any} spec of an app or a job */
export const findStack = (spec) => (spec?.labels?.["hivemind.stack"] === (spec?.namespace ?? "default") ? spec.labels["hivemind.stack"] : "");

/**
 * Warns before a change of what a stack's files define; nothing for other apps and jobs.
 * @param {{of: any, effect: string}} props `of`: as for `findStack`. `effect`: what the next deploy does
 */
export function StackNote({ of, effect }) {
  const stack = findStack(of);
  if (!stack) return null;
  return html`<p class="caution" role="note">
    ${of.name} is part of the stack <b>${stack}</b>. The stack's next deploy ${effect}. To make a lasting change, edit <a href=${to("stacks", stack, "settings")}>its files or settings</a>.
  </p>`;
}

/** Says that a form's change is a setting; nothing for apps and jobs outside of stacks. @param {{of: any}} props as for `findStack` */
export const SavedNote = ({ of }) => findStack(of) && html`<p class="faint">Saved in the settings of stack ${findStack(of)}, so every deploy keeps it.</p>`;

/** Warns that a saved image replaces the source's. @param {{before: any, after: any}} props the specs */
export const PinnedImage = ({ before, after }) =>
  findStack(before) &&
  before.image !== after.image &&
  html`<p class="caution" role="note">With a saved image, deploys no longer update the code of ${before.name}, until you remove that setting.</p>`;
