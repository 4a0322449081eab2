// A stack's Overview tab: its addresses, last deploy, alerts, services and jobs.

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
import { useDeploy } from "./deploy-result.js";
import { LastDeploy } from "./last-deploy.js";
import { Source } from "./source.js";

/** The path that lists a stack's rows; null if the user may not read them. @param {string} path @param {string} namespace */
export const locateRows = (path, namespace) => (may(`GET ${path}`, namespace) ? withQuery(path, { namespace }) : null);

/** @param {{stack: string, label: string, page: string, columns: any[], rows: any[] | undefined, error?: Error | null}} props `page`: that of a row */
export const StackTable = ({ stack, label, page, columns, rows, error }) =>
  html`<${Table} plain label=${label} rows=${rows} error=${error} columns=${columns.filter((one) => one !== NAMESPACE)} id=${(/** @type {any} */ row) => row.name}
    href=${(/** @type {any} */ row) => to(page, row.name, "", stack)} empty=${html`<p class="nothing">No ${label}.</p>`} />`;

/** @param {{stack: any}} props */
export function Contents({ stack }) {
  const namespace = stack.name;
  const [jobs, alerts] = [useRows(locateRows("/jobs", namespace)), useRows(locateRows("/alerts", namespace))];
  // The last deploy has the failed rollouts.
  const open = alerts.rows?.filter((alert) => alert.status !== "resolved" && alert.kind !== "rollout-failed") ?? [];
  // A replica of a new version runs before it is ready.
  const { data: deploy } = useDeploy(namespace, stack.last_deploy?.status === "applying" ? stack.last_deploy.number : null);
  const isDeploying = (/** @type {any} */ { name, status }) => status === "running" && deploy?.services.some((/** @type {any} */ one) => one.name === name && one.state === "waiting");
  const services = stack.services.map((/** @type {any} */ one) => ({ ...one, urls: stack.urls, status: isDeploying(one) ? "deploying" : one.status }));
  const domains = useRows(stack.urls.length ? withQuery("/domains", { namespace }) : null, { every: 10 }).rows ?? [];
  const address = (/** @type {any} */ domain) =>
    html`<li key=${domain.name}>${domain.name.startsWith("*") ? domain.url : html`<${Outside} url=${domain.url} />`}<${DomainState} domain=${domain} /></li>`;
  return html`
    ${stack.clone_of &&
    html`<p class="caution" role="note">This is a clone of <a href=${to("stacks", stack.clone_of)}>${stack.clone_of}</a>, without its domains and schedules.
      ${stack.blocks_outbound ? " Outbound traffic is blocked." : " It may reach the internet."}</p>`}
    ${domains.length > 0 && html`<${Panel} title="Domains"><ul class="addresses">${domains.slice(0, 20).map(address)}</ul><//>`}
    ${stack.source && html`<${Source} stack=${stack} />`}
    <${LastDeploy} stack=${stack} />
    ${open.length > 0 && html`<${Panel} title="Alerts" kind="warns"><${Alerts} rows=${open} /><//>`}
    <${Panel} title="Services"><${StackTable} stack=${namespace} label="services" page="apps" columns=${APPS} rows=${services} /><//>
    ${stack.urls.length > 0 && may("GET /history", namespace) && html`<${Usage} parameters=${{ by: "app", namespace }} title="Visitors" only=${OF_REQUESTS} />`}
    ${Boolean(jobs.error || jobs.rows?.length) && html`<${Panel} title="Jobs"><${StackTable} stack=${namespace} label="jobs" page="jobs" columns=${JOBS} rows=${jobs.rows} error=${jobs.error} /><//>`}
  `;
}
