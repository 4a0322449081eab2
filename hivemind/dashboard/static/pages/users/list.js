// The users.

import { del, part, post, put } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { greeting, may } from "../../core/session.js";
import { actions, since } from "../../parts/columns.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Check, Field, useFields } from "../../parts/form.js";
import { Table } from "../../parts/table.js";
import { describeOwned } from "../owners.js";

/** The names of all roles, for choices. */
export const useRoles = () => useRows(may("GET /roles") ? "/roles" : null, { fields: "name" }).rows?.map((role) => role.name) ?? ["viewer", "operator", "admin"];

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "User", value: (user) => user.username },
  { title: "Role", value: (user) => user.role },
  { title: "Groups", value: (user) => user.groups?.join(", ") },
  { title: "Login", value: (user) => user.lapse ?? user.issuer ?? "password" },
  { title: "2FA", value: (user) => (user.totp ? "on" : "") },
  since("Created", "created_at"),
  actions((user) => html`<${RowActions} user=${user} />`),
];

export function List() {
  const { rows, error } = useRows("/users");
  return html`<${Table} label="users" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ user) => user.id} filters=${{ Role: (/** @type {any} */ user) => user.role }} />`;
}

/** @param {{user: any}} props */
function RowActions({ user }) {
  const path = `/users/${part(user.id)}`;
  const own = user.id === greeting.value?.user_id;
  const [role, setRole] = useState("");
  const [password, setPassword] = useState("");
  const [current, setCurrent] = useState("");
  const [keepKeys, setKeepKeys] = useState(false);
  const roles = useRoles();
  const secret = (/** @type {string} */ autocomplete) => ({ type: "password", required: true, more: { autocomplete, autofocus: true } });
  return html`
    <${Action} needs="PUT /users/{user_id}/role" label="Role" title=${`Role of ${user.username}`} command=${["user", "role", user.id, role]} opened=${() => setRole(user.role)} run=${() => put(`${path}/role`, { role })} done=${`${user.username} has the role ${role}`}>
      <${Field} label="Role" type="choice" options=${roles} value=${role} set=${setRole} />
    <//>
    ${!user.issuer &&
    html`<${Action} needs="PUT /users/{user_id}/password" label="Password" title=${`New password for ${user.username}`} command=${["user", "password", user.id, ...(own ? ["--own"] : []), ...(keepKeys ? ["--keep-api-keys"] : [])]}
      opened=${() => {
        setPassword("");
        setCurrent("");
        setKeepKeys(false);
      }}
      run=${() => put(`${path}/password`, { password, ...(own && { current_password: current }), ...(keepKeys && { keep_api_keys: true }) })} done=${`${user.username} has a new password`}>
      ${own && html`<${Field} label="Current password" value=${current} set=${setCurrent} ...${secret("current-password")} />`}
      <${Field} label="New password" value=${password} set=${setPassword} ...${secret("new-password")} />
      <${Check} label="Keep the API keys" value=${keepKeys} set=${setKeepKeys} hint="Otherwise they are revoked, like the user's sessions." />
    <//>`}
    ${!own &&
    user.totp &&
    html`<${Action} needs="DELETE /users/{user_id}/totp" label="Reset 2FA" kind="danger" title=${`Reset two-factor authentication for ${user.username}?`}
      about="The user's sessions end, and the password alone is enough for the next login." command=${["totp", "reset", user.id]} run=${() => del(`${path}/totp`)} done=${`Two-factor authentication is off for ${user.username}`} />`}
    ${!own &&
    html`<${DeleteUser} user=${user} path=${path} />`}
  `;
}

/** @param {{user: any, path: string}} props */
function DeleteUser({ user, path }) {
  const [heir, setHeir] = useState("");
  return html`<${Delete} needs="DELETE /users/{user_id}" name=${user.username} about="The user's sessions and API keys are revoked immediately."
    opened=${() => setHeir("")} command=${["user", "delete", user.id, ...(heir ? ["--hand-to", heir] : [])]} path=${path} parameters=${heir ? { hand_to: heir } : undefined}>
    <${Legacy} user=${user} heir=${heir} setHeir=${setHeir} />
  <//>`;
}

/** What acts for a user, and what becomes of it. @param {{user: any, heir: string, setHeir: (name: string) => void}} props */
function Legacy({ user, heir, setHeir }) {
  const owned = useRows("/owners").rows?.filter((row) => [row.owner, ...Object.values(row.chosen_by)].includes(user.id) || (row.granted_by === user.id && row.stops_with_owner));
  const others = useRows("/users").rows?.map((other) => other.id).filter((id) => id !== user.id) ?? [];
  if (!owned?.length) return null;
  const fate = (/** @type {any} */ row) => (heir ? `passes to ${heir}` : row.stops_with_owner ? "stops" : "passes to you");
  return html`<ul>${owned.map((row) => html`<li key=${describeOwned(row)}>${describeOwned(row)} ${fate(row)}</li>`)}</ul>
    <${Field} label="Transfer ownership to" type="choice" options=${[["", "nobody"], ...others]} value=${heir} set=${setHeir} />`;
}

export function NewUser() {
  const { values: form, field, reset } = useFields({ username: "", password: "", role: "viewer" });
  return html`<${Action} needs="POST /users" label="New user" kind="primary" icon="deploy" command=${["user", "create", form.username || "NAME", "--role", form.role]} opened=${() => reset()}
    run=${() => post("/users", { ...form, username: form.username.trim() })} done=${`${form.username} created`}>
    ${field("username", "User name", { required: true, more: { autofocus: true } })} ${field("password", "Password", { type: "password", required: true, more: { autocomplete: "new-password" } })}
    ${field("role", "Role", { type: "choice", options: useRoles(), hint: "Viewers have read-only access, operators also manage services, and admins have full access. To limit a user to one stack, first create a role under Roles." })}
  <//>`;
}
