// Groups, whose members have their roles in addition to their own.

import { part, post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { actions, since } from "../../parts/columns.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Check, Field } from "../../parts/form.js";
import { replace } from "../../parts/spec.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { useRoles } from "./list.js";

const useUsers = () => useRows(may("GET /users") ? "/users" : null, { fields: "id,username" }).rows ?? [];

export function Groups() {
  const { rows, error } = useRows("/groups");
  const users = useUsers();
  const names = (/** @type {any} */ group) => group.members.map((/** @type {string} */ id) => users.find((user) => user.id === id)?.username ?? id).join(", ");
  const columns = [
    { title: "Group", value: (/** @type {any} */ group) => group.name },
    { title: "Roles", value: (/** @type {any} */ group) => group.roles.join(", ") },
    { title: "Members", value: names },
    since("Created", "created_at"),
    actions(
      (group) => html`<${EditGroup} group=${group} />
        <${Delete} needs="DELETE /groups/{group_name}" what="group" name=${group.name} about="Its members lose the roles that they get from this group." command=${["group", "delete", group.name]} path=${`/groups/${part(group.name)}`} />`,
    ),
  ];
  return html`<${Table} label="groups" rows=${rows} error=${error} columns=${columns} id=${(/** @type {any} */ group) => group.name}
    empty=${html`<${Empty} title="No groups yet."><p>A group gives several users the same roles.</p><//>`} />`;
}

export const NewGroup = () => html`<${EditGroup} />`;

/** What a request that changes the group takes. @param {any} group */
const specOf = ({ roles, members }) => ({ roles, members });

/** @param {{group?: any}} props */
function EditGroup({ group }) {
  const [known, setKnown] = useState(/** @type {any} */ (null));
  const [name, setName] = useState("");
  const [roles, setRoles] = useState(/** @type {string[]} */ ([]));
  const [members, setMembers] = useState(/** @type {string[]} */ ([]));
  const allRoles = useRoles();
  const users = useUsers();
  const opened = () => {
    setKnown(group && specOf(group));
    setName(group?.name ?? "");
    setRoles(group?.roles ?? []);
    setMembers(group?.members ?? []);
  };
  const command = ["group", group ? "update" : "create", name || "NAME", ...roles.flatMap((one) => ["--role", one]), ...members.flatMap((one) => ["--member", one])];
  return html`<${Action} needs=${group ? "PUT /groups/{group_name}" : "POST /groups"} label=${group ? "Edit" : "New group"} title=${group ? `Edit ${group.name}` : "New group"} kind=${group ? "" : "primary"} icon=${group ? "" : "deploy"} command=${command}
    opened=${opened} run=${() => (group ? replace(`/groups/${part(name)}`, { roles, members }, known, specOf) : post("/groups", { name: name.trim(), roles, members }))} done=${`${name} saved`}>
    ${!group && html`<${Field} label="Name" value=${name} set=${setName} required more=${{ autofocus: true }} />`}
    <${Choices} legend="Roles" options=${allRoles.map((role) => [role, role])} chosen=${roles} set=${setRoles} /> <${Choices} legend="Members" options=${users.map((user) => [user.id, user.username])} chosen=${members} set=${setMembers} />
  <//>`;
}

/** @param {{legend: string, options: [string, string][], chosen: string[], set: (chosen: string[]) => void}} props */
const Choices = ({ legend, options, chosen, set }) =>
  html`<fieldset><legend>${legend}</legend>
    ${options.map(([value, name]) => html`<${Check} key=${value} label=${name} value=${chosen.includes(value)} set=${(/** @type {boolean} */ on) => set(on ? [...chosen, value] : chosen.filter((one) => one !== value))} />`)}
  </fieldset>`;
