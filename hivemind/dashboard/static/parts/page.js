// The frame of a page: where it is, its title, actions, tabs, and the matching command.

import { createContext, html, useContext } from "../core/html.js";
import { may } from "../core/session.js";
import { Command } from "./command.js";
import { Loading, Problem } from "./state.js";

/** Whether a page is shown inside another one, whose header says where it is. */
export const Nested = createContext(false);

/**
 * @param {object} props
 * @param {any} props.title
 * @param {[string, string][]} [props.up] the pages above it: their names and links
 * @param {any} [props.state] beside the title
 * @param {any} [props.about] a line below the title
 * @param {any} [props.actions]
 * @param {{name: string, href: string, here: boolean}[]} [props.tabs]
 * @param {unknown[]} [props.command] the words of the matching command
 * @param {any} [props.children]
 */
export function Page({ title, up = [], state, about, actions, tabs, command, children }) {
  const isNested = useContext(Nested);
  return html`<header class=${isNested ? "page nested" : "page"}>
      ${!isNested &&
      up.length > 0 &&
      html`<nav class="up" aria-label="Above">${up.map(([name, href]) => html`<a key=${href} href=${href}>${name}</a>`)}</nav>`}
      <div class="line">
        ${isNested ? html`<h2>${title}</h2>` : html`<h1 tabindex="-1">${title}</h1>`}
        ${state}
        <div class="actions">${actions}</div>
      </div>
      ${about && html`<p class="about">${about}</p>`}
      ${tabs &&
      html`<nav class="tabs" aria-label=${isNested ? "Parts of this service" : "Parts of this page"}>
        ${tabs.map(({ name, href, here }) => html`<a key=${name} href=${href} aria-current=${here ? "page" : null}>${name}</a>`)}
      </nav>`}
    </header>
    ${children} ${command && html`<${Command} words=${command} />`}`;
}

/**
 * @typedef {object} Tab
 * @property {string} path the part of the URL after that of the page; "" for the first one
 * @property {string} name
 * @property {string} needs the operation without which it has nothing to show
 * @property {any} show
 * @property {any} [add] the actions beside the title
 * @property {unknown[]} [command]
 */

/** A page with a table in each tab. Users see the tabs that they may read. @param {{title: string, page: string, tabs: Tab[], open?: string, up?: [string, string][]}} props `open`: the path of the tab */
export function TabbedPage({ title, page, tabs, open = "", up }) {
  const allowed = tabs.filter((one) => may(one.needs));
  const tab = allowed.find((one) => one.path === open) ?? allowed[0];
  const links = allowed.map((one) => ({ name: one.name, href: `${page}${one.path && `/${one.path}`}`, here: one === tab }));
  return html`<${Page} title=${title} up=${up} tabs=${links} command=${tab.command} actions=${tab.add && html`<${tab.add} />`}><${tab.show} /><//>`;
}

/** A page whose data is on its way, or cannot be read. @param {{title: string, up: [string, string][], error: Error | null}} props */
export const Waiting = ({ title, up, error }) => html`<${Page} title=${title} up=${up}>${error ? html`<${Problem} error=${error} />` : html`<${Loading} />`}<//>`;

/** A part of a page with a heading. @param {{title: any, actions?: any, children?: any, kind?: string}} props */
export const Panel = ({ title, actions, children, kind = "" }) =>
  html`<section class=${`panel ${kind}`}>
    <header><h2>${title}</h2>${actions && html`<div class="actions">${actions}</div>`}</header>
    ${children}
  </section>`;

/** Names and values. @param {{rows: [string, any][]}} props rows whose value is null are left out */
export const Facts = ({ rows }) =>
  html`<dl class="facts">
    ${rows
      .filter(([, value]) => value !== null && value !== undefined && value !== "" && value !== false)
      .map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>`;
