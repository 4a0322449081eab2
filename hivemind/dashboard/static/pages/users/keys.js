// API keys, with which programs log in.

import { part, post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { greeting } from "../../core/session.js";
import { actions, since } from "../../parts/columns.js";
import { CopyButton } from "../../parts/command.js";
import { Action, Delete, Dialog } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { useRoles } from "./list.js";

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Key", value: (key) => key.name },
  { title: "Role", value: (key) => key.role },
  { title: "Created by", value: (key) => key.created_by },
  since("Last used", "last_used"),
  { ...since("Expires", "expires_at"), value: (key) => key.expires_at ?? "never" },
  actions(
    (key) => html`<${Delete} needs="DELETE /auth/api-keys/{key_id}" name=${key.name} about="Programs that use it lose access. Keys that were created with it are revoked, too." command=${["api-key", "delete", key.id]} path=${`/auth/api-keys/${part(key.id)}`} />`,
  ),
];

export function Keys() {
  const { rows, error } = useRows("/auth/api-keys");
  return html`<${Table} label="keys" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ key) => key.id} empty=${html`<${Empty} title="No API keys yet."><p>Programs use an API key instead of a password.</p><//>`} />`;
}

export function NewKey() {
  const { values: form, field, reset } = useFields({ name: "", role: "", days: "90" });
  const [key, setKey] = useState("");
  const roles = useRoles();
  const save = async () => {
    const made = await post("/auth/api-keys", { name: form.name.trim(), ...(form.role && { role: form.role }), ...(form.days && { expires_in: `${form.days}d` }) });
    setKey(made.key);
  };
  return html`<${Action} needs="POST /auth/api-keys" label="New API key" kind="primary" icon="deploy" command=${["api-key", "create", form.name || "NAME", ...(form.role ? ["--role", form.role] : []), ...(form.days ? ["--expires-in", `${form.days}d`] : [])]}
      opened=${() => reset()} run=${save}>
      ${field("name", "Name", { required: true, hint: "Such as the name of the program that uses it.", more: { autofocus: true } })} ${field("role", "Role", { type: "choice", options: [["", `same as yours: ${greeting.value?.role}`], ...roles] })}
      ${field("days", "Expires in (days)", { type: "number", hint: "Leave empty for a key that never expires.", more: { min: 1 } })}
    <//>
    ${key &&
    html`<${Dialog} title=${`API key ${form.name}`} wide close=${() => setKey("")}>
      <p>Copy the key now: it is not shown again. Programs send it as <code>Authorization: Bearer KEY</code>.</p><br />
      <div class="secret"><code>${key}</code></div>
      <footer><${CopyButton} text=${key} /></footer>
    <//>`}`;
}
