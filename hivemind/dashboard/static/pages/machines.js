// Machines at cloud providers, which become nodes.

import { part, post } from "../core/api.js";
import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { actions, code, since, status } from "../parts/columns.js";
import { Action, Delete } from "../parts/dialog.js";
import { useFields } from "../parts/form.js";
import { TabbedPage } from "../parts/page.js";
import { Empty } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { NewPool, Pools } from "./machines/pools.js";
import { NewProvider, Providers } from "./machines/providers.js";
import { Types } from "./machines/types.js";

const TABS = [
  { path: "", name: "Nodes", needs: "GET /cloud/instances", show: List, add: NewMachine, command: ["cloud", "ls"] },
  { path: "pools", name: "Pools", needs: "GET /cloud/pools", show: Pools, add: NewPool, command: ["pool", "ls"] },
  { path: "providers", name: "Providers", needs: "GET /cloud/providers", show: Providers, add: NewProvider, command: ["cloud-provider", "ls"] },
];

/** @param {{path: string[]}} props */
export const Machines = ({ path: [open] }) => html`<${TabbedPage} title="Cloud" page="machines" tabs=${TABS} open=${open} />`;

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Node", value: (one) => one.name },
  status("State", "state", "message"),
  { title: "Node", value: (one) => one.node_id, show: (one) => (one.node_id ? html`<a href=${to("nodes", one.node_id)}>${one.node_id}</a>` : html`<span class="faint">not joined</span>`) },
  { title: "Type", value: (one) => one.instance_type },
  { title: "Provider", value: (one) => [one.provider, one.zone || one.region].filter(Boolean).join(", ") },
  code("Address", "public_ip"),
  { title: "Pool", value: (one) => one.pool },
  since("Created", "created_at"),
  actions((one) => one.managed && html`<${RowActions} machine=${one} />`),
];

function List() {
  const { rows, error } = useRows("/cloud/instances", { every: 15 });
  const providers = useRows(may("GET /cloud/providers") ? "/cloud/providers" : null).rows;
  const next = providers?.length
    ? html`<p>A new node joins the cluster automatically.</p>`
    : html`<p>Add a cloud provider account to create nodes that join the cluster automatically.</p><a class="button" href="machines/providers">Go to cloud providers</a>`;
  return html`<${Table} label="nodes" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => `${one.provider}/${one.name}/${one.id}`}
    filters=${{ State: (/** @type {any} */ one) => one.state, Provider: (/** @type {any} */ one) => one.provider, "Made by": (/** @type {any} */ one) => (one.managed ? "the cluster" : "others") }}
    empty=${html`<${Empty} title="No cloud nodes yet.">${next}<//>`} />`;
}

/** @param {{machine: any}} props */
function RowActions({ machine }) {
  const { name, state } = machine;
  const path = `/cloud/instances/${part(name)}`;
  return html`
    ${state === "stopped"
      ? html`<${Action} needs="POST /cloud/instances/{machine_name}/start" label="Start" run=${() => post(`${path}/start`)} done=${`Starting ${name}`} />`
      : html`<${Action} needs="POST /cloud/instances/{machine_name}/stop" label="Stop" disabled=${state !== "running"} title=${`Stop ${name}?`} about="Its containers start on other nodes. The provider may still charge for the disk." command=${["cloud", "stop", name]} run=${() => post(`${path}/stop`)} done=${`Stopping ${name}`} />`}
    <${Delete} needs="DELETE /cloud/instances/{machine_name}" name=${name} about="Its containers move to other nodes first. Then the node is deleted with its disk." command=${["cloud", "delete", name]} path=${path} done=${`${name} is being deleted`} />
  `;
}

function NewMachine() {
  const { values: form, field, reset } = useFields({ name: "", provider: "", type: "", zone: "" });
  const providers = useRows(may("GET /cloud/providers") ? "/cloud/providers" : null).rows ?? [];
  if (!providers.length) return null;
  const provider = form.provider || providers[0].name;
  return html`<${Action} needs="POST /cloud/instances" label="New node" kind="primary" icon="deploy" command=${["cloud", "create", form.name || "NAME", "--provider", provider, "--type", form.type || "TYPE", ...(form.zone ? ["--zone", form.zone] : [])]}
    about="It joins the cluster automatically within a few minutes." opened=${() => reset({ provider: providers[0].name })}
    run=${() => post("/cloud/instances", { name: form.name.trim(), provider, instance_type: form.type.trim(), ...(form.zone && { zone: form.zone.trim() }) })} done=${`${form.name} is being created`}>
    ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("provider", "Provider", { type: "choice", options: providers.map((one) => one.name) })}
    ${field("type", "Type", { as: Types, provider })} ${field("zone", "Zone", { hint: "Leave empty to let the provider choose." })}
  <//>`;
}
