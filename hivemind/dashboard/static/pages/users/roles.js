// Roles: lists of permissions.

import { part, post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { actions } from "../../parts/columns.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { replace } from "../../parts/spec.js";
import { Table } from "../../parts/table.js";
import { NEW_PERMISSION, Permissions, describePermission } from "./permissions.js";

/** As `hivemind role create --permission` takes it: apps:read@namespace/shop. @param {any} permission */
const written = ({ resource, verb, scope = "*" }) => `${resource}:${verb}${scope === "*" ? "" : `@${scope}`}`;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Role", value: (role) => role.name },
  { title: "Permissions", value: (role) => (role.built_in ? "built in" : role.permissions.map(describePermission).join(", ")), width: "34%" },
  { title: "Description", value: (role) => role.description },
  actions(
    (role) =>
      !role.built_in &&
      html`<${EditRole} role=${role} />
        <${Delete} needs="DELETE /roles/{role_name}" what="role" name=${role.name} about="A role cannot be deleted while a user, a group or an API key has it." command=${["role", "delete", role.name]} path=${`/roles/${part(role.name)}`} />`,
  ),
];

export function Roles() {
  const { rows, error } = useRows("/roles");
  return html`<${Table} label="roles" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ role) => role.name} />`;
}

export const NewRole = () => html`<${EditRole} />`;

/** What a request that changes the role takes. @param {any} role */
const specOf = ({ permissions, description }) => ({ permissions, description });

/** @param {{role?: any}} props */
function EditRole({ role }) {
  const [known, setKnown] = useState(/** @type {any} */ (null));
  const [name, setName] = useState("");
  const [permissions, setPermissions] = useState([NEW_PERMISSION]);
  const [description, setDescription] = useState("");
  const opened = () => {
    setKnown(role && specOf(role));
    setName(role?.name ?? "");
    setPermissions(role?.permissions.map((/** @type {any} */ one) => ({ scope: "*", ...one })) ?? [NEW_PERMISSION]);
    setDescription(role?.description ?? "");
  };
  const save = () => {
    const body = { permissions, description };
    return role ? replace(`/roles/${part(name)}`, body, known, specOf) : post("/roles", { ...body, name: name.trim() });
  };
  return html`<${Action} needs=${role ? "PUT /roles/{role_name}" : "POST /roles"} label=${role ? "Edit" : "New role"} title=${role ? `Edit ${role.name}` : "New role"} kind=${role ? "" : "primary"} icon=${role ? "" : "deploy"}
    command=${["role", role ? "update" : "create", name || "NAME", ...permissions.flatMap((one) => ["--permission", written({ ...one, scope: one.scope || "namespace/NAME" })])]} opened=${opened} run=${save} done=${`${name} saved`} wide>
    ${!role && html`<${Field} label="Name" value=${name} set=${setName} required more=${{ autofocus: true }} />`}
    <${Permissions} value=${permissions} set=${setPermissions} />
    <${Field} label="Description" value=${description} set=${setDescription} />
  <//>`;
}
