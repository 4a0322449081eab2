// One tenant: its quotas with their use, namespaces and members.

import { del, part, post, put } from "../../core/api.js";
import { bytes, number } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Check, Field, useFields } from "../../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Ago, Meter, Problem, Status } from "../../parts/state.js";

export const QUOTAS = [
  { name: "cpu", title: "CPU", hint: "Cores. Leave empty for no limit.", limit: "cpu_limit", usage: "cpu_usage", text: number },
  { name: "memory", title: "Memory", hint: "Such as 16G.", limit: "memory_limit", usage: "memory_usage", text: bytes },
  { name: "storage", title: "Storage", hint: "Volumes and images in the cluster registry, such as 100G.", limit: "storage_limit", usage: "storage_usage", text: bytes },
  { name: "containers", title: "Containers", hint: "", limit: "max_containers", usage: "container_count", text: number },
  { name: "services", title: "Load balancers", hint: "", limit: "max_services", usage: "service_count", text: number },
];

/** @param {string} name @param {string} value */
const quota = (name, value) => (!value.trim() ? null : ["memory", "storage"].includes(name) && !/^\d+$/.test(value.trim()) ? value.trim() : Number(value));

/** The quotas of a form; null lifts one. @param {Record<string, string>} form */
export const quotasOf = (form) => Object.fromEntries(QUOTAS.map(({ name, limit }) => [limit, quota(name, form[name])]));

/** @param {Record<string, string>} form @param {string} [none] for quotas that are lifted */
export const flagsOf = (form, none = "") => QUOTAS.flatMap(({ name }) => (form[name].trim() || none ? [`--${name}`, form[name].trim() || none] : []));

/** A size as the API writes and reads it: "16G" or bytes. @param {string | number | null} value */
const inBytes = (value) => {
  if (typeof value !== "string") return value;
  const [, count, unit] = value.match(/^([\d.]+)\s*([kmgt]?)(i?b)?$/i) ?? [];
  return count ? Number(count) * 1024 ** ["", "k", "m", "g", "t"].indexOf(unit.toLowerCase()) : null;
};

/** @param {{id: string}} props */
export function Tenant({ id }) {
  const path = `/tenants/${part(id)}`;
  const { data: tenant, error } = useLive(path);
  const users = useRows(may("GET /users") ? "/users" : null, { fields: "id,username" }).rows ?? [];
  const up = /** @type {[string, string][]} */ ([["Tenants", "tenants"]]);
  if (!tenant) return html`<${Waiting} title=${id} up=${up} error=${error} />`;
  const nameOf = (/** @type {string} */ user) => users.find((one) => one.id === user)?.username ?? user;
  return html`<${Page} title=${tenant.name} up=${up} state=${html`<${Status} of=${tenant.status} />`} about=${tenant.description || null} actions=${html`<${Actions} tenant=${tenant} />`} command=${["tenant", "info", id]}>
    <${Problem} error=${error} />
    <${Panel} title="Quotas" actions=${html`<${Quotas} tenant=${tenant} />`}>
      <${Facts} rows=${QUOTAS.map(({ title, limit, usage, text }) => {
        const [most, used] = [inBytes(tenant.resource_quotas[limit] ?? null), tenant.usage[usage]];
        return [title, most === null ? `${text(used)} used, no limit` : html`<${Meter} part=${used} whole=${most} load label=${title} text=${`${text(used)} of ${text(most)}`} />`];
      })} />
    <//>
    <${Panel} title="Namespaces" actions=${html`<${AddNamespace} path=${path} id=${id} />`}>
      ${tenant.namespaces.length
        ? html`<ul class="rows">
            ${tenant.namespaces.map(
              (/** @type {string} */ name) => html`<li key=${name}><span class="grow">${name}</span>
                <${Action} needs="DELETE /tenants/{tenant_id}/namespaces/{namespace}" label="Remove" title=${`Remove ${name}?`} about="Its contents are kept, and no longer belong to the tenant." command=${["tenant", "remove-namespace", id, name]} run=${() => del(`${path}/namespaces/${part(name)}`)} done=${`${name} removed`} /></li>`,
            )}
          </ul>`
        : html`<p class="nothing">None, so the tenant can deploy nothing yet.</p>`}
    <//>
    <${Panel} title="Members" actions=${html`<${AddMember} path=${path} id=${id} />`}>
      <ul class="rows">
        <li><span class="grow">${nameOf(tenant.owner_id)}</span><span class="faint">owner</span></li>
        ${Object.entries(tenant.members).map(
          ([user, role]) => html`<li key=${user}><span class="grow">${nameOf(user)}</span><span class="faint">${role}</span>
            <${Action} needs="DELETE /tenants/{tenant_id}/members/{user_id}" label="Remove" title=${`Remove ${nameOf(user)}?`} about="The user can no longer read or change the tenant's namespaces." command=${["tenant", "remove-member", id, user]} run=${() => del(`${path}/members/${part(user)}`)} done=${`${nameOf(user)} removed`} /></li>`,
        )}
      </ul>
    <//>
    <${Panel} title="General">
      <${Facts} rows=${[
        ["Isolation", tenant.isolation_level.replace("_", " ")],
        ["Id", html`<code>${id}</code>`],
        ["Created", html`<${Ago} at=${tenant.created_at} />`],
        ["Default reservation", [tenant.defaults.cpu && `${tenant.defaults.cpu} CPU`, tenant.defaults.memory && `${tenant.defaults.memory} memory`].filter(Boolean).join(", ")],
      ]} />
    <//>
  <//>`;
}

