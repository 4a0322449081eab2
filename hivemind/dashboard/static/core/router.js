// The page that the URL names. Links are ordinary ones, relative to the dashboard's root: <a href="apps/web/logs">.

import { Store, useStore } from "./store.js";

const base = document.querySelector("base");
const root = new URL(document.baseURI);
// A relative base would move with the URL.
if (base) base.href = root.href;

/**
 * @typedef {object} Place
 * @property {string[]} path the decoded parts: ["apps", "web", "logs"]
 * @property {URLSearchParams} query
 */

/** @returns {Place} */
function read() {
  const parts = location.pathname.slice(root.pathname.length).split("/").filter(Boolean);
  return { path: parts.map(decodeURIComponent), query: new URLSearchParams(location.search) };
}

export const place = new Store(read());

/** What the page is about, without its tab. @param {Place} place */
export const subjectOf = ({ path, query }) => [...path.slice(0, 2), query.get("namespace"), query.get("app")].join("/");

/** The stack whose page is open, if any. @param {Place} place */
const findOpenStack = ({ path }) => (path[0] === "stacks" ? path[1] : undefined);

/** The pages that also exist within a stack, with their paths there. @type {Record<string, string>} */
const IN_STACKS = { apps: "services", jobs: "jobs" };

/** The namespace of the row that the page is about: that of the open stack, or the one in the query (`to`). */
export function useNamespace() {
  const here = useStore(place);
  return findOpenStack(here) ?? here.query.get("namespace") ?? "default";
}

/** Opens a page. @param {string} href relative to the root @param {{replace?: boolean}} [options] */
export function go(href, { replace = false } = {}) {
  const url = new URL(href, root);
  if (url.href === location.href) return;
  const stays = url.pathname === location.pathname;
  history[replace ? "replaceState" : "pushState"](null, "", url);
  place.set(read());
  if (!stays) scrollTo(0, 0);
}

/**
 * Opens a page once `work` has succeeded, unless the user has gone to another one meanwhile.
 * @template T
 * @param {Promise<T>} work
 * @param {string | ((result: T) => string)} href
 */
export async function goAfter(work, href) {
  const subject = subjectOf(place.value);
  const result = await work;
  if (subjectOf(place.value) === subject) go(typeof href === "string" ? href : href(result));
}

/** Changes parameters of the present URL; "" removes one. @param {Record<string, string>} changes */
export function setQuery(changes) {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  go(url.href, { replace: true });
}

/** The URL of a page about a row: `to("apps", app.name, "logs", app.namespace)`. `tab` may have several parts: "runs/7".
 * On a stack's page, links to its services and jobs stay inside the stack.
 * @param {string} page @param {string} name @param {string} [tab] @param {string} [namespace] */
export function to(page, name, tab = "", namespace = "default") {
  const isInside = page in IN_STACKS && findOpenStack(place.value) === namespace;
  const path = [...(isInside ? ["stacks", namespace, IN_STACKS[page]] : [page]), name, ...tab.split("/")].filter(Boolean).map(encodeURIComponent).join("/");
  return isInside || namespace === "default" ? path : `${path}?namespace=${encodeURIComponent(namespace)}`;
}

/** The URL of the form that edits a service, which stays inside the open stack. @param {string} name @param {string} namespace */
export const toEditor = (name, namespace) =>
  findOpenStack(place.value) === namespace ? to("stacks", namespace, `settings/edit/${name}`) : `deploy?${new URLSearchParams({ app: name, namespace })}`;

/** Whether the server answers `path` with something else than the dashboard. @param {string} path */
const elsewhere = (path) => /^(api|docs|v2)(\/|$)/.test(path.slice(root.pathname.length));

addEventListener("popstate", () => place.set(read()));
addEventListener("click", (event) => {
  if (event.defaultPrevented || event.button || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
  const link = /** @type {Element} */ (event.target).closest?.("a[href]");
  if (!(link instanceof HTMLAnchorElement) || link.target || link.hasAttribute("download")) return;
  const url = new URL(link.href);
  if (url.origin !== root.origin || !url.pathname.startsWith(root.pathname) || elsewhere(url.pathname)) return;
  event.preventDefault();
  go(url.href);
});
