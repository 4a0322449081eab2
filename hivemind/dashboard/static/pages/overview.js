// The cluster at a glance: its stacks, its health, its capacity over time, and what changed lately.

import { CHANGES, described } from "../core/events.js";
import { bytes, number, percent, plural } from "../core/format.js";
import { html } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { greeting, may } from "../core/session.js";
import { useStore } from "../core/store.js";
import { Alerts } from "../parts/alerts.js";
import { WaitingOperations } from "../parts/operations.js";
import { Page, Panel } from "../parts/page.js";
import { Ago, Empty, Meter, Problem, Status, withoutCommands } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { Usage, useUsageColumns } from "../parts/usage.js";
import { AddMachine } from "./add-machine.js";
import { NAME } from "./apps.js";
import { NewStackLink } from "./stacks/new-link.js";
import { Sites } from "./stacks/sites.js";

const HEALTHY = ["running", "completed"];
const SHOWN = 12;
const BUSIEST = 8;

/** `path` if the user may read it. @param {string} operation @param {string} path */
const allowed = (operation, path) => (may(operation) ? path : null);

export function Overview() {
  const user = useStore(greeting);
  const seesNodes = may("GET /nodes");
  const nodes = useRows(allowed("GET /nodes", "/nodes"), { every: 5 }).rows;
  const { rows: apps, error } = useRows(allowed("GET /apps", "/apps"), { fields: "name,namespace,status,replicas,running_replicas,domains,updated_at" });
  const stacks = useRows(allowed("GET /stacks", "/stacks")).rows;
  const alerts = useRows(allowed("GET /alerts", "/alerts")).rows?.filter((alert) => alert.status !== "resolved");
  const events = useLive(allowed("GET /events", `/events?types=${CHANGES}&limit=${SHOWN}`)).data?.events;
  const health = useLive("/health", { every: 10 }).data;
  const started = apps?.filter((app) => app.status !== "scaled_down") ?? [];
  const unhealthy = started.filter((app) => !HEALTHY.includes(app.status));
  // The others are in the list of alerts.
  const unnamed = unhealthy.filter((app) => !alerts?.some((alert) => alert.subject === (app.namespace === "default" ? app.name : `${app.namespace}/${app.name}`)));
  const failing = stacks?.filter((stack) => stack.summary.tone === "bad").length ?? 0;
  const state =
    health?.status === "healthy" && failing > 0
      ? html`<${Status} of=${`${plural(failing, "stack")} ${failing > 1 ? "need" : "needs"} attention`} tone="busy" />`
      : health && html`<${Status} of=${health.status} tone=${health.status === "healthy" ? "good" : health.status === "degraded" ? "busy" : "bad"} />`;
  return html`<${Page} title="Overview" state=${state} command=${["status"]}>
    <${Problem} error=${error} />
    <${WaitingOperations} />
    ${apps?.length === 0 &&
    !stacks?.length &&
    html`<${Empty} title="Nothing is running yet.">
        <p>Deploy a git repository, a compose file, an image or a template.${nodes?.length === 1 && " With two more nodes, the cluster survives the loss of one."}</p>
        <${NewStackLink} /> ${nodes?.length === 1 && html`<${AddMachine} kind="" />`}
      <//><br />`}
    <${Sites} stacks=${stacks ?? []} apps=${stacks ? (apps ?? []) : []} alerts=${alerts ?? []} />
    ${alerts && alerts.length > 0 && html`<${Panel} title=${plural(alerts.length, "alert")} kind="warns"><${Alerts} rows=${alerts} /><//>`}
    <div class="tiles">
      ${nodes && html`<${NodeTiles} nodes=${nodes} />`}
      ${apps &&
      html`<a class="tile" href="apps"><span>Services</span><b>${(started.length - unhealthy.length).toLocaleString()}<small> of ${started.length.toLocaleString()} running</small></b>
          <${Meter} part=${started.length - unhealthy.length} whole=${started.length} label="Running services"
            text=${apps.length > started.length ? `${apps.length - started.length} stopped` : plural(sum(apps, "running_replicas"), "replica")} /></a>`}
    </div>
    ${may("GET /history") && html`<${Usage} parameters=${{ by: seesNodes ? "node" : "app" }} title=${seesNodes ? "Node usage" : "Service usage"} />`}
    <div class="columns">
      ${unnamed.length > 0 &&
      html`<${Panel} title="Services that need attention">
        <ul class="rows">
          ${unnamed.slice(0, SHOWN).map(
            (app) => html`<li key=${`${app.namespace}/${app.name}`}>
              <a href=${to("apps", app.name, "", app.namespace)}>${app.namespace === "default" ? app.name : `${app.namespace}/${app.name}`}</a><${Status} of=${app.status} /><span class="faint">${app.running_replicas}/${app.replicas}</span>
            </li>`,
          )}
        </ul>
        ${unnamed.length > SHOWN && html`<p class="faint">and ${unnamed.length - SHOWN} more</p>`}
      <//>`}
      <${Busiest} apps=${apps} />
      ${events &&
      html`<${Panel} title="Recent events" actions=${html`<a class="more" href="events">All events</a>`}>
        ${events.length
          ? html`<ul class="rows">${[...events].reverse().map((event) => html`<${Change} key=${event.id} event=${event} />`)}</ul>`
          : html`<p class="nothing">No events yet.</p>`}
      <//>`}
    </div>
    ${!seesNodes && !may("GET /apps") && html`<${Empty} title=${`${user?.username} has no permission to see services or nodes.`}><p>An administrator can grant a role.</p><//>`}
  <//>`;
}

