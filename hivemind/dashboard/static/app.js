// Draws the frame around the pages, and the page that the URL names.

import { post } from "./core/api.js";
import { state } from "./core/connection.js";
import { html, render, useEffect, useErrorBoundary, useState } from "./core/html.js";
import { place, subjectOf } from "./core/router.js";
import { expired, greeting, may, setToken, token } from "./core/session.js";
import { useStore } from "./core/store.js";
import { AlertCount } from "./parts/alerts.js";
import { Dialog, Notes } from "./parts/dialog.js";
import { Enter } from "./parts/enter.js";
import { Finder } from "./parts/finder.js";
import { Icon } from "./parts/icon.js";
import { Login } from "./parts/login.js";
import { SecondFactor, SecondFactorButton } from "./parts/second-factor.js";
import { SignOn } from "./parts/single-sign-on.js";
import { Empty, Loading } from "./parts/state.js";
import { SECTIONS } from "./pages.js";
import { chosenTheme, nextTheme } from "./theme.js";

const KEYS = /mac/i.test(navigator.platform) ? "⌘ K" : "Ctrl K";

/** @param {import("./pages.js").Entry} entry */
const allowed = (entry) => !entry.needs || may(entry.needs);

/** @param {{here: string}} props */
function Navigation({ here }) {
  return html`<nav id="pages" aria-label="Pages">
    ${SECTIONS.map(({ title, isRare, entries }) => {
      const shown = entries.filter((entry) => allowed(entry) && entry.icon);
      const links = shown.map(
        ({ path, name, icon }) =>
          html`<a key=${path} href=${path || "./"} aria-current=${path === here ? "page" : null}><${Icon} name=${icon} />${name}${path === "alerts" && html` <${AlertCount} />`}</a>`,
      );
      if (!shown.length) return null;
      // The start page leaves all sections folded.
      return isRare
        ? html`<details key=${title} class="group" open=${(here && shown.some((entry) => entry.path === here)) || undefined}><summary>${title}</summary>${links}</details>`
        : html`<div key=${title} class="group">${links}</div>`;
    })}
  </nav>`;
}

/** The pages of the navigation for the finder. */
const pagesToFind = () =>
  SECTIONS.flatMap((section) => section.entries)
    .filter((entry) => allowed(entry))
    .map(({ path, name, icon, under }) => ({ name, kind: "Page", icon: icon || (under ?? ""), href: path || "./" }));

function Connection() {
  const now = useStore(state);
  const [late, setLate] = useState(false);
  useEffect(() => {
    setLate(false);
    const timer = setTimeout(() => setLate(true), 700);
    return () => clearTimeout(timer);
  }, [now]);
  const seen = useStore(greeting);
  const lost = now !== "open" && late;
  return html`<p class=${lost || seen?.stale ? "connection lost" : "connection"} role="status" title=${seen?.node}>
    ${lost ? "Connecting to another node…" : seen?.stale ? `${seen.node} has no leader: data may be stale` : seen ? `Connected to ${seen.node}` : ""}
  </p>`;
}

/** The page, or the error that keeps it from being shown. @param {{entry: import("./pages.js").Entry, path: string[]}} props */
function Guarded({ entry, path }) {
  const [error, again] = useErrorBoundary((/** @type {Error} */ problem) => console.error(problem));
  if (!error) return html`<${entry.page} path=${path} />`;
  return html`<${Empty} title="This page cannot be shown.">
    <p>${error.message}</p>
    <button type="button" class="button" onClick=${again}>Try again</button>
  <//>`;
}

/** Whether the user is logging out. The node then ends the connection, which must not ask for a new login. */
let isLeaving = false;

const logOut = async () => {
  isLeaving = true;
  const limit = new Promise((resolve) => setTimeout(resolve, 2000));
  await Promise.race([post("/auth/logout").catch(() => {}), limit]);
  setToken(null);
  isLeaving = false;
};

