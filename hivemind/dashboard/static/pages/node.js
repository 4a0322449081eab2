// One node: its load, its containers, and how to take it out of the cluster.

import { del, part, post } from "../core/api.js";
import { bytes, number, percent } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { goAfter, to } from "../core/router.js";
import { may } from "../core/session.js";
import { replicaName } from "../parts/apps.js";
import { NAMESPACE, since, status } from "../parts/columns.js";
import { Action } from "../parts/dialog.js";
import { Check } from "../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../parts/page.js";
import { Reboot, RebootProgress } from "../parts/reboot.js";
import { Ago, Empty, Meter, Problem, Status } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { Usage } from "../parts/usage.js";
import { Survival } from "./stacks/protection.js";

const FIELDS = "id,app,namespace,status,message,health,started_at,restart_count";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Container", value: (one) => replicaName(one.id) },
  status("Status", "status", "message"),
  { title: "Service", value: (one) => one.app },
  NAMESPACE,
  { title: "Restarts", value: (one) => one.restart_count, number: true },
  since("Started", "started_at"),
];

/** What the node is doing, in one word. @param {any} node */
export const stateOf = (node) => (node.draining ? "draining" : node.maintenance ? "maintenance" : node.status);

/** @param {{id: string}} props */
export function Node({ id }) {
  const { data: node, error } = useLive(`/nodes/${part(id)}`, { every: 5 });
  const containers = useRows(may("GET /containers") ? `/containers?node=${part(id)}` : null, { fields: FIELDS });
  const up = /** @type {[string, string][]} */ ([["Nodes", "nodes"]]);
  if (!node) return html`<${Waiting} title=${id} up=${up} error=${error} />`;
  const { resources: has, network } = node;
  const used = (/** @type {string} */ name, /** @type {(value: number) => string} */ text) => {
    const [whole, part] = [has[`${name}_total`], has[`${name}_total`] - has[`${name}_available`]];
    return html`<${Meter} part=${part} whole=${whole} load label=${name} text=${`${percent(part, whole)} of ${text(whole)}`} />`;
  };
  const labels = Object.entries(node.labels).map(([name, value]) => `${name}=${value}`);
  return html`<${Page} title=${id} up=${up} state=${html`<${Status} of=${stateOf(node)} />`} actions=${html`<${Actions} node=${node} />`}
    about=${node.message || null} command=${["node", "info", id]}>
    <${Problem} error=${error} />
    <${RebootProgress} id=${id} />
    ${node.drain && html`<${Drain} drain=${node.drain} />`}
    ${node.conditions.length > 0 &&
    html`<${Panel} title="Problems">
      <ul class="rows">${node.conditions.map((/** @type {any} */ one) => html`<li key=${one.type}><${Status} of=${one.type} tone="bad" /><span class="grow">${one.message}</span><${Ago} at=${one.since} /></li>`)}</ul>
    <//>`}
    <${Panel} title="Host">
      <${Facts} rows=${[
        ["CPU", used("cpu", (value) => `${number(value)} cores`)],
        ["Memory", used("memory", bytes)],
        ["Disk", used("disk", bytes)],
        ["Role", node.leader ? "leader" : node.role],
        ["Address", node.address],
        ["Engine", `${node.engine}, ${node.architecture}`],
        ["Version", node.version],
        ["Joined", html`<${Ago} at=${node.joined_at} />`],
        ["Overlay network", `${network.overlay_status}${network.overlay_message && `: ${network.overlay_message}`}`],
        ["Labels", labels.join(", ")],
        ["Taints", node.taints.map((/** @type {any} */ taint) => `${taint.key}=${taint.value}:${taint.effect}`).join(", ")],
      ]} />
    <//>
    <${Survival} title="What stops if this node fails" path=${`/nodes/${part(id)}/survival`} />
    ${may("GET /history") && html`<${Usage} parameters=${{ by: "node", node: id }} title="Usage" />`}
    ${may("GET /containers") &&
    html`<${Panel} title="Containers">
      <${Table} plain label="containers" rows=${containers.rows} error=${containers.error} columns=${COLUMNS} id=${(/** @type {any} */ one) => one.id}
        href=${(/** @type {any} */ one) => to("apps", one.app, "", one.namespace)} empty=${html`<${Empty} title="No containers." />`} />
    <//>`}
  <//>`;
}

/** The page of an app or a volume. @param {string} section @param {string} key its name, with or without its namespace */
const linkTo = (section, key) => to(section, key.slice(key.indexOf("/") + 1), "", key.includes("/") ? key.split("/")[0] : "default");

/** @param {{drain: any}} props */
const Drain = ({ drain }) =>
  html`<${Panel} title="Drain" kind="rollout">
    <progress max=${Math.max(1, drain.total)} value=${drain.done} aria-label="Drained containers"></progress>
    <p>${drain.remaining.length ? `${drain.done} of ${drain.total} containers drained.` : "The node is drained. You can switch the node off."}</p>
    <ul class="rows">
      ${drain.remaining.map(
        (/** @type {any} */ one) => html`<li key=${one.id}>${one.app || one.volume ? html`<a href=${one.app ? linkTo("apps", one.app) : linkTo("volumes", one.volume)}>${one.id}</a>` : one.id}
          <${Status} of=${one.blocked ? "blocked" : "moving"} tone=${one.blocked ? "bad" : "busy"} /><span class="grow faint">${one.message}</span></li>`,
      )}
      ${drain.copies.map((/** @type {string} */ message) => html`<li key=${message}><span class="grow faint">${message}</span></li>`)}
    </ul>
  <//>`;

/** @param {{node: any}} props */
function Actions({ node }) {
  const { id } = node;
  const set = (/** @type {object} */ body) => () => post(`/nodes/${part(id)}/maintenance`, body);
  const needs = "POST /nodes/{node_id}/maintenance";
  const [lockOut, setLockOut] = useState(false);
  const out = node.maintenance || node.draining;
  return html`
    ${out && html`<${Action} needs=${needs} label="Activate" kind="primary" run=${set({ enable: false })} done=${`${id} activated`} />`}
    ${!out &&
    html`<${Action} needs=${needs} label="Maintenance" title=${`Maintenance of ${id}`} about="No new containers are placed on it. Its current containers keep running."
      command=${["node", "maintenance", id]} run=${set({ enable: true })} />`}
    ${!node.draining &&
    html`<${Action} needs=${needs} label="Drain" title=${`Drain ${id}`} command=${["node", "drain", id]} run=${set({ enable: true, drain: true })}
      about="Containers move to other nodes; if possible, replacements start before the old ones stop. Replicated volumes move with their services. Services with another volume on this node stay until you stop them or move the volume." />`}
    <${Reboot} id=${id} />
    <${Action} needs="DELETE /nodes/{node_id}" label="Remove" kind="danger" title=${`Remove ${id} from the cluster?`} command=${["node", "rm", id, ...(lockOut ? ["--force", "--rotate-keys"] : [])]}
      about="Drain it first, so that nothing is interrupted. Its host keeps the join token, the cluster's keys and all secrets."
      opened=${() => setLockOut(false)} run=${() => goAfter(lockOut ? post(`/nodes/${part(id)}/lock-out`, { force: true }) : del(`/nodes/${part(id)}`), "nodes")}>
      <${Check} label="Lock the node out" value=${lockOut} set=${setLockOut}
        hint="For a stolen or compromised node. Its containers are replaced, and the join token and keys are rotated. Everyone must log in again. Change the values of your secrets afterwards." />
    <//>
  `;
}
