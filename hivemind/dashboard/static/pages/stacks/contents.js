// What a stack consists of, and what else is in its namespace: addresses, services, volumes, backups, jobs and alerts.

import { withQuery } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Alerts } from "../../parts/alerts.js";
import { NAMESPACE } from "../../parts/columns.js";
import { Panel } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { OF_REQUESTS, Usage } from "../../parts/usage.js";
import { COLUMNS as APPS } from "../apps.js";
import { DomainState, Outside } from "../domains.js";
import { COLUMNS as JOBS } from "../jobs.js";
import { columnsOf } from "../volumes.js";
import { FOLLOW_LAGS } from "../volumes/copies.js";
import { Schedules } from "../volumes/schedules.js";
import { StackDurability } from "./durability.js";
import { BackupPanel } from "../backups/stack.js";
import { LastDeploy } from "./last-deploy.js";
import { Protection } from "./protection.js";
import { Source } from "./source.js";

/** @param {{stack: any}} props */
export function Contents({ stack }) {
  const namespace = stack.name;
  const locate = (/** @type {string} */ path) => (may(`GET ${path}`, namespace) ? withQuery(path, { namespace }) : null);
  const [volumes, jobs, alerts] = [useRows(locate("/volumes"), FOLLOW_LAGS), useRows(locate("/jobs")), useRows(locate("/alerts"))];
  // The last deploy has the failed rollouts.
  const open = alerts.rows?.filter((alert) => alert.status !== "resolved" && alert.kind !== "rollout-failed") ?? [];
  const table = (/** @type {string} */ label, /** @type {string} */ page, /** @type {any[]} */ columns, /** @type {any} */ { rows, error }) =>
    html`<${Table} plain label=${label} rows=${rows} error=${error} columns=${columns.filter((one) => one !== NAMESPACE)} id=${(/** @type {any} */ row) => row.name}
      href=${(/** @type {any} */ row) => to(page, row.name, "", namespace)} empty=${html`<p class="nothing">No ${label}.</p>`} />`;
  const domains = useRows(stack.urls.length ? withQuery("/domains", { namespace }) : null, { every: 10 }).rows ?? [];
  const address = (/** @type {any} */ domain) =>
    html`<li key=${domain.name}>${domain.name.startsWith("*") ? domain.url : html`<${Outside} url=${domain.url} />`}<${DomainState} domain=${domain} /><a class="more" href=${to("domains", domain.name)}>Manage</a></li>`;
  return html`
    ${stack.clone_of &&
    html`<p class="caution" role="note">This is a clone of <a href=${to("stacks", stack.clone_of)}>${stack.clone_of}</a>, without its domains and schedules.
      ${stack.blocks_outbound ? " Outbound traffic is blocked." : " It may reach the internet."}</p>`}
    ${domains.length > 0 && html`<${Panel} title="Addresses"><ul class="addresses">${domains.slice(0, 20).map(address)}</ul><//>`}
    ${stack.source && html`<${Source} stack=${stack} />`}
    <${LastDeploy} stack=${stack} />
    ${open.length > 0 && html`<${Panel} title="Alerts" kind="warns"><${Alerts} rows=${open} /><//>`}
    <${Panel} title="Services">${table("services", "apps", APPS, { rows: stack.services })}<//>
    ${stack.urls.length > 0 && may("GET /history", namespace) && html`<${Usage} parameters=${{ by: "app", namespace }} title="Visitors" only=${OF_REQUESTS} />`}
    ${locate("/volumes") && html`<${Panel} title="Volumes" actions=${html`<${Protection} of=${stack.protection} />`}>${table("volumes", "volumes", columnsOf(volumes.rows), { ...volumes, rows: volumes.rows?.filter((one) => !one.snapshot) })}<//>`}
    ${locate("/backups/stacks") && html`<${BackupPanel} stack=${namespace} />`}
    ${locate("/backup-schedules") && html`<${Schedules} namespace=${namespace} />`}
    <${StackDurability} stack=${stack} volumes=${volumes.rows ?? []} />
    ${locate("/jobs") && html`<${Panel} title="Jobs">${table("jobs", "jobs", JOBS, jobs)}<//>`}
  `;
}
