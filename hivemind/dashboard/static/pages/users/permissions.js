// The permissions of a role, each chosen from three lists.

import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { Field } from "../../parts/form.js";
import { Icon } from "../../parts/icon.js";

/** @typedef {{resource: string, verb: string, scope: string}} Permission */

const NAMESPACED = "apps backups jobs containers logs services volumes secrets config-files certificates deployments alerts events".split(" ");
/** `python -m scripts.clients` writes this list. */
const OF_CLUSTER = "nodes cluster metrics users roles groups api-keys audit network-policies images security-policies tenants alert-receivers silences cloud-providers cloud-instances node-pools addresses login-providers".split(" ");
const VERBS = { "*": "Full access", read: "View", create: "Create", update: "Update", delete: "Delete", exec: "Open a terminal" };
/** The scope of a namespace whose name is still to be typed. */
const UNNAMED = "namespace/";

/** Without a scope, so that nobody grants the whole cluster by leaving a field alone. @type {Permission} */
export const NEW_PERMISSION = { resource: "*", verb: "*", scope: "" };

/** @param {string} scope */
const describeScope = (scope) => (scope === "*" ? "Whole cluster" : scope.replace(/^namespace\//, "").replace(/^tenant\//, "Tenant "));

/** Such as "Full access in shop" or "View (logs) in the whole cluster". @param {Permission} permission */
export const describePermission = ({ resource, verb, scope = "*" }) =>
  `${VERBS[/** @type {"*"} */ (verb)]}${resource === "*" ? "" : ` (${resource})`} in ${scope === "*" ? "the whole cluster" : describeScope(scope)}`;

/** @param {{value: Permission[], set: (value: Permission[]) => void}} props */
export function Permissions({ value, set }) {
  const namespaces = useRows("/namespaces", { fields: "name" }).rows ?? [];
  const tenants = useRows(may("GET /tenants") ? "/tenants" : null, { fields: "id" }).rows ?? [];
  const scopes = [...namespaces.map((one) => `namespace/${one.name}`), ...tenants.map((one) => `tenant/${one.id}`), "*"];
  return html`<fieldset class="permissions">
    <legend>Permissions</legend>
    ${value.map(
      (one, at) => html`<${Row} key=${`${at} of ${value.length}`} permission=${one} scopes=${scopes} set=${(/** @type {Permission} */ changed) => set(value.with(at, changed))}
        remove=${value.length > 1 && (() => set(value.toSpliced(at, 1)))} />`,
    )}
    <button type="button" class="turn" onClick=${() => set([...value, { ...NEW_PERMISSION, scope: value.at(-1)?.scope ?? "" }])}>Add a permission</button>
  </fieldset>`;
}

/** @param {{permission: Permission, scopes: string[], set: (permission: Permission) => void, remove: false | (() => void)}} props */
function Row({ permission, scopes, set, remove }) {
  const { resource, verb, scope } = permission;
  const [isTyped, setIsTyped] = useState(scope === UNNAMED);
  const choose = (/** @type {string} */ chosen) => {
    setIsTyped(chosen === UNNAMED);
    set({ ...permission, scope: chosen });
  };
  const places = [...new Set([...scopes, ...(scope && !isTyped ? [scope] : [])])].map((one) => [one, describeScope(one)]);
  // A scope has no effect on what belongs to the whole cluster.
  const resources = [...NAMESPACED, ...OF_CLUSTER.filter((one) => scope === "*" || one === resource)];
  return html`<div class="permission">
    <div>
      <${Field} label="Stack or namespace" type="choice" required options=${[["", "Choose…"], ...places, [UNNAMED, "Another namespace…"]]} value=${isTyped ? UNNAMED : scope} set=${choose} />
      ${isTyped && html`<${Field} label="Namespace name" required value=${scope.slice(UNNAMED.length)} set=${(/** @type {string} */ name) => set({ ...permission, scope: UNNAMED + name.trim() })} />`}
    </div>
    <${Field} label="Access" type="choice" options=${Object.entries(VERBS)} value=${verb} set=${(/** @type {string} */ chosen) => set({ ...permission, verb: chosen })} />
    <${Field} label="Resources" type="choice" options=${[["*", "All"], ...resources]} value=${resource} set=${(/** @type {string} */ chosen) => set({ ...permission, resource: chosen })} />
    ${remove && html`<button type="button" class="icon" aria-label="Remove this permission" onClick=${remove}><${Icon} name="close" /></button>`}
  </div>`;
}
