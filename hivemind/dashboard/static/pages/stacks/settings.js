// The settings of a stack: its variables and domains with their sources, and what is set for its services.

import { patch } from "../../core/api.js";
import { HIDDEN, isCredential } from "../../core/differences.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { Action } from "../../parts/dialog.js";
import { Check, useFields } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { routeName, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem } from "../../parts/state.js";
import { AddDomain } from "../domains/add.js";

const NEEDS = "PUT /apps/{app_name}";
/** @type {Record<string, string>} */
const SOURCES = { setting: "setting", files: "from the files", template: "from the template", secret: "from a secret", manual: "manual change, until the next deploy" };
/** @type {Record<string, string>} */
const RESOURCES = { cpu: "CPU request", memory: "memory request", cpu_limit: "CPU limit", memory_limit: "memory limit" };

/** @param {any} row */
const describeSource = (row) => [SOURCES[row.source], row.overrides && "overrides the files", row.unused && "unused"].filter(Boolean).join(", ");

/** @param {string | null} service @param {any} change */
const forService = (service, change) => (service ? { services: { [service]: change } } : change);

/** @param {{stack: any}} props */
export function Settings({ stack }) {
  const { name } = stack;
  const { data, error } = useLive(settingsPath(name), { every: 5 });
  const [reveals, setReveals] = useState(false);
  if (!data) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const remove = (/** @type {string} */ what, /** @type {any} */ body, /** @type {any} */ props) =>
    html`<${Action} needs=${NEEDS} namespace=${name} label="Remove" kind="danger" title=${`Remove ${what}?`} done=${`Removing ${what}`} run=${() => patch(settingsPath(name), body)} ...${props} />`;
  const isHidden = (/** @type {any} */ row) => row.secret || (!reveals && isCredential({ field: `env.${row.name}`, after: row.value }));
  const services = data.services.filter((/** @type {any} */ row) => row.spec || row.replicas !== null || Object.keys(row.resources).length);
  const addService = `deploy?namespace=${encodeURIComponent(name)}`;
  return html`
    <${Problem} error=${error} />
    <${Panel} title="Variables" actions=${html`<${SetVariable} stack=${stack} />`}>
      <p class="faint">Settings override the stack's files, and every deploy keeps them. A change redeploys the running version, without a build.</p>
      <ul class="rows" aria-label="variables">
        ${!data.variables.length && html`<li class="faint">No variables.</li>`}
        ${data.variables.map(
          (/** @type {any} */ row) => html`<li key=${`${row.service} ${row.name}`}>
            <span class="grow"><code>${row.name}=${isHidden(row) ? HIDDEN : row.value}</code></span>
            <span class="faint">${row.service ?? "stack"}; ${describeSource(row)}</span>
            ${row.source === "setting" &&
            remove(row.name, forService(row.service, { variables: { [row.name]: null } }), {
              about: "The value in the stack's files applies again, if there is one.",
              command: ["env", "unset", row.name, "-n", name, ...(row.service ? ["--service", row.service] : [])],
            })}
          </li>`,
        )}
      </ul>
      ${data.variables.some((/** @type {any} */ row) => !row.secret && isCredential({ field: `env.${row.name}`, after: row.value })) &&
      html`<${Check} label="Show values that look like passwords" value=${reveals} set=${setReveals} />`}
    <//>
    <${Panel} title="Domains" actions=${html`<${AddDomain} namespace=${name} />`}>
      <ul class="rows" aria-label="domains">
        ${!data.routes.length && html`<li class="faint">No domains.</li>`}
        ${data.routes.map((/** @type {any} */ row) => {
          const shown = routeName(row.route).replace(/\/$/, "");
          return html`<li key=${`${row.service} ${shown} ${row.route.exact}`}>
            <span class="grow">${shown}</span>
            <span class="faint">${row.service}; ${describeSource(row)}</span>
            ${["setting", "manual"].includes(row.source) &&
            remove(shown, forService(row.service, { remove_routes: [routeName(row.route)] }), {
              about: "The nodes stop serving it.",
              command: ["domain", "rm", routeName(row.route), row.service, "-n", name],
            })}
          </li>`;
        })}
      </ul>
    <//>
    <${Panel} title="Services" actions=${html`<a class="button" href=${addService}>Add a service</a>`}>
      <ul class="rows" aria-label="services">
        ${!services.length && html`<li class="faint">To set replicas and limits, edit a service.</li>`}
        ${services.map((/** @type {any} */ row) => {
          const amounts = Object.entries(row.resources).map(([key, value]) => `${RESOURCES[key]} ${value}`);
          const facts = [row.spec && "added service", row.replicas !== null && `replicas ${row.replicas}`, ...amounts, row.unused && "unused"];
          const resources = Object.fromEntries(Object.keys(row.resources).map((key) => [key, null]));
          return html`<li key=${row.name}>
            <span class="grow">${row.name}</span>
            <span class="faint">${facts.filter(Boolean).join(", ")}</span>
            ${row.spec
              ? remove(row.name, forService(row.name, { spec: null }), { about: "The service is deleted with its settings. Its volumes are kept." })
              : remove(`the limits and replicas of ${row.name}`, forService(row.name, { replicas: null, resources }), { label: "Reset", title: `Reset the limits and replicas of ${row.name}?`, about: "The values in the stack's files apply again." })}
          </li>`;
        })}
      </ul>
    <//>
  `;
}

/** @param {{stack: any}} props */
function SetVariable({ stack }) {
  const { values, field, reset } = useFields({ name: "", value: "", service: "", secret: false });
  const names = [...stack.services, ...(stack.jobs ?? [])].map((/** @type {any} */ one) => one.name);
  const name = values.name.trim();
  const change = { variables: { [name]: { value: values.value, secret: values.secret || undefined } } };
  const flags = [...(values.service ? ["--service", values.service] : []), ...(values.secret ? ["--secret"] : [])];
  return html`<${Action} needs=${NEEDS} namespace=${stack.name} label="Set a variable" confirm="Save" kind="primary" opened=${() => reset()} done=${`Setting ${name}`}
    command=${["env", "set", values.secret ? name || "NAME" : `${name || "NAME"}=${values.value}`, "-n", stack.name, ...flags]} run=${() => patch(settingsPath(stack.name), forService(values.service, change))}>
    ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("value", "Value", { type: "area", more: { rows: 2 } })}
    ${field("service", "For", { type: "choice", options: [["", "the stack's files"], ...names], hint: "A stack variable is interpolated in the files, and stands in for .env. A service gets its variables directly." })}
    ${field("secret", "Secret", { hint: "Stored encrypted, and never shown again." })}
  <//>`;
}
