// A stack's Overview tab: its last deploy, its alerts, metrics, logs and data protection, and the picture of its parts.

import { withQuery } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Alerts, RelatedAlerts, mayBeResolved } from "../../parts/alerts.js";
import { Panel } from "../../parts/page.js";
import { Problem } from "../../parts/state.js";
import { useDeploy } from "./deploy-result.js";
import { LastDeploy, SETTLED } from "./last-deploy.js";
import { Metrics } from "./overview/metrics.js";
import { DataSafety } from "./overview/safety.js";
import { Topology } from "./topology.js";

const SHOWN_ALERTS = 2;

/** The path that lists a stack's rows; null if the user may not read them. @param {string} path @param {string} namespace */
export const locateRows = (path, namespace) => (may(`GET ${path}`, namespace) ? withQuery(path, { namespace }) : null);

/** The statuses that the deploy knows better than the services themselves, by name. @param {any} stack @param {any} deploy @returns {Map<string, string>} */
function refineStatuses({ services, cause }, deploy) {
  const refine = (/** @type {any} */ { name, status }) => {
    // A replica of a new version runs before it is ready.
    if (status === "running" && deploy?.status === "applying" && deploy.services.some((/** @type {any} */ one) => one.name === name && one.state === "waiting")) return "deploying";
    if (!cause || SETTLED.includes(status)) return status;
    if (status === "deploying" && cause.blocked.includes(name)) return "blocked";
    return status === "deploying" && deploy?.is_final && [cause.service, ...cause.also_failed].includes(name) ? "failed" : status;
  };
  return new Map(services.map((/** @type {any} */ one) => [one.name, refine(one)]));
}

/** Whether the panel of the last deploy already reports what an alert says. @param {any} stack @param {any} alert */
const isReported = (stack, alert) =>
  stack.cause?.alerts.includes(alert.id) ||
  alert.kind === "rollout-failed" ||
  (alert.kind === "app-failing" && stack.services.some((/** @type {any} */ one) => alert.subject === `${stack.name}/${one.name}` && !SETTLED.includes(one.status)));

/** @param {{stack: any}} props */
export function Contents({ stack }) {
  const { name } = stack;
  const alerts = useRows(locateRows("/alerts", name));
  const domains = useRows(locateRows("/domains", name), { every: 10 });
  const volumes = useRows(locateRows("/volumes", name), { every: 10 });
  // The namespace may also have jobs that the stack's files lack.
  const jobs = useRows(locateRows("/jobs", name));
  const { data: deploy, error } = useDeploy(name, stack.last_deploy?.number);
  const raised = alerts.rows?.filter((alert) => alert.status !== "resolved") ?? [];
  const pending = raised.filter((alert) => mayBeResolved(stack, deploy, alert));
  const open = raised.filter((alert) => !pending.includes(alert));
  const others = open.filter((alert) => !isReported(stack, alert));
  return html`<div class="overview">
    ${stack.clone_of &&
    html`<p class="caution" role="note">This is a clone of <a href=${to("stacks", stack.clone_of)}>${stack.clone_of}</a>, without its domains and schedules.
      ${stack.blocks_outbound ? " Outbound traffic is blocked." : " It may reach the internet."}</p>`}
    <${Problem} error=${error ?? alerts.error ?? domains.error ?? volumes.error ?? jobs.error} />
    <${LastDeploy} stack=${stack} deploy=${deploy}><${RelatedAlerts} rows=${open.filter((alert) => isReported(stack, alert))} /><${RelatedAlerts} isPending rows=${pending} /><//>
    ${others.length > 0 && html`<${Panel} title="Alerts" kind="warns"><${Alerts} rows=${others} first=${SHOWN_ALERTS} /><//>`}
    <${Metrics} stack=${stack} />
    ${stack.topology.length > 0 && html`<${DataSafety} stack=${stack} />`}
    <${Topology} stack=${{ ...stack, jobs: jobs.rows ?? stack.jobs }} domains=${domains.rows ?? []} volumes=${volumes.rows?.filter((one) => !one.snapshot) ?? []} states=${refineStatuses(stack, deploy)} />
  </div>`;
}
