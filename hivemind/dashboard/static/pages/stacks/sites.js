// The projects at a glance: each stack, and each other app with a domain.

import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { Panel } from "../../parts/page.js";
import { Ago, Status, prose } from "../../parts/state.js";
import { Outside } from "../domains.js";
import { Protection } from "./protection.js";
import { Sync } from "./source.js";

const SHOWN = 12;
const ADDRESSES = 3;

/** By the status of a stack's last deploy. @type {Record<string, string>} */
const DEPLOY_WORDS = { queued: "deploying", applying: "deploying", finishing: "deploying", rolling_back: "rolling back", rolled_back: "deploy rolled back", failed: "deploy failed" };

/** What the stack's status does not say about its last deploy; "" if nothing. @param {any} stack */
export function describeDeploy(stack) {
  const word = stack.failed_updates.length ? "deploy failed" : (DEPLOY_WORDS[stack.last_deploy?.status] ?? "");
  return word === stack.status ? "" : word;
}

/** Services that were rolled back run, but the stack is not what was asked for. @param {{stack: any}} props */
export const StackStatus = ({ stack }) =>
  html`<span class="states"><${Status} of=${stack.status} />${describeDeploy(stack) && html`<${Status} of=${describeDeploy(stack)} tone=${describeDeploy(stack) === "deploy failed" ? "bad" : "busy"} />`}${stack.source && html`<${Sync} source=${stack.source} />`}</span>`;

/** @param {any} stack */
const isWell = (stack) => ["running", "scaled_down"].includes(stack.status) && !describeDeploy(stack);

/** Those that need attention come first. @param {{stacks: any[], apps: any[], alerts: any[]}} props */
export function Sites({ stacks, apps, alerts }) {
  const names = new Set(stacks.map((stack) => stack.name));
  const others = apps.filter((app) => app.domains.length > 0 && !names.has(app.namespace));
  if (!stacks.length && !others.length) return null;
  const isFailing = (/** @type {any} */ app) => alerts.some((alert) => alert.kind === "site-failing" && alert.subject === (app.namespace === "default" ? app.name : `${app.namespace}/${app.name}`));
  const rows = [
    ...stacks.map((stack) => ({ isWell: isWell(stack), show: () => html`<${StackSite} key=${stack.name} stack=${stack} />` })),
    ...others.map((app) => ({ isWell: app.status === "running" && !isFailing(app), show: () => html`<${AppSite} key=${`${app.namespace}/${app.name}`} app=${app} isFailing=${isFailing(app)} />` })),
  ].sort((one, other) => Number(one.isWell) - Number(other.isWell));
  return html`<${Panel} title="Projects" actions=${rows.length > SHOWN && html`<a class="more" href=${others.length ? "domains" : "stacks"}>All ${rows.length.toLocaleString()}</a>`}>
    <ul class="sites">${rows.slice(0, SHOWN).map((row) => row.show())}</ul>
  <//>`;
}

/** @param {{stack: any}} props */
const StackSite = ({ stack }) => html`<li>
  <h3><a href=${to("stacks", stack.name)}>${stack.name}</a><${StackStatus} stack=${stack} /></h3>
  ${stack.urls.slice(0, ADDRESSES).map((/** @type {string} */ url) => html`<p key=${url}>${url.includes("*") ? url : html`<${Outside} url=${url} />`}</p>`)}
  ${stack.message && html`<p>${prose(stack.message)}</p>`}
  <p class="states faint">${stack.deployed_at && html`<span>Deployed <${Ago} at=${stack.deployed_at} /></span>`}<${Protection} of=${stack.protection} /></p>
</li>`;

/** @param {{app: any, isFailing: boolean}} props */
const AppSite = ({ app, isFailing }) => html`<li>
  <h3><a href=${to("apps", app.name, "", app.namespace)}>${app.name}</a><${Status} of=${isFailing && app.status === "running" ? "degraded" : app.status} /></h3>
  ${app.domains.slice(0, ADDRESSES).map((/** @type {string} */ domain) => html`<p key=${domain}><a href=${to("domains", domain)}>${domain}</a></p>`)}
  <p class="faint">Changed <${Ago} at=${app.updated_at} /></p>
</li>`;
