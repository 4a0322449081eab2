// Accounts at cloud providers.

import { get, part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { actions } from "../../parts/columns.js";
import { Action, Delete, note } from "../../parts/dialog.js";
import { commas, lines, text } from "../../parts/settings.js";
import { SecretField } from "../../parts/secret-field.js";
import { SpecAction, replace } from "../../parts/spec.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

const TYPES = /** @type {[string, string][]} */ ([
  ["hetzner", "Hetzner"],
  ["aws", "Amazon Web Services"],
  ["azure", "Microsoft Azure"],
  ["gcp", "Google Cloud"],
  ["digitalocean", "DigitalOcean"],
]);

/** @type {import("../../parts/settings.js").Settings} */
const PROVIDER = {
  name: text("name"),
  type: text("provider_type"),
  region: text("region"),
  secret: text("secret"),
  project: text("project"),
  network: text("network"),
  firewalls: commas("firewalls"),
  role: text("role"),
  keys: lines("ssh_keys"),
};

/** @param {any} field @param {any} values */
const fields = (field, { type }) => {
  const hasRoles = ["aws", "azure", "gcp"].includes(type);
  return html`<div class="pair">
      ${field("region", "Region", { required: true, hint: "As the provider names it, such as fsn1 or eu-central-1." })}
      ${field("secret", "Credentials secret", { as: SecretField, required: !hasRoles, hint: hasRoles && "Leave empty to use the IAM role of the cluster's nodes." })}
      ${["gcp", "azure"].includes(type) && field("project", type === "gcp" ? "Project" : "Resource group", { required: type === "azure", hint: type === "gcp" && "Leave empty to use the project of the credentials." })}
      ${field("network", "Network", { hint: "For new nodes. Leave empty to let the provider choose." })} ${field("firewalls", "Firewalls", { hint: "For new nodes, comma-separated." })}
      ${hasRoles && field("role", "Role for new nodes", { hint: "Optional." })}
    </div>
    ${field("keys", "SSH keys", { type: "area", more: { rows: 2 }, hint: "One per line: the name of a key at the provider, or a public key." })}`;
};

/** Asks the provider for something that needs the credentials. @param {string} name */
async function test(name) {
  const { types } = await get(`/cloud/providers/${part(name)}/types`);
  note(`${name} is reachable and offers ${types.length} instance types`);
}

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Name", value: (one) => one.name },
  { title: "Provider", value: (one) => TYPES.find(([type]) => type === one.provider_type)?.[1] ?? one.provider_type },
  { title: "Region", value: (one) => one.region },
  { title: "Secret", value: (one) => one.secret || "the nodes' own role" },
  actions(
    (one) => html`<${Action} needs="GET /cloud/providers/{provider_name}/types" label="Test" run=${() => test(one.name)} />
      <${SpecAction} needs="PUT /cloud/providers/{provider_name}" label="Edit" title=${`Edit ${one.name}`} settings=${PROVIDER} fields=${fields} spec=${one} save=${(/** @type {any} */ spec, /** @type {any} */ known) => replace(`/cloud/providers/${part(one.name)}`, spec, known)} command=${["cloud-provider", "update", one.name]} done=${`${one.name} updated`} />
      <${Delete} needs="DELETE /cloud/providers/{provider_name}" name=${one.name} about="Delete its nodes first." command=${["cloud-provider", "delete", one.name]} path=${`/cloud/providers/${part(one.name)}`} />`,
  ),
];

export function Providers() {
  const { rows, error } = useRows("/cloud/providers");
  return html`<${Table} label="providers" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => one.name} empty=${html`<${Empty} title="No cloud providers yet."><p>Add an account to create nodes that join the cluster automatically.</p><//>`} />`;
}

export function NewProvider() {
  const all = (/** @type {any} */ field, /** @type {any} */ values) => html`<div class="pair">
      ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("type", "Provider", { type: "choice", options: TYPES })}
    </div>
    ${fields(field, values)}`;
  return html`<${SpecAction} needs="POST /cloud/providers" label="New provider" kind="primary" icon="deploy" settings=${PROVIDER} fields=${all} spec=${{ provider_type: "hetzner" }} save=${(/** @type {any} */ spec) => post("/cloud/providers", spec)} command=${["cloud-provider", "create"]} done="Provider added" />`;
}
