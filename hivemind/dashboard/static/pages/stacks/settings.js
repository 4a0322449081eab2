// A stack's Settings tab: its source, what is set for its services, and its deletion.

import { part } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { may } from "../../core/session.js";
import { Delete } from "../../parts/dialog.js";
import { Check } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { READ_SETTINGS, RemoveSetting, forService, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem } from "../../parts/state.js";
import { ComposeForm } from "../deploy/compose-form.js";
import { findRolledBackDraft } from "./drafts.js";
import { FileNote } from "./last-deploy.js";
import { Deploys } from "./source.js";

/** @type {Record<string, string>} */
const RESOURCES = { cpu: "CPU request", memory: "memory request", cpu_limit: "CPU limit", memory_limit: "memory limit" };

/** @param {{stack: any}} props */
export function Settings({ stack }) {
  const { name } = stack;
  return html`
    ${stack.source
      ? may("GET /cicd/pipelines/{id}", name) && html`<${Deploys} stack=${stack} />`
      : may("POST /deploy", name) && html`<div class="source"><${FileNote} stack=${stack} /><${ComposeForm} stack=${name} draft=${findRolledBackDraft(stack)} /></div>`}
    ${may(READ_SETTINGS, name) && html`<${Services} stack=${stack} />`}
    ${may("DELETE /apps/{app_name}", name) &&
    html`<${Panel} title="Delete the stack" actions=${html`<${DeleteStack} stack=${stack} />`}><p class="faint">Its volumes are kept, unless you choose to delete them, too.</p><//>`}
  `;
}

/** @param {{stack: any}} props */
function Services({ stack: { name, services } }) {
  const { data, error } = useLive(settingsPath(name), { every: 5 });
  if (!data) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const running = new Set(services.map((/** @type {any} */ one) => one.name));
  const saved = new Map(data.services.filter((/** @type {any} */ row) => row.spec || row.replicas !== null || Object.keys(row.resources).length).map((/** @type {any} */ row) => [row.name, row]));
  const names = [...new Set([...running, ...saved.keys()])].sort();
  return html`<${Panel} title="Services" actions=${html`<a class="button" href=${`deploy?namespace=${part(name)}`}>Add a service</a>`}>
    <${Problem} error=${error} />
    <ul class="entries" aria-label="services">
      ${!names.length && html`<li class="nothing">No services.</li>`}
      ${names.map((service) => html`<li key=${service}>
        <div><p><b>${service}</b></p><p class="faint">${saved.has(service) ? describeService(saved.get(service)) : "replicas and limits from the files"}</p></div>
        <div class="row-actions">
          ${running.has(service) && html`<a class="button" href=${`deploy?app=${part(service)}&namespace=${part(name)}`}>Edit</a>`}
          ${saved.has(service) && html`<${ResetService} stack=${name} row=${saved.get(service)} />`}
        </div>
      </li>`)}
    </ul>
  <//>`;
}

/** @param {any} row */
function describeService(row) {
  const amounts = Object.entries(row.resources).map(([key, value]) => `${RESOURCES[key]} ${value}`);
  return [row.spec && "added service", row.replicas !== null && `replicas ${row.replicas}`, ...amounts, row.unused && "unused"].filter(Boolean).join(", ");
}

/** @param {{stack: string, row: any}} props */
function ResetService({ stack, row }) {
  if (row.spec) return html`<${RemoveSetting} stack=${stack} what=${row.name} change=${forService(row.name, { spec: null })} about="The service is deleted with its settings. Its volumes are kept." />`;
  const resources = Object.fromEntries(Object.keys(row.resources).map((key) => [key, null]));
  return html`<${RemoveSetting} stack=${stack} what=${`the limits and replicas of ${row.name}`} change=${forService(row.name, { replicas: null, resources })}
    label="Reset" title=${`Reset the limits and replicas of ${row.name}?`} about="The values in the stack's files apply again." />`;
}

/** @param {{stack: any}} props */
function DeleteStack({ stack: { name, source } }) {
  const [volumes, setVolumes] = useState(false);
  return html`<${Delete} needs="DELETE /apps/{app_name}" namespace=${name} what="stack" name=${name} opened=${() => setVolumes(false)}
    about=${`All its services are stopped and removed.${source ? " It is disconnected from its repository." : ""}`} command=${["stack", "rm", name, ...(volumes ? ["--volumes"] : [])]}
    path=${`/stacks/${part(name)}`} parameters=${{ volumes: volumes || undefined, secrets: volumes || undefined }} back="stacks">
    <${Check} label="Delete its volumes and their data, too" hint="Its secrets and config files are deleted with them." value=${volumes} set=${setVolumes} />
  <//>`;
}