/** @param {{tenant: any}} props */
function Quotas({ tenant }) {
  const { values: form, field, reset } = useFields({ cpu: "", memory: "", storage: "", containers: "", services: "" });
  const present = () => Object.fromEntries(QUOTAS.map(({ name, limit }) => [name, String(tenant.resource_quotas[limit] ?? "")]));
  return html`<${Action} needs="PUT /tenants/{tenant_id}/quotas" label="Change" title="Quotas" about="Lowering a quota does not stop running containers." command=${["tenant", "update", tenant.id, ...flagsOf(form, "none")]}
    opened=${() => reset(present())} run=${() => put(`/tenants/${part(tenant.id)}/quotas`, quotasOf(form))} done="Quotas updated">
    ${QUOTAS.map((one) => field(/** @type {"cpu"} */ (one.name), one.title, { hint: one.hint }))}
  <//>`;
}

/** @param {{path: string, id: string}} props */
function AddNamespace({ path, id }) {
  const [name, setName] = useState("");
  return html`<${Action} needs="POST /tenants/{tenant_id}/namespaces" label="Add" title="Add a namespace" command=${["tenant", "add-namespace", id, name || "NAMESPACE"]} opened=${() => setName("")} run=${() => post(`${path}/namespaces`, { namespace: name.trim() })} done=${`${name} added`}>
    <${Field} label="Namespace" value=${name} set=${setName} required hint="It does not have to exist yet." more=${{ autofocus: true }} />
  <//>`;
}

/** @param {{path: string, id: string}} props */
function AddMember({ path, id }) {
  const { values: form, field, reset } = useFields({ username: "", role: "viewer", create: false, password: "" });
  return html`<${Action} needs="POST /tenants/{tenant_id}/members" label="Add" title="Add a member" command=${["tenant", "add-member", id, form.username || "USERNAME", "--role", form.role, ...(form.create ? ["--new"] : [])]} opened=${() => reset()}
    run=${() => post(`${path}/members`, { username: form.username.trim(), role: form.role, ...(form.create ? { password: form.password } : {}) })} done=${`${form.username} is a member`}>
    ${field("username", "User name", { required: true, more: { autofocus: true } })} ${field("role", "Role in its namespaces", { type: "choice", options: ["viewer", "operator"] })}
    ${field("create", "Create the user", { hint: "It then belongs to the tenant, and is deleted with it." })} ${form.create && field("password", "Password", { type: "password", required: true, more: { autocomplete: "new-password" } })}
  <//>`;
}

/** @param {{tenant: any}} props */
function Actions({ tenant }) {
  const { id, name } = tenant;
  const path = `/tenants/${part(id)}`;
  const [cascade, setCascade] = useState(false);
  const [volumes, setVolumes] = useState(false);
  const opened = () => {
    setCascade(false);
    setVolumes(false);
  };
  return html`
    ${tenant.status === "suspended"
      ? html`<${Action} needs="POST /tenants/{tenant_id}/resume" label="Resume" kind="primary" run=${() => post(`${path}/resume`)} done=${`${name} resumed`} />`
      : html`<${Action} needs="POST /tenants/{tenant_id}/suspend" label="Suspend" kind="danger quiet" title=${`Suspend ${name}?`} about="All its containers stop. Settings and data are kept." command=${["tenant", "suspend", id]} run=${() => post(`${path}/suspend`)} done=${`${name} suspended`} />`}
    <${Delete} needs="DELETE /tenants/{tenant_id}" name=${name} about="Users that were created for it are deleted, too." command=${["tenant", "delete", id, ...(cascade ? ["--cascade", ...(volumes ? ["--volumes"] : [])] : [])]} opened=${opened}
      path=${path} parameters=${{ cascade: cascade || undefined, volumes: (cascade && volumes) || undefined }} back="tenants">
      <${Check} label="Delete everything in its namespaces, too" value=${cascade} set=${setCascade} />
      ${cascade && html`<${Check} label="Delete its volumes and their data, too" value=${volumes} set=${setVolumes} />`}
    <//>
  `;
}
