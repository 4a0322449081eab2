// The services and jobs of a stack, each with its saved fields.

import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to, toEditor } from "../../core/router.js";
import { Panel } from "../../parts/page.js";
import { words } from "../../parts/settings.js";
import { RemoveSetting, forService, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem } from "../../parts/state.js";

/** @type {Record<string, string>} */
const RESOURCES = { cpu: "CPU request", memory: "memory request", cpu_limit: "CPU limit", memory_limit: "memory limit" };
const NO_SETTINGS = { replicas: null, resources: {} };

/** @param {{stack: any}} props */
export function Services({ stack: { name, services, jobs = [] } }) {
  const { data, error } = useLive(settingsPath(name), { every: 5 });
  if (!data) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  /** The pages that edit them, by name. @type {Map<string, string>} */
  const editors = new Map([
    ...services.map((/** @type {any} */ one) => [one.name, toEditor(one.name, name)]),
    ...jobs.map((/** @type {any} */ one) => [one.name, to("jobs", one.name, "settings", name)]),
  ]);
  const saved = new Map(data.services.filter((/** @type {any} */ row) => row.spec || row.extends || listFields(row).length).map((/** @type {any} */ row) => [row.name, row]));
  const names = [...new Set([...editors.keys(), ...saved.keys()])].sort();
  return html`<${Panel} title="Services" actions=${html`<a class="button" href=${to("stacks", name, "settings/add")}>Add a service</a>`}>
    <${Problem} error=${error} />
    <ul class="entries" aria-label="services">
      ${!names.length && html`<li class="nothing">No services.</li>`}
      ${names.map((service) => html`<${Service} key=${service} stack=${name} row=${saved.get(service) ?? { ...NO_SETTINGS, name: service }} editor=${editors.get(service)} />`)}
    </ul>
  <//>`;
}

/** @param {{stack: string, row: any, editor?: string}} props */
function Service({ stack, row, editor }) {
  const { name } = row;
  const fields = listFields(row);
  const origin = row.extends ? `extends ${row.extends}` : row.spec ? "added service" : "from the files";
  return html`<li>
    <div><p><b>${name}</b></p><p class="faint">${origin}${row.unused && ", unused"}</p></div>
    <div class="row-actions">
      ${editor && html`<a class="button" href=${editor}>Edit</a>`}
      ${(row.spec || row.extends) && html`<${RemoveSetting} stack=${stack} what=${name} change=${forService(name, { spec: null })} about="The service is deleted with its settings. Its volumes are kept." />`}
    </div>
    ${fields.length > 0 &&
    html`<ul class="entries saved" aria-label=${`settings of ${name}`}>
      ${fields.map(({ field, title, text, change }) => html`<li key=${field}>
        <div><span class="faint">${title}</span> ${text === null ? "is removed" : html`<code>${text}</code>`}</div>
        <div class="row-actions">
          <${RemoveSetting} stack=${stack} label="Reset" kind="" what=${`the setting ${field} of ${name}`} title=${`Reset ${title} of ${name}?`} change=${forService(name, change)}
            about=${explainReset(row, field)} command=${["unset", name, field, "-n", stack]} />
        </div>
      </li>`)}
    </ul>`}
  </li>`;
}

/** @param {any} row @param {string} field */
function explainReset(row, field) {
  if (field === "schedule" && row.extends) return `Without its schedule, ${row.name} becomes a worker, which runs all the time.`;
  const source = row.extends ? `that it gets from ${row.extends}` : row.spec ? "with which the service was added" : "in the stack's files";
  return `The value ${source} applies again, or else the default.${field.startsWith("volumes.") ? " The volume keeps its data, but the service no longer writes to it." : ""}`;
}

/** The saved fields of a service, with the changes that remove them. Variables and domains have their own tabs. @param {any} row */
const listFields = (row) => [
  ...(row.replicas === null ? [] : [{ field: "replicas", title: "replicas", text: String(row.replicas), change: { replicas: null } }]),
  ...Object.entries(row.resources).map(([key, value]) => ({ field: `resources.${key}`, title: RESOURCES[key], text: String(value), change: { resources: { [key]: null } } })),
  ...(row.fields ?? []).map((/** @type {any} */ { field, value }) => ({ field, title: field.replace(".", " "), text: value === null ? null : describe(field, value), change: { unset: [field] } })),
];

/** @param {string} field @param {any} value */
function describe(field, value) {
  if (["args", "command"].includes(field)) return String(words(field).write(value));
  if (field.startsWith("volumes.") && Object.keys(value).length === 2) return value.name;
  return typeof value === "string" ? value : JSON.stringify(value);
}
