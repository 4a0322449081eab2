// The replicas of an app, a rollout as it goes, and what the app uses.

import { part } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { replicaName } from "../../parts/apps.js";
import { NODE, since, status } from "../../parts/columns.js";
import { Panel } from "../../parts/page.js";
import { Empty, Meter, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { Usage } from "../../parts/usage.js";
import { Addresses } from "./addresses.js";
import { findFailingReplica, useLastLines } from "./last-lines.js";
import { NextStep } from "./next-step.js";
import { Rollout } from "./rollout.js";

/** @param {{app: any}} props */
export function AppOverview({ app }) {
  const { name, namespace } = app;
  const query = `app_name=${part(name)}&namespace=${part(namespace)}&limit=1&fields=id,status`;
  const last = useLive(may("GET /deployments", namespace) ? `/deployments?${query}` : null).data?.deployments[0];
  // A rollout that went wrong stays until the next one.
  const shown = app.deployment_id ?? (["failed", "rolled_back"].includes(last?.status) ? last.id : null);
  // During a rollout.
  const mixed = new Set(app.containers.map((/** @type {any} */ one) => one.revision)).size > 1;
  /** @type {import("../../parts/table.js").Column[]} */
  const columns = [
    { title: "Replica", value: (one) => replicaName(one.id), show: (one) => html`${replicaName(one.id)}${mixed && html` <span class="faint">${one.revision === null ? "new" : `revision ${one.revision}`}</span>`}`, width: "16%" },
    { ...status("Status", "status", "message"), width: "26%" },
    { title: "Health", value: (one) => (one.unchecked ? "none" : one.health), show: (one) => (one.status === "running" ? html`<${Status} of=${one.unchecked ? "no check" : one.health} tone=${one.unchecked ? "quiet" : undefined} />` : "–"), width: "13%" },
    NODE,
    { title: "Restarts", value: (one) => one.restart_count, number: true },
    since("Started", "started_at"),
    {
      title: "",
      small: true,
      value: () => "",
      show: (one) => html`<span class="links">
        ${may("GET /containers/{container_id}/logs", namespace) && html`<a href=${withReplica(to("apps", name, "logs", namespace), one.id)}>Logs</a>`}
        ${may("WS /containers/{container_id}/exec", namespace) &&
        one.status === "running" &&
        html`<a href=${withReplica(to("apps", name, "terminal", namespace), one.id)}>Terminal</a>`}
      </span>`,
    },
  ];
  const failing = findFailingReplica(app);
  const output = useLastLines(failing, namespace);
  // A replica that cannot start has no logs, but a reason.
  const hindered = failing ?? (app.status === "failed" ? app.containers.find((/** @type {any} */ one) => one.message && !one.retired) : undefined);
  const running = html`<${Meter} part=${app.running_replicas} whole=${app.replicas} label="Running replicas" />`;
  return html`
    ${shown && html`<${Rollout} key=${shown} id=${shown} app=${app} />`}
    <${Addresses} app=${app} />
    <${Panel} title="Replicas" actions=${running}>
      ${hindered && !app.deployment_id && html`<${NextStep} app=${app} reason=${hindered.message ?? ""} output=${output} />`}
      <${Table} plain label="replicas" rows=${app.containers} columns=${columns} id=${(/** @type {any} */ one) => one.id}
        empty=${html`<${Empty} title="No replicas."><p>Choose Start to run the service.</p><//>`} />
    <//>
    ${output &&
    html`<${Panel} title=${`Recent logs of ${replicaName(failing.id)}`} actions=${html`<a class="more" href=${withReplica(to("apps", name, "logs", namespace), failing.id)}>View logs</a>`}>
      <pre class="last">${output}</pre>
    <//>`}
    ${may("GET /history", namespace) && html`<${Usage} parameters=${{ app: name, namespace }} nameOf=${replicaName} />`}
  `;
}

/** @param {string} href @param {string} id */
const withReplica = (href, id) => `${href}${href.includes("?") ? "&" : "?"}replica=${encodeURIComponent(id)}`;
