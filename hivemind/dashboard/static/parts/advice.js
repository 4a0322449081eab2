// Shows a message of the cluster with buttons in place of the commands that it recommends.

import { inStackTerms } from "../core/format.js";
import { html } from "../core/html.js";
import { to } from "../core/router.js";
import { prose, withoutCommands } from "./state.js";

/** By the start of a command: the label of its button, and the stack's tab. The page's header has those without a label. @type {[RegExp, string?, string?][]} */
const BUTTONS = [
  [/^(pipeline trigger|stack (start|info|rollback)|rollback)\b/],
  [/^database add\b/, "Add a database", "data"],
  [/^env\b/, "Edit variables", "variables"],
  [/^domain\b/, "Edit domains", "domains"],
  [/^(database|volume|backup)\b/, "Open Data", "data"],
  [/^(stack )?logs\b/, "View logs", "logs"],
  [/^(set|unset|stack rm)\b/, "Open Settings", "settings"],
];

/** A message as a sentence, without the commands at its end. @param {string} text */
export function sentence(text) {
  const said = inStackTerms(withoutCommands(text) || text);
  // Names of services keep their case.
  return prose(said.replace(/^(a|all|build|commit|deploy|it|its|no|nothing|restore|rollback|some|the) /, (word) => word[0].toUpperCase() + word.slice(1)));
}

/** The buttons for the commands in a message. A command without a button stays available in a folded section. @param {{stack: string, text: string}} props */
export function CommandButtons({ stack, text }) {
  const found = [...text.matchAll(/`hivemind ([^`]+)`/g)].map(([, command]) => BUTTONS.find(([pattern]) => pattern.test(command)));
  const buttons = [...new Set(found)].flatMap((one) => (one?.[1] ? html`<a key=${one[1]} class="button" href=${to("stacks", stack, one[2])}>${one[1]}</a>` : []));
  const shown = withoutCommands(text);
  return html`${buttons}${shown && found.includes(undefined) && html`<details class="more-fields"><summary>On the command line</summary><p>${prose(text.slice(shown.length + 2))}</p></details>`}`;
}

/** A warning about a stack. @param {{stack: string, text: string}} props */
export const Advice = ({ stack, text }) => html`<div class="caution advice" role="note"><p>${sentence(text)}</p><${CommandButtons} stack=${stack} text=${text} /></div>`;
