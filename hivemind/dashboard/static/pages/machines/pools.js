// Node pools: equal machines, of which there are as many as containers need.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { actions } from "../../parts/columns.js";
import { Delete } from "../../parts/dialog.js";
import { number, text } from "../../parts/settings.js";
import { SpecAction, replace } from "../../parts/spec.js";
import { Empty, Meter, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { Types } from "./types.js";

/** What a request that changes the pool takes. @param {any} pool */
const specOf = ({ machines, ready, deleting, monthly_cost, currency, message, ...spec }) => spec;

/** @type {import("../../parts/settings.js").Settings} */
const POOL = {
  name: { ...text("name"), flag: (name) => [String(name) || "NAME"] },
  provider: text("provider", "--provider"),
  type: text("instance_type", "--type"),
  min: number("min", "--min"),
  max: number("max", "--max"),
  unused: text("remove_after", "--remove-after", "10m"),
  cost: number("monthly_cost_limit", "--monthly-cost-limit"),
  price: number("hourly_price", "--hourly-price"),
};

/** @param {any} field */
const fields = (field) => html`<div class="pair">
  ${field("min", "Minimum nodes", { type: "number", required: true, more: { min: 0 } })} ${field("max", "Maximum nodes", { type: "number", required: true, more: { min: 1 } })}
  ${field("unused", "Remove unused nodes after", { required: true })} ${field("cost", "Monthly cost limit", { type: "number", hint: "In the provider's currency. Leave empty for no limit.", more: { min: 0, step: "any" } })}
  ${field("price", "Hourly price per node", { type: "number", hint: "Leave empty to use the list price. Google Cloud publishes none.", more: { min: 0, step: "any" } })}
</div>`;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Pool", value: (pool) => pool.name },
  { title: "Nodes", value: (pool) => pool.machines, show: (pool) => html`<${Meter} part=${pool.ready} whole=${pool.machines} label="Ready nodes" text=${`${pool.ready} of ${pool.machines} ready`} />` },
  { title: "Limits", value: (pool) => `${pool.min} to ${pool.max}` },
  { title: "Status", value: (pool) => pool.message, show: (pool) => html`<${Status} of=${pool.message || "idle"} tone=${pool.message ? "busy" : "quiet"} />`, width: "26%" },
  { title: "Type", value: (pool) => `${pool.instance_type}, ${pool.provider}` },
  { title: "Monthly cost", value: (pool) => pool.monthly_cost, show: (pool) => (pool.monthly_cost === null ? "–" : `${pool.monthly_cost} ${pool.currency}`), number: true },
  actions(
    (pool) => html`<${SpecAction} needs="PUT /cloud/pools/{pool_name}" label="Edit" title=${`Edit ${pool.name}`} settings=${POOL} fields=${fields} spec=${specOf(pool)} save=${(/** @type {any} */ spec, /** @type {any} */ known) => replace(`/cloud/pools/${part(pool.name)}`, spec, known, specOf)} command=${["pool", "update", pool.name]} done=${`${pool.name} updated`} />
      <${Delete} needs="DELETE /cloud/pools/{pool_name}" what="pool" name=${pool.name} about="Its nodes are deleted after their containers have moved to other nodes." command=${["pool", "rm", pool.name]} path=${`/cloud/pools/${part(pool.name)}`} />`,
  ),
];

export function Pools() {
  const { rows, error } = useRows("/cloud/pools", { every: 15 });
  return html`<${Table} label="pools" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ pool) => pool.name}
    empty=${html`<${Empty} title="No node pools yet."><p>A pool creates nodes when containers need them, and deletes them later. It needs a cloud provider.</p><a class="button" href="machines/providers">Go to cloud providers</a><//>`} />`;
}

export function NewPool() {
  const providers = useRows(may("GET /cloud/providers") ? "/cloud/providers" : null).rows ?? [];
  if (!providers.length) return null;
  const all = (/** @type {any} */ field, /** @type {any} */ { provider }) => html`<div class="pair">
      ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("provider", "Provider", { type: "choice", options: providers.map((one) => one.name) })}
    </div>
    ${field("type", "Type", { as: Types, provider })} ${fields(field)}`;
  return html`<${SpecAction} needs="POST /cloud/pools" label="New pool" kind="primary" icon="deploy" settings=${POOL} fields=${all} spec=${{ provider: providers[0].name, min: 0, max: 3 }} command=${["pool", "create"]}
    save=${(/** @type {any} */ spec) => post("/cloud/pools", spec)} done="Pool created" />`;
}
