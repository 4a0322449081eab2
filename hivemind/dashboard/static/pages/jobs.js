// The jobs.

import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { NAMESPACE, code, since } from "../parts/columns.js";
import { Page } from "../parts/page.js";
import { Empty, RunStatus } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { NewJob } from "./jobs/form.js";
import { Job, stateOf } from "./jobs/job.js";
import { Run } from "./jobs/run.js";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Job", value: (job) => job.name, width: "20%" },
  { title: "Status", value: stateOf, show: (job) => html`<${RunStatus} of=${stateOf(job)} why=${job.skipped} />` },
  since("Last run", "last_run_at"),
  code("Schedule", "schedule"),
  since("Next run", "next_run_at"),
  code("Image", "image"),
  NAMESPACE,
];

/** @param {{path: string[]}} props */
export const Jobs = ({ path: [name, tab, run] }) =>
  !name ? html`<${List} />` : run ? html`<${Run} key=${run} job=${name} id=${run} />` : html`<${Job} key=${name} name=${name} tab=${tab ?? ""} />`;

function List() {
  const { rows, error } = useRows("/jobs");
  return html`<${Page} title="Jobs" actions=${html`<${NewJob} />`} command=${["job", "ls"]}>
    <${Table} sorted label="jobs" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ job) => `${job.namespace}/${job.name}`}
      href=${(/** @type {any} */ job) => to("jobs", job.name, "", job.namespace)} filters=${{ Status: stateOf, Namespace: (/** @type {any} */ job) => job.namespace }}
      empty=${html`<${Empty} title="No jobs yet."><p>A job runs a container to completion, once or on a schedule.</p><//>`} />
  <//>`;
}
