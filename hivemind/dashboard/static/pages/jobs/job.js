// One job: its runs, the logs of the newest one, and its settings.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to, useNamespace } from "../../core/router.js";
import { may } from "../../core/session.js";
import { since } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { DeleteWorkload } from "../../parts/delete-workload.js";
import { Action } from "../../parts/dialog.js";
import { Logs } from "../../parts/logs.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { findStack } from "../../parts/stack-note.js";
import { Ago, Duration, Empty, Problem, RunStatus } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { EditJob, OVERLAPS } from "./form.js";

/** What the job is doing, in one word. @param {any} job */
export const stateOf = (job) => (job.active_runs ? "running" : job.suspended ? "suspended" : (job.last_run_status ?? "waiting"));

/** How long a run has taken until now. @param {any} run */
const lengthOf = (run) => ((run.finished_at ? Date.parse(run.finished_at) : Date.now()) - Date.parse(run.started_at)) / 1000;

/** @param {{run: any}} props */
export const Length = ({ run }) => html`<${Duration} from=${run.started_at} seconds=${run.finished_at ? lengthOf(run) : null} running=${!run.finished_at} />`;

/** @type {import("../../parts/table.js").Column[]} */
const RUNS = [
  { title: "Run", value: (run) => run.number, show: (run) => `#${run.number}` },
  { title: "Status", value: (run) => run.status, show: (run) => html`<${RunStatus} of=${run.status} why=${run.message} />` },
  since("Started", "started_at"),
  { title: "Duration", value: lengthOf, show: (run) => html`<${Length} run=${run} />`, number: true },
  { title: "Succeeded", value: (run) => run.succeeded, show: (run) => `${run.succeeded} of ${run.completions}`, number: true },
  { title: "Failed attempts", value: (run) => run.failures, number: true },
  { title: "Reason", value: (run) => run.reason },
];

/** @param {{name: string, tab: string}} props */
export function Job({ name, tab }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const path = `/jobs/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const { data: job, error } = useLive(path + query);
  const runs = useRows(`${path}/runs${query}`);
  const up = /** @type {[string, string][]} */ ([["Jobs", "jobs"]]);
  if (!job) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const tabs = [
    { name: "Runs", href: to("jobs", name, "", namespace), here: !tab },
    ...(may("GET /jobs/{name}/runs/{run_id}/logs", namespace) ? [{ name: "Logs", href: to("jobs", name, "logs", namespace), here: tab === "logs" }] : []),
    { name: "Settings", href: to("jobs", name, "settings", namespace), here: tab === "settings" },
  ];
  const actions = html`
    <${Action} needs="POST /jobs/{name}/trigger" namespace=${namespace} label="Run now" kind="primary" run=${() => post(`${path}/trigger${query}`)} done=${`${name} started`} />
    ${job.schedule &&
    html`<${Action} needs=${`POST /jobs/{name}/${job.suspended ? "resume" : "suspend"}`} namespace=${namespace} label=${job.suspended ? "Resume" : "Suspend"}
      run=${() => post(`${path}/${job.suspended ? "resume" : "suspend"}${query}`)} done=${job.suspended ? "Schedule resumed" : "Schedule suspended"} />`}
    <${EditJob} job=${job} />
    <${DeleteWorkload} needs="DELETE /jobs/{name}" namespace=${namespace} of="jobs" spec=${job.spec} command=${findStack(job.spec) ? undefined : ["job", "delete", name, ...where]}
      about="Its running containers stop, and its runs are deleted with their logs." />
  `;
  const [newest] = runs.rows ?? [];
  const command = tab === "settings" ? ["job", "info", name, ...where] : tab ? undefined : ["job", "runs", name, ...where];
  return html`<${Page} title=${name} up=${up} tabs=${tabs} actions=${actions} command=${command} state=${html`<${RunStatus} of=${stateOf(job)} />`}
    about=${html`<code>${job.image}</code>${job.schedule ? html`, <code>${job.schedule}</code> ${job.time_zone}${job.next_run_at && html`, next <${Ago} at=${job.next_run_at} />`}` : ", without a schedule"}`}>
    <${Problem} error=${error} />
    ${job.skipped && html`<p class="warning">${job.skipped}</p><br />`}
    ${tab === "settings"
      ? html`<${Settings} job=${job} />`
      : tab === "logs"
        ? newest
          ? html`<${Logs} key=${newest.id} path=${`${path}/runs/${part(newest.id)}/logs`} parameters=${{ namespace }} command=${["job", "logs", name, "--follow", ...where]} tools=${html`<span>Run #${newest.number}</span>`} />`
          : html`<${Empty} title="No runs yet." />`
        : html`<${Table} label="runs" rows=${runs.rows} error=${runs.error} columns=${RUNS} id=${(/** @type {any} */ run) => run.id} filters=${{ Status: (/** @type {any} */ run) => run.status }}
            href=${(/** @type {any} */ run) => to("jobs", name, `runs/${run.id}`, namespace)}
            empty=${html`<${Empty} title="No runs yet."><p>${job.suspended ? "Its schedule is suspended." : "Wait for its schedule, or choose Run now."}</p><//>`} />`}
  <//>`;
}

/** @param {{job: any}} props */
const Settings = ({ job }) =>
  html`<${Panel} title="General">
      <${Facts} rows=${[
        ["Image", html`<code>${job.image}</code>`],
        ["Schedule", job.schedule ? `${job.schedule} ${job.time_zone}` : "none"],
        ["Overlapping runs", OVERLAPS[/** @type {"allow"} */ (job.concurrency_policy)]],
        ["Created", html`<${Ago} at=${job.created_at} />`],
        ["Updated", html`<${Ago} at=${job.updated_at} />`],
      ]} />
    <//>
    <${Panel} title="Spec"><pre tabindex="0">${JSON.stringify(job.spec, null, 2)}</pre><//>`;
