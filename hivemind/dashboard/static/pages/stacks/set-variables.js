// The form for the variables that a next step names, such as the one that a failed service lacks.

import { get, patch } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { Action } from "../../parts/dialog.js";
import { Check, Field } from "../../parts/form.js";
import { EDIT_SETTINGS, forService, settingsPath } from "../../parts/stack-settings.js";
import { looksSecret } from "../../parts/variables.js";

const VALUE = "=VALUE";
/** Stands in a step's template for a variable that the failure does not name. */
const ANY_NAME = "NAME";

/** @param {{stack: string, service: string | null, template: string[], kind: string}} props `template`: the step's `env set` command */
export function SetVariables({ stack, service, template, kind }) {
  const names = template.filter((word) => word.endsWith(VALUE)).map((word) => word.slice(0, -VALUE.length));
  const isNamed = !names.includes(ANY_NAME);
  const first = () => names.map((name) => ({ name: isNamed ? name : "", value: "", secret: template.includes("--secret") || undefined }));
  const [rows, setRows] = useState(/** @type {{name: string, value: string, secret?: boolean}[]} */ (first()));
  const setter = (/** @type {number} */ at, /** @type {string} */ key) => (/** @type {unknown} */ value) => setRows((/** @type {any[]} */ old) => old.map((row, index) => (index === at ? { ...row, [key]: value } : row)));
  const isSecret = (/** @type {any} */ row) => row.secret ?? looksSecret(row.name, row.value || "value");
  const save = async () => {
    // A variable that is stored as a secret stays one, unless the user has chosen otherwise.
    const { variables: known } = await get(settingsPath(stack));
    const wasSecret = (/** @type {any} */ row) => known.some((/** @type {any} */ one) => one.secret && one.name === row.name.trim());
    const variables = Object.fromEntries(rows.map((row) => [row.name.trim(), { value: row.value, secret: row.secret ?? (isSecret(row) || wasSecret(row)) }]));
    return patch(settingsPath(stack), forService(service, { variables }));
  };
  const label = !isNamed ? "Set a variable" : names.length > 1 ? "Set the variables" : `Set ${names[0]}`;
  return html`<${Action} needs=${EDIT_SETTINGS} namespace=${stack} label=${label} confirm="Save" kind=${kind} title=${`${label} for ${service ?? stack}`}
    opened=${() => setRows(first())} run=${save} done=${names.length > 1 ? "Variables saved" : "Variable saved"} command=${template}>
    ${rows.map((row, at) => html`<div key=${at}>
      ${!isNamed && html`<${Field} label="Name" value=${row.name} set=${setter(at, "name")} required more=${{ autofocus: true }} />`}
      <${Field} label=${isNamed ? row.name : "Value"} type="area" value=${row.value} set=${setter(at, "value")} required hint="Used as written, without quotes." more=${{ rows: 2, autofocus: isNamed && at === 0 }} />
      <${Check} label="Secret" value=${isSecret(row)} set=${setter(at, "secret")} hint="Secret values are stored encrypted, and never shown again." />
    </div>`)}
  <//>`;
}
