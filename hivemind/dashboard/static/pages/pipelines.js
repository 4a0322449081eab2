// The pipelines.

import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { NAMESPACE, code, since } from "../parts/columns.js";
import { Page } from "../parts/page.js";
import { Empty, RunStatus } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { NewPipeline } from "./pipelines/form.js";
import { Pipeline } from "./pipelines/pipeline.js";
import { Run } from "./pipelines/run.js";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Pipeline", value: (pipeline) => pipeline.name, width: "20%" },
  { title: "Status", value: (pipeline) => pipeline.last_run_status ?? "", show: statusOf, width: "30%" },
  since("Last run", "last_run_at"),
  code("Repository", "repository_url"),
  code("Branch", "branch"),
  NAMESPACE,
];

/** @param {{path: string[]}} props */
export const Pipelines = ({ path: [name, tab, run] }) =>
  !name ? html`<${List} />` : run ? html`<${Run} key=${run} pipeline=${name} id=${run} />` : html`<${Pipeline} key=${name} name=${name} tab=${tab ?? ""} />`;

function List() {
  const { rows, error } = useRows("/cicd/pipelines");
  return html`<${Page} title="Pipelines" actions=${html`<${NewPipeline} />`} command=${["pipeline", "ls"]}>
    <${Table} label="pipelines" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ pipeline) => pipeline.id}
      href=${(/** @type {any} */ pipeline) => to("pipelines", pipeline.name, "", pipeline.namespace)} filters=${{ Namespace: (/** @type {any} */ pipeline) => pipeline.namespace }}
      empty=${html`<${Empty} title="No pipelines yet."><p>A pipeline builds, tests and deploys a service from a git repository.</p><//>`} />
  <//>`;
}

/** Of the newest run. @param {any} pipeline */
function statusOf({ last_run_status: status, last_run_message: why }) {
  return status ? html`<${RunStatus} of=${status} why=${why} />` : "–";
}