function Frame() {
  const here = useStore(place);
  const { path } = here;
  const user = useStore(greeting);
  const ended = useStore(expired) && !isLeaving;
  const [open, setOpen] = useState(false);
  const [finding, setFinding] = useState(false);
  const [theme, setTheme] = useState(chosenTheme());
  useEffect(() => setOpen(false), [path.join("/")]);
  const entry = SECTIONS.flatMap((section) => section.entries).find((one) => one.path === (path[0] ?? ""));
  useEffect(() => {
    document.title = [path[1], entry?.name, "Hivemind"].filter(Boolean).join(" · ");
  }, [path.join("/")]);
  useEffect(() => {
    const press = (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Escape") setOpen(false);
      if (event.key.toLowerCase() !== "k" || !(event.ctrlKey || event.metaKey) || document.querySelector("dialog[open]")) return;
      event.preventDefault();
      setFinding(true);
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, []);
  const skip = (/** @type {Event} */ event) => {
    event.preventDefault();
    document.getElementById("content")?.focus();
  };
  return html`<a class="skip" href="#content" onClick=${skip}>Skip to content</a>
    <div class=${open ? "frame open" : "frame"}>
      <header class="bar">
        <button type="button" class="icon menu" aria-label="Menu" aria-expanded=${open} aria-controls="side" onClick=${() => setOpen(!open)}>
          <${Icon} name=${open ? "close" : "menu"} />
        </button>
        <a class="brand" href="./"><img src="icon.svg" alt="" width="22" height="22" />Hivemind</a>
        <button type="button" class="icon find" aria-label="Go to…" onClick=${() => setFinding(true)}><${Icon} name="search" /></button>
        <a class="alarm" href="alerts"><${Icon} name="alerts" /><span class="unseen">Alerts</span> <${AlertCount} key=${user?.user_id} /></a>
      </header>
      <div class="side" id="side">
        <a class="brand" href="./"><img src="icon.svg" alt="" width="22" height="22" />Hivemind</a>
        <button type="button" class="find" onClick=${() => setFinding(true)}><${Icon} name="search" /><span>Go to…</span><kbd>${KEYS}</kbd></button>
        <${Navigation} key=${user?.user_id} here=${entry?.under ?? path[0] ?? ""} />
        <footer>
          <${Connection} />
          <div class="user">
            <span title=${user?.role ?? ""}>${user?.username ?? ""}</span>
            <button type="button" class="icon" title=${`Theme: ${theme}`} aria-label=${`Theme: ${theme}`} onClick=${() => setTheme(nextTheme())}>
              <${Icon} name="theme" />
            </button>
            <${SecondFactorButton} />
            <button type="button" class="icon" title="Log out" aria-label="Log out" onClick=${logOut}><${Icon} name="logout" /></button>
          </div>
          <p class="links"><a href="docs/">Manual</a><a href="api/docs">API</a></p>
        </footer>
      </div>
      <main id="content" tabindex="-1">
        ${!user
          ? html`<${Loading} />`
          : !entry
            ? html`<${Empty} title="Page not found."><p><a href="./">Go to the overview</a></p><//>`
            : !allowed(entry)
              ? html`<${Empty} title=${`You do not have access to ${entry.name.toLowerCase()}.`}><p>Your role lacks the permission for ${entry.needs}.</p><//>`
              : html`<${Guarded} key=${`${user.user_id} ${subjectOf(here)}`} entry=${entry} path=${path.slice(1)} />`}
      </main>
    </div>
    ${finding && user && html`<${Finder} pages=${pagesToFind()} close=${() => setFinding(false)} />`}
    <${SecondFactor} key=${user?.user_id} logOut=${logOut} />
    ${ended && html`<${Dialog} title="Log in again" leave="Log out" close=${() => setToken(null)}><${Login} again /><//>`}
    <${Notes} />`;
}

function App() {
  const isEntering = useStore(place).path[0] === "enter";
  if (useStore(token) === null) return html`<main class="alone"><${Login} /></main>`;
  return isEntering ? html`<main class="alone"><${Enter} /></main>` : html`<${Frame} />`;
}

/** A provider's login begins and ends with the load of a page. */
const [first, provider = ""] = place.value.path;

render(first === "sso" ? html`<main class="alone"><${SignOn} provider=${provider} /></main>` : html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("app")));
