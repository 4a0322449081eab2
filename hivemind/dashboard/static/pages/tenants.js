// The tenants: teams with namespaces, members and quotas of their own.

import { post } from "../core/api.js";
import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { goAfter, to } from "../core/router.js";
import { since, status } from "../parts/columns.js";
import { Action } from "../parts/dialog.js";
import { useFields } from "../parts/form.js";
import { Page } from "../parts/page.js";
import { Empty } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { QUOTAS, Tenant, flagsOf, quotasOf } from "./tenants/tenant.js";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Tenant", value: (tenant) => tenant.name },
  status("Status", "status"),
  { title: "Namespaces", value: (tenant) => tenant.namespaces.join(", ") },
  { title: "Isolation", value: (tenant) => tenant.isolation_level.replace("_", " ") },
  since("Created", "created_at"),
];

/** @param {{path: string[]}} props */
export const Tenants = ({ path: [id] }) => (id ? html`<${Tenant} key=${id} id=${id} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/tenants");
  return html`<${Page} title="Tenants" actions=${html`<${NewTenant} />`} command=${["tenant", "ls"]}>
    <${Table} label="tenants" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ tenant) => tenant.id} href=${(/** @type {any} */ tenant) => to("tenants", tenant.id)}
      empty=${html`<${Empty} title="No tenants yet."><p>A tenant is a team that shares the cluster with others, and has its own namespaces, members and quotas.</p><//>`} />
  <//>`;
}

const FIRST = { name: "", namespaces: "", isolation: "soft", cpu: "", memory: "", storage: "", containers: "", services: "" };

function NewTenant() {
  const { values: form, field, reset } = useFields(FIRST);
  const namespaces = form.namespaces.split(/[\s,]+/).filter(Boolean);
  const create = () =>
    goAfter(post("/tenants", { name: form.name.trim(), namespaces, isolation_level: form.isolation, resource_quotas: quotasOf(form) }), (made) => to("tenants", made.id));
  const command = ["tenant", "create", form.name || "NAME", ...namespaces, ...(form.isolation === "soft" ? [] : ["--isolation", form.isolation]), ...flagsOf(form)];
  const isolations = [["soft", "nodes and network are shared"], ["network_only", "containers reach only the tenant's containers"], ["hard", "the tenant also has dedicated nodes"]];
  return html`<${Action} needs="POST /tenants" label="New tenant" kind="primary" icon="deploy" wide command=${command} opened=${() => reset()} run=${create}>
    <div class="pair">
      ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("namespaces", "Namespaces", { hint: "Comma-separated. They do not have to exist yet." })} ${field("isolation", "Isolation", { type: "choice", options: isolations })}
      ${QUOTAS.map((one) => field(/** @type {any} */ (one.name), one.title, { hint: one.hint }))}
    </div>
  <//>`;
}
