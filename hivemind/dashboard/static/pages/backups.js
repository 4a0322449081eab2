// The backups of all stacks.

import { html, useState } from "../core/html.js";
import { useResponse, useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { Page, Panel } from "../parts/page.js";
import { Loading, Problem, RunStatus } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { Policy } from "./backups/policy.js";
import { RestoreFrom } from "./backups/restores.js";
import { CHECK, LastTime, RunBackup, StackBackups, TestStatus, fetchPoints, listGaps } from "./backups/stack.js";
import { Schedules } from "./volumes/schedules.js";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Stack", value: (row) => row.name },
  { title: "Status", wraps: true, value: (row) => row.status, show: (row) => html`<${RunStatus} of=${row.status} why=${row.status === "unprotected" ? "" : row.message} />` },
  { title: "Last good backup", value: (row) => row.last_success_at, show: (row) => html`<${LastTime} at=${row.last_success_at} />` },
  CHECK,
  { title: "Without a backup", wraps: true, value: (row) => listGaps(row).map((/** @type {any} */ data) => data.name).join(", ") },
  { title: "Restore test", value: (row) => row.restore_test.status, show: (row) => html`<${TestStatus} test=${row.restore_test} />` },
];

/** @param {{path: string[]}} props */
export const Backups = ({ path: [stack] }) => (stack ? html`<${StackBackups} key=${stack} stack=${stack} />` : html`<${List} />`);

function List() {
  const mayList = may("GET /backups/stacks");
  const { rows, error } = useRows(mayList ? "/backups/stacks" : null, { every: 5 });
  const [searches, setSearches] = useState(false);
  const hasPolicy = rows?.every((row) => row.status !== "unprotected");
  return html`<${Page} title="Backups" actions=${html`<${RestoreFrom} />${hasPolicy && Boolean(rows?.length) && html`<${RunBackup} />`}`} command=${["backup", "status"]}>
    ${may("GET /backups/policy") && html`<${Policy} />`}
    ${mayList && html`<${Panel} title="Stacks" actions=${hasPolicy && !searches && html`<button type="button" class="button" onClick=${() => setSearches(true)}>Find deleted stacks</button>`}>
      <${Table} plain label="stacks" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ row) => row.name} href=${(/** @type {any} */ row) => to("backups", row.name)} empty=${html`<p class="nothing">No stacks yet.</p>`} />
    <//>`}
    ${searches && html`<${Panel} title="Only in the repository"><${DeletedStacks} present=${rows?.map((row) => row.name) ?? []} /><//>`}
    <${Schedules} />
  <//>`;
}

/** @param {{present: string[]}} props */
function DeletedStacks({ present }) {
  const { data, error } = useResponse(() => fetchPoints({ fields: "stack" }), []);
  if (!data) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const names = [...new Set(data.points.map((/** @type {any} */ point) => point.stack))].filter((name) => !present.includes(name)).sort();
  return names.length ? html`<ul class="addresses">${names.map((name) => html`<li key=${name}><a href=${to("backups", name)}>${name}</a></li>`)}</ul>` : html`<p class="nothing">No other stacks.</p>`;
}
