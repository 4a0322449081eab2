// The OpenID Connect providers at which people log in.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { actions } from "../../parts/columns.js";
import { Delete } from "../../parts/dialog.js";
import { SecretField } from "../../parts/secret-field.js";
import { commas, lines, text } from "../../parts/settings.js";
import { SpecAction, replace } from "../../parts/spec.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @param {any} mapping */
function writeMapping({ provider_group, group, tenant, role }) {
  const places = [group, tenant && `${tenant}/${role ?? "viewer"}`].filter(Boolean);
  return places.length ? `${provider_group} -> ${places.join(" ")}` : provider_group;
}

/** @param {string} line */
function readMapping(line) {
  const [provider_group, places = ""] = line.split("->").map((one) => one.trim());
  const fields = places.split(/\s+/).filter(Boolean).map((place) => (place.includes("/") ? { tenant: place.split("/")[0], role: place.split("/")[1] } : { group: place }));
  return Object.assign({ provider_group }, ...fields);
}

/** @type {import("../../parts/settings.js").Settings} */
const PROVIDER = {
  name: text("name"),
  title: text("display_name"),
  issuer: text("issuer"),
  client: text("client_id"),
  secret: text("secret"),
  dashboard: text("dashboard_url"),
  scopes: commas("scopes"),
  claim: text("groups_claim", undefined, "groups"),
  mappings: lines("mappings", undefined, writeMapping, readMapping),
};

/** @param {any} field */
const providerFields = (field) => html`<div class="pair">
    ${field("issuer", "Issuer", { type: "url", required: true, hint: "Such as https://git.example.com." })} ${field("title", "Name on the login page")}
    ${field("client", "Client ID", { required: true })} ${field("secret", "Client secret", { as: SecretField, hint: "The secret that contains it. None for a public client." })}
    ${field("dashboard", "Dashboard URL", { type: "url", required: true, hint: "The redirect URI is this URL with /sso/NAME." })} ${field("claim", "Groups claim")}
    ${field("scopes", "Scopes", { hint: "Comma-separated. By default profile, email, groups." })}
  </div>
  ${field("mappings", "Mappings", { type: "area", hint: "One per line: acme:ops -> GROUP, or acme:shop -> TENANT/operator. Only these groups of the provider may log in; * allows everyone." })}`;

/** @param {any} one */
const pathOf = (one) => `/login-providers/${part(one.name)}`;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Provider", value: (one) => one.name },
  { title: "Issuer", value: (one) => one.issuer },
  { title: "Redirect URI", value: (one) => `${one.dashboard_url.replace(/\/+$/, "")}/sso/${one.name}` },
  { title: "Mappings", value: (one) => one.mappings?.map(writeMapping).join(", ") || "none: nobody can log in" },
  actions(
    (one) => html`<${SpecAction} needs="PUT /login-providers/{provider_name}" label="Edit" title=${`Edit ${one.name}`} settings=${PROVIDER} fields=${providerFields} spec=${one}
        save=${(/** @type {any} */ spec, /** @type {any} */ known) => replace(pathOf(one), spec, known)} command=${["login-provider", "update", one.name]} done=${`${one.name} updated`} />
      <${Delete} needs="DELETE /login-providers/{provider_name}" name=${one.name} about="Its users are suspended: their sessions end, and their API keys stop working." command=${["login-provider", "delete", one.name]} path=${pathOf(one)} />`,
  ),
];

export function NewLoginProvider() {
  const all = (/** @type {any} */ field) => html`${field("name", "Name", { required: true, hint: "The suffix of its users' names, as in ann@company.", more: { autofocus: true } })} ${providerFields(field)}`;
  return html`<${SpecAction} needs="POST /login-providers" label="New provider" kind="primary" icon="deploy" settings=${PROVIDER} fields=${all} spec=${{ dashboard_url: document.baseURI.replace(/\/$/, "") }}
    save=${(/** @type {any} */ spec) => post("/login-providers", spec)} command=${["login-provider", "create"]} done="Provider created" />`;
}

export function LoginProviders() {
  const { rows, error } = useRows("/login-providers");
  return html`<${Table} label="login providers" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => one.name}
    empty=${html`<${Empty} title="No login providers yet."><p>Add an OpenID Connect provider for single sign-on with company accounts.</p><//>`} />`;
}
