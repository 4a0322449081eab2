// What acts without a request, and for whom.

import { part, put } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { useRows } from "../core/live.js";
import { greeting } from "../core/session.js";
import { actions } from "../parts/columns.js";
import { Action } from "../parts/dialog.js";
import { Check } from "../parts/form.js";
import { Page } from "../parts/page.js";
import { Status } from "../parts/state.js";
import { Table } from "../parts/table.js";

/** The operation that sets the owner of each kind. @type {Record<string, string>} */
const OPERATIONS = {
  pipeline: "PUT /cicd/pipelines/{id}/owner",
  job: "PUT /jobs/{name}/owner",
  "backup-schedule": "PUT /backup-schedules/{name}/owner",
  "image-updates": "PUT /apps/{app_name}/image-updates/owner",
  "alert-receiver": "PUT /alert-receivers/{receiver_name}/owner",
  logging: "PUT /observability/logging/owner",
  tracing: "PUT /observability/tracing/owner",
};

/** @param {any} row */
export const describeOwned = (row) => `${row.kind} ${[row.namespace, row.name].filter(Boolean).join("/")}`;

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Object", value: describeOwned },
  { title: "Owner", value: (row) => row.owner ?? "none" },
  { title: "Destination chosen by", value: (row) => [...new Set(Object.values(row.chosen_by))].map((user) => user ?? "a deleted user").join(", ") },
  { title: "Node access", value: (row) => (row.node_power ? ["yes", row.granted_by].filter(Boolean).join(", from ") : "") },
  {
    title: "Status",
    value: (row) => (row.stopped ? "stopped" : "active"),
    show: (row) => html`<${Status} of=${row.stopped ? "stopped" : "active"} why=${row.stopped} tone=${row.stopped ? "bad" : "good"} />`,
  },
  actions((row) => html`<${Adopt} row=${row} />`),
];

/** @param {{row: any}} props */
function Adopt({ row }) {
  const needs = OPERATIONS[row.kind === "export" ? row.name : row.kind];
  const [power, setPower] = useState(false);
  const path = needs.slice("PUT ".length).replace(/\{\w+\}/, part(row.name));
  const owner = greeting.value?.user_id;
  const flag = power ? ["--node-power"] : row.node_power ? ["--no-node-power"] : [];
  return html`<${Action} needs=${needs} namespace=${row.namespace ?? undefined} label="Adopt" title=${`Adopt ${describeOwned(row)}?`}
    about="It will act with your permissions. If someone else wrote its settings, check them first."
    opened=${() => setPower(row.node_power)} command=${["owner", "set", row.kind, row.name, ...(row.namespace ? ["-n", row.namespace] : []), "--to", owner, ...flag]}
    run=${() => put(path, { owner, node_power: power }, row.namespace ? { namespace: row.namespace } : {})} done=${`You now own ${describeOwned(row)}`}>
    ${row.kind === "pipeline" && html`<${Check} label="Node access" value=${power} set=${setPower} hint="Anyone who can push to its repository also has that access." />`}
  <//>`;
}

export function Owners() {
  const { rows, error } = useRows("/owners");
  const filters = { Owner: (/** @type {any} */ row) => [row.owner ?? "none", ...row.responsible], Kind: (/** @type {any} */ row) => row.kind };
  return html`<${Page} title="Owners" command=${["owner", "ls"]}>
    <${Table} label="objects" rows=${rows} error=${error} columns=${COLUMNS} id=${describeOwned} filters=${filters} />
  <//>`;
}
