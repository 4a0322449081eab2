// The command line that does the same as the page.

import { html, useState } from "../core/html.js";
import { Icon } from "./icon.js";

/** A word as a shell reads it. @param {unknown} word */
export function quoted(word) {
  const text = String(word);
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** The words of a namespace, for commands about rows with one. @param {string | undefined} namespace */
export const inNamespace = (namespace) => (!namespace || namespace === "default" ? [] : ["--namespace", namespace]);

/** @param {string} text */
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // Browsers have no clipboard on pages without HTTPS, but copy what is selected.
  const area = Object.assign(document.createElement("textarea"), { value: text, className: "unseen" });
  (document.querySelector("dialog[open]") ?? document.body).append(area);
  area.select();
  document.execCommand("copy");
  area.remove();
}

/** What copies `text`, and whether it has just done so. @param {string} text @returns {[boolean, () => Promise<void>]} */
function useCopy(text) {
  const [copied, setCopied] = useState(false);
  const take = async () => {
    await copy(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return [copied, take];
}

/** @param {{text: string}} props */
export function CopyButton({ text }) {
  const [copied, take] = useCopy(text);
  return html`<button type="button" class="button primary" autofocus onClick=${take}><${Icon} name=${copied ? "check" : "copy"} />${copied ? "Copied" : "Copy"}</button>`;
}

/** @param {{words: unknown[]}} props the words after "hivemind" */
export function Command({ words }) {
  return html`<${CopyableLine} line=${["hivemind", ...words].map(quoted).join(" ")} what="command" />`;
}

/** @param {{line: string, what: string}} props `what`: the noun for the line */
export function CopyableLine({ line, what }) {
  const [copied, take] = useCopy(line);
  return html`<div class="command">
    <code tabindex="0">${line}</code>
    <button type="button" class="icon" onClick=${take} aria-label=${copied ? "Copied" : `Copy the ${what}`} title="Copy">
      <${Icon} name=${copied ? "check" : "copy"} />
    </button>
  </div>`;
}