/** What uses most of the nodes now. @param {{apps: any[] | undefined}} props */
function Busiest({ apps }) {
  const usage = useUsageColumns(apps);
  const used = (/** @type {any} */ app) => usage.map((column) => Number(column.value(app) ?? 0));
  const busy = (usage.length ? (apps ?? []) : []).filter((app) => used(app).some(Boolean)).sort((one, other) => used(other)[0] - used(one)[0] || used(other)[1] - used(one)[1]);
  if (!busy.length) return null;
  return html`<${Panel} title="Busiest services" actions=${html`<a class="more" href="apps">All services</a>`}>
    <${Table} plain label="busiest services" rows=${busy.slice(0, BUSIEST)} columns=${[NAME, ...usage.map((column) => ({ ...column, small: true }))]}
      id=${(/** @type {any} */ app) => `${app.namespace}/${app.name}`} href=${(/** @type {any} */ app) => to("apps", app.name, "", app.namespace)} />
  <//>`;
}

/** @param {any[]} rows @param {string} field */
const sum = (rows, field) => rows.reduce((total, row) => total + row[field], 0);

/** @param {{nodes: any[]}} props */
function NodeTiles({ nodes }) {
  const ready = nodes.filter((node) => node.status === "ready").length;
  const all = (/** @type {string} */ field) => sum(nodes.map((node) => node.resources), field);
  const load = (/** @type {string} */ name, /** @type {string} */ title, /** @type {(value: number) => string} */ text) => {
    const [whole, part] = [all(`${name}_total`), all(`${name}_total`) - all(`${name}_available`)];
    return html`<a class="tile" href="nodes"><span>${title}</span><b>${percent(part, whole)}</b><${Meter} part=${part} whole=${whole} load label=${title} text=${`of ${text(whole)}`} /></a>`;
  };
  return html`<a class="tile" href="nodes"><span>Nodes</span><b>${ready}<small> of ${nodes.length} ready</small></b>
      <${Meter} part=${ready} whole=${nodes.length} label="Ready nodes" text=${plural(sum(nodes, "containers"), "container")} /></a>
    ${load("cpu", "CPU", (value) => `${number(value)} cores`)} ${load("memory", "Memory", bytes)} ${load("disk", "Disk", bytes)}`;
}

/** @param {{event: any}} props */
function Change({ event }) {
  const { what, about: name, namespace, detail, href, tone } = described(event);
  const about = ["", "default"].includes(namespace) || name.includes("/") ? name : `${namespace}/${name}`;
  return html`<li>
    <${Status} of=${what} tone=${tone} />
    <span class="grow">${href ? html`<a href=${href}>${about}</a>` : about} <span class="faint">${withoutCommands(detail)}</span></span>
    <span class="faint"><${Ago} at=${event.data.timestamp} /></span>
  </li>`;
}
