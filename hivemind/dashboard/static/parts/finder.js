// Opens any page, app, node and so on by a part of its name: Ctrl+K.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { useRows } from "../core/live.js";
import { go, to } from "../core/router.js";
import { may } from "../core/session.js";
import { isBeside } from "./dialog.js";
import { Icon } from "./icon.js";

const SHOWN = 9;

/** What has a page of its own: the page, the operation that lists it, and the words for it. @type {[string, string, string][]} */
const NOUNS = [
  ["apps", "GET /apps", "Service"],
  ["stacks", "GET /stacks", "Stack"],
  ["jobs", "GET /jobs", "Job"],
  ["pipelines", "GET /cicd/pipelines", "Pipeline"],
  ["nodes", "GET /nodes", "Node"],
  ["volumes", "GET /volumes", "Volume"],
  ["secrets", "GET /security/secrets", "Secret"],
];

/** @typedef {{name: string, kind: string, icon: string, href: string}} Target */

/** The rows of all nouns that the user may list, and whether some are still on their way. @returns {{nouns: Target[], loading: boolean}} */
function useNouns() {
  // The same hooks in each rendering: the list of nouns never changes.
  const answers = NOUNS.map(([, list]) => useRows(may(list) ? list.split(" ")[1] : null, { fields: list === "GET /nodes" ? "id" : list === "GET /stacks" ? "name" : "name,namespace" }));
  const lists = answers.map(({ rows }) => rows);
  const nouns = useMemo(
    () =>
      NOUNS.flatMap(([page, , kind], at) =>
        (lists[at] ?? []).map((row) => {
          const [name, namespace] = [row.name ?? row.id, row.namespace ?? "default"];
          return { name, kind: namespace === "default" ? kind : `${kind} in ${namespace}`, icon: page, href: to(page, name, "", namespace) };
        }),
      ),
    lists,
  );
  return { nouns, loading: answers.some(({ rows, error }, at) => may(NOUNS[at][1]) && !rows && !error) };
}

/** Names that begin with the text come first, then those with a word that does. @param {string} name @param {string} text */
function rank(name, text) {
  const at = name.toLowerCase().indexOf(text);
  return at < 0 ? 3 : at === 0 ? 0 : /[^a-z0-9]/i.test(name[at - 1]) ? 1 : 2;
}

/** @param {{pages: Target[], close: () => void}} props */
export function Finder({ pages, close }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [text, setText] = useState("");
  const [chosen, setChosen] = useState("");
  const { nouns, loading } = useNouns();
  // Before the next key, which belongs to the dialog.
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const found = useMemo(() => {
    const wanted = text.trim().toLowerCase();
    if (!wanted) return pages.slice(0, SHOWN);
    return [...pages, ...nouns]
      .map((one) => ({ one, place: rank(one.name, wanted) }))
      .filter(({ place }) => place < 3)
      .sort((one, other) => one.place - other.place || one.one.name.length - other.one.name.length || one.one.kind.length - other.one.kind.length)
      .slice(0, SHOWN)
      .map(({ one }) => one);
  }, [text, nouns, pages]);
  // The first one, until the user chooses another, which stays chosen when further ones are found.
  const at = Math.max(0, found.findIndex((one) => one.href === chosen));
  const open = (/** @type {Target | undefined} */ one) => {
    if (!one) return;
    close();
    go(one.href);
  };
  const press = (/** @type {KeyboardEvent} */ event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) setChosen(found.at((at + step) % found.length)?.href ?? "");
    else if (event.key === "Enter") open(found[at]);
    else return;
    event.preventDefault();
  };
  return html`<dialog ref=${dialog} class="finder" aria-label="Go to" onClose=${close} onMouseDown=${(/** @type {MouseEvent} */ event) => isBeside(event) && close()}>
    <label class="search">
      <${Icon} name="search" />
      <input type="text" role="combobox" aria-expanded="true" aria-controls="found" aria-activedescendant=${found[at] ? `found-${at}` : null} aria-label="Go to" autocomplete="off" autofocus placeholder="Go to a service, a node, a page…"
        value=${text} onKeyDown=${press} onInput=${(/** @type {any} */ event) => [setText(event.target.value), setChosen("")]} />
    </label>
    <ul id="found" role="listbox" aria-label="Found">
      ${found.map(
        (one, number) => html`<li key=${one.href} id=${`found-${number}`} role="option" aria-selected=${number === at} onMouseMove=${() => setChosen(one.href)} onClick=${() => open(one)}>
          <${Icon} name=${one.icon} /><span class="grow">${one.name}</span><span class="faint">${one.kind}</span>
        </li>`,
      )}
    </ul>
    ${!found.length && html`<p class="nothing">${loading ? "Loading…" : "No results."}</p>`}
  </dialog>`;
}
