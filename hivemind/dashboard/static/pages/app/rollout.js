// A rollout as it goes.

import { part, post } from "../../core/api.js";
import { words } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { replicaName } from "../../parts/apps.js";
import { inNamespace } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { Panel } from "../../parts/page.js";
import { Problem, Status, prose } from "../../parts/state.js";
import { StepAfterRollout } from "./next-step.js";

/** @param {{id: string, app: any}} props */
export function Rollout({ id, app }) {
  const { data, error } = useLive(`/deployments/${part(id)}/status`, { every: 2 });
  const about = useLive(`/deployments/${part(id)}`).data;
  if (!data) return html`<${Problem} error=${error} />`;
  const waits = data.awaits === "promotion";
  const where = inNamespace(app.namespace);
  const ended = app.deployment_id !== id;
  const failed = data.failed_replicas ?? [];
  const actions = !ended && html`
    ${waits &&
    html`<${Action} needs="POST /deployments/{id}/promote" namespace=${app.namespace} label="Promote" kind="primary" command=${["deployment", "promote", id, ...where]}
      about="The rollout continues with the new version." run=${() => post(`/deployments/${part(id)}/promote`)} done="Rollout promoted" />`}
    <${Action} needs="POST /deployments/{id}/rollback" namespace=${app.namespace} label="Roll back" command=${["deployment", "rollback", id, ...where]}
      about="All replicas return to the previous version." run=${() => post(`/deployments/${part(id)}/rollback`)} done="Rollback started" />
  `;
  return html`<${Panel} title=${html`${ended ? "Last rollout" : "Rollout"} <span class="faint">${words(about?.strategy?.type ?? "")}</span>`} actions=${actions} kind="rollout">
    <div class="progress">
      <${Status} of=${data.status} />
      ${!ended &&
      html`<span>Step ${data.current_step} of ${data.total_steps}</span><span>${data.current_replicas} of ${data.target_replicas} replicas updated</span>`}
    </div>
    ${!ended && html`<progress max=${Math.max(1, data.target_replicas)} value=${data.current_replicas} aria-label="New replicas"></progress>`}
    <p>${prose(data.message)}</p>
    <${FailedReplicas} rows=${failed} />
    ${(failed.length > 0 || data.status === "failed") && html`<${StepAfterRollout} app=${app} message=${data.message} replicas=${failed} />`}
  <//>`;
}

/** The replicas that made a rollout fail, with their last lines. @param {{rows: any[]}} props */
export const FailedReplicas = ({ rows }) =>
  rows.map(
    (replica, at) => html`<details key=${replica.container_id} open=${at === 0}>
      <summary>${replicaName(replica.container_id)} on ${replica.node_id}: ${replica.message}</summary>
      ${replica.logs && html`<pre tabindex="0">${replica.logs}</pre>`}
    </details>`,
  );
