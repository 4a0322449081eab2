// One run of a job, with its containers and logs.

import { del, part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { goAfter, to, useNamespace } from "../../core/router.js";
import { may } from "../../core/session.js";
import { NODE, since, status } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { Logs } from "../../parts/logs.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Ago, Problem, RunStatus } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { Length } from "./job.js";

/** @type {import("../../parts/table.js").Column[]} */
const CONTAINERS = [
  { title: "Container", value: (one) => one.id },
  status("Status", "status", "message"),
  { title: "Exit code", value: (one) => one.exit_code, number: true },
  NODE,
  since("Started", "started_at"),
];

/** @param {{job: string, id: string}} props */
export function Run({ job, id }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const path = `/jobs/${part(job)}/runs/${part(id)}`;
  const query = `?namespace=${part(namespace)}`;
  const { data: run, error } = useLive(path + query);
  const above = to("jobs", job, "", namespace);
  const up = /** @type {[string, string][]} */ ([["Jobs", "jobs"], [job, above]]);
  if (!run) return html`<${Waiting} title="Run" up=${up} error=${error} />`;
  const actions =
    run.status === "running"
      ? html`<${Action} needs="POST /jobs/{name}/runs/{run_id}/stop" namespace=${namespace} label="Stop" kind="danger" title=${`Stop run #${run.number}?`}
          about="Its containers stop, and it counts as failed." command=${["job", "stop", job, id, ...where]} run=${() => post(`${path}/stop${query}`)} done="Run stopped" />`
      : html`<${Action} needs="DELETE /jobs/{name}/runs/{run_id}" namespace=${namespace} label="Delete" kind="danger" title=${`Delete run #${run.number}?`}
          about="Its logs are deleted, too." command=${["job", "delete", job, id, ...where]} done="Run deleted"
          run=${() => goAfter(del(path + query), above)} />`;
  return html`<${Page} title=${`Run #${run.number}`} up=${up} actions=${actions} about=${run.message || null} state=${html`<${RunStatus} of=${run.status} />`}>
    <${Problem} error=${error} />
    <${Panel} title="Containers">
      <${Facts} rows=${[
        ["Reason", run.reason],
        ["Started", html`<${Ago} at=${run.started_at} />`],
        ["Duration", html`<${Length} run=${run} />`],
        ["Succeeded", `${run.succeeded} of ${run.completions}`],
        ["Next attempt", run.retry_at && html`<${Ago} at=${run.retry_at} />`],
      ]} /><br />
      <${Table} plain label="containers" rows=${run.containers} columns=${CONTAINERS} id=${(/** @type {any} */ one) => one.id} />
    <//>
    ${may("GET /jobs/{name}/runs/{run_id}/logs", namespace) && html`<${Logs} path=${`${path}/logs`} parameters=${{ namespace }} command=${["job", "logs", job, id, "--follow", ...where]} />`}
  <//>`;
}
