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
  stateless: ["no data", "quiet"],
  none: ["unprotected", "busy"],
  backups: ["backups only", "quiet"],
  copies: ["copies only", "quiet"],
  copies_and_backups: ["copies and backups", "good"],
};
/** @type {Record<string, string>} */
const TONES = { lost: "bad", waits: "busy", unknown: "quiet", moves: "good", survives: "good" };
const SHOWN = 50;

/** @param {{of: string}} props the `protection` of a stack */
export const Protection = ({ of }) => html`<${Status} of=${PROTECTIONS[of]?.[0] ?? "unknown"} tone=${PROTECTIONS[of]?.[1] ?? "quiet"} />`;

/** @param {{title: string, path: string, namesNodes?: boolean}} props `path`: of the API's answer */
export function Survival({ title, path, namesNodes = false }) {
  const { data, error } = useLive(path, { every: 30 });
  const fates = data?.fates ?? [];
  return html`<${Panel} title=${title}>
    <${Problem} error=${error} />
    ${!data
      ? !error && html`<${Loading} />`
      : fates.length
        ? html`<ul class="alerts">${fates.slice(0, SHOWN).map((/** @type {any} */ fate) => html`<${Fate} key=${[fate.node_id, fate.kind, fate.namespace, fate.name].join()} fate=${fate} namesNode=${namesNodes} />`)}</ul>`
        : html`<p class="nothing">Nothing stops, because nothing runs there.</p>`}
    ${fates.length > SHOWN && html`<p class="faint">and ${fates.length - SHOWN} more, none of them worse</p>`}
  <//>`;
}

/** @param {{fate: any, namesNode: boolean}} props */
function Fate({ fate, namesNode }) {
  const { kind, name, namespace, remedy } = fate;
  const subject = name ? `${kind === "app" ? "Service" : "Volume"} ${namesNode || namespace === "default" ? name : `${namespace}/${name}`}` : kind === "cluster" ? "The cluster" : "The domains";
  const needsNode = remedy.includes("hivemind node add");
  return html`<li>
    <div>
      <p><${Status} of=${fate.outcome} tone=${TONES[fate.outcome]} /> <b>${subject}</b>${namesNode && kind !== "domains" && html` <span class="faint">if ${fate.node_id} dies</span>`}</p>
      <p>${prose(fate.message)}</p>
      ${kind === "volume" && html`<p class="faint">Last backup: ${fate.backed_up_at ? html`<${Ago} at=${fate.backed_up_at} />` : "none"}. Last verified: ${fate.verified_at ? html`<${Ago} at=${fate.verified_at} />` : "never"}.</p>`}
      ${remedy && html`<p class="faint">Next: ${prose(withoutCommands(remedy) || remedy)}</p>`}
    </div>
    <div class="actions">
      ${needsNode ? kind === "cluster" && html`<${AddMachine} kind="" />` : remedy && name && html`<a class="button" href=${to(`${kind}s`, name, "", namespace)}>Open ${kindName(kind)}</a>`}
    </div>
  </li>`;
}
