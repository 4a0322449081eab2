// The stacks at a glance, and each other service with a domain.

import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { sentence } from "../../parts/advice.js";
import { Panel } from "../../parts/page.js";
import { Ago, Status } from "../../parts/state.js";
import { Outside } from "../domains.js";
import { NewStackLink } from "./new-link.js";
import { Protection } from "./protection.js";

const SHOWN = 12;
const ADDRESSES = 3;

/** The stack's one status, which the server computes. @param {{stack: any}} props */
export const StackStatus = ({ stack: { summary } }) => html`<${Status} of=${summary.status} tone=${summary.tone === "warning" ? "busy" : summary.tone} />`;

/** The sentence that explains the status. Older nodes have no headline. @param {{stack: any}} props */
export const StackSentence = ({ stack: { summary } }) => summary.headline || sentence(summary.message);

/** @param {any} stack */
export const isWell = (stack) => ["good", "quiet"].includes(stack.summary.tone);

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
  return html`<${Panel} title="Stacks" actions=${html`${rows.length > SHOWN && html`<a class="more" href=${others.length ? "domains" : "stacks"}>All ${rows.length.toLocaleString()}</a>`}<${NewStackLink} />`}>
    <ul class="sites">${rows.slice(0, SHOWN).map((row) => row.show())}</ul>
  <//>`;
}

/** @param {{stack: any}} props */
const StackSite = ({ stack }) => html`<li>
  <h3><a href=${to("stacks", stack.name)}>${stack.name}</a><${StackStatus} stack=${stack} /></h3>
  ${stack.urls.slice(0, ADDRESSES).map((/** @type {string} */ url) => html`<p key=${url}>${url.includes("*") ? url : html`<${Outside} url=${url} />`}</p>`)}
  ${!isWell(stack) && html`<p><${StackSentence} stack=${stack} /></p>`}
  <p class="states faint">${stack.deployed_at && html`<span>Deployed <${Ago} at=${stack.deployed_at} /></span>`}<${Protection} of=${stack.protection} /></p>
</li>`;

/** @param {{app: any, isFailing: boolean}} props */
const AppSite = ({ app, isFailing }) => html`<li>
  <h3><a href=${to("apps", app.name, "", app.namespace)}>${app.name}</a><${Status} of=${isFailing && app.status === "running" ? "degraded" : app.status} /></h3>
  ${app.domains.slice(0, ADDRESSES).map((/** @type {string} */ domain) => html`<p key=${domain}><a href=${to("domains", domain)}>${domain}</a></p>`)}
  <p class="faint">Changed <${Ago} at=${app.updated_at} /></p>
</li>`;
