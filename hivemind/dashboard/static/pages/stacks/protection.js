// What protects the data of a stack, and what stops if a machine dies.

import { kindName } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Panel } from "../../parts/page.js";
import { Ago, Loading, Problem, Status, prose, withoutCommands } from "../../parts/state.js";
import { AddMachine } from "../add-machine.js";

/** @type {Record<string, [string, string]>} */
const PROTECTIONS = {
  stateless: ["stateless", "quiet"],
  none: ["unprotected", "busy"],
  backups: ["backups only", "quiet"],
  copies: ["copies only", "quiet"],
  copies_and_backups: ["copies and backups", "good"],
};
/** @type {Record<string, string>} */
const TONES = { lost: "busy", waits: "busy", unknown: "quiet", moves: "good", survives: "good" };
const SHOWN = 50;

/** @param {{of: string}} props the `protection` of a stack */
export const Protection = ({ of }) => html`<${Status} of=${PROTECTIONS[of]?.[0] ?? "unknown"} tone=${PROTECTIONS[of]?.[1] ?? "quiet"} />`;

/** @param {any} fate */
const needsNode = (fate) => fate.remedy.includes("hivemind node add");

/**
 * A forecast, so nothing in it is red. The advice to add nodes is given once, and so is each other remedy.
 * @param {{title: string, path: string, namesNodes?: boolean}} props `path`: of the API's response; `namesNodes`: whether it covers several nodes
 */
export function Survival({ title, path, namesNodes = false }) {
  const { data, error } = useLive(path, { every: 30 });
  /** @type {any[]} */
  const all = data?.fates ?? [];
  const critical = all.filter((fate) => fate.kind === "cluster").map((fate) => fate.node_id);
  // Without a leader, all services and domains of a stack wait, which the advice says.
  const fates = all.filter((fate) => fate.kind !== "cluster" && !(namesNodes && critical.length && fate.kind !== "volume" && needsNode(fate)));
  const remedies = fates.map((fate) => (needsNode(fate) ? "" : withoutCommands(fate.remedy) || fate.remedy));
  const show = (/** @type {any} */ fate, /** @type {number} */ at) =>
    html`<${Fate} key=${[fate.node_id, fate.kind, fate.namespace, fate.name].join()} fate=${fate} namesNode=${namesNodes} remedy=${remedies.indexOf(remedies[at]) === at ? remedies[at] : ""} />`;
  return html`<${Panel} title=${title}>
    <${Problem} error=${error} />
    ${!data && !error && html`<${Loading} />`}
    ${data && !all.length && html`<p class="nothing">Nothing stops, because nothing runs there.</p>`}
    ${all.some(needsNode) &&
    html`<div class="advice">
      <p>${critical.length > 0 && `If ${critical.join(" or ")} fails, its services stop until it is back. `}For automatic failover, run at least three nodes.</p>
      <${AddMachine} kind="" />
    </div>`}
    ${fates.length > 0 && html`<ul class="alerts">${fates.slice(0, SHOWN).map(show)}</ul>`}
    ${fates.length > SHOWN && html`<p class="faint">and ${fates.length - SHOWN} more, none of them worse</p>`}
  <//>`;
}

/** @param {{fate: any, namesNode: boolean, remedy: string}} props */
function Fate({ fate, namesNode, remedy }) {
  const { kind, name, namespace, outcome } = fate;
  const subject = name ? `${kind === "app" ? "Service" : "Volume"} ${namesNode || namespace === "default" ? name : `${namespace}/${name}`}` : "The domains";
  const condition = kind === "domains" ? "" : `If ${fate.node_id} fails for good, `;
  return html`<li>
    <div>
      <p><${Status} of=${outcome === "lost" ? "at risk" : outcome} tone=${TONES[outcome]} /> <b>${subject}</b></p>
      <p>${condition}${prose(fate.message)}</p>
      ${fate.backed_up_at && html`<p class="faint">Last backup: <${Ago} at=${fate.backed_up_at} />. Last verified: ${fate.verified_at ? html`<${Ago} at=${fate.verified_at} />` : "never"}.</p>`}
      ${remedy && html`<p class="faint">Next: ${prose(remedy)}</p>`}
    </div>
    <div class="actions">${fate.remedy && !needsNode(fate) && name && html`<a class="button" href=${to(`${kind}s`, name, "", namespace)}>Open ${kindName(kind)}</a>`}</div>
  </li>`;
}
