// The form of a job, new or existing.

import { html } from "../../core/html.js";
import { goAfter, to } from "../../core/router.js";
import { inNamespace } from "../../parts/command.js";
import { mounts, text, variables, words } from "../../parts/settings.js";
import { SpecAction } from "../../parts/spec.js";
import { PinnedImage, SavedNote, findStack } from "../../parts/stack-note.js";
import { setCommand } from "../../parts/stack-settings.js";
import { apply, createJob, edit } from "../../parts/workloads.js";
import { VOLUMES, withGeneratedSecrets, withImage, withoutGeneratedSecrets } from "../deploy/spec.js";

/** @type {import("../../parts/settings.js").Settings} */
const JOB = {
  name: text("name", "--name"),
  namespace: text("namespace", "--namespace", "default"),
  image: text("image", "--image"),
  schedule: text("schedule", "--schedule"),
  zone: text("time_zone", "--time-zone", "UTC"),
  overlap: text("concurrency_policy", "--concurrency-policy", "allow"),
  timeout: text("timeout", "--timeout"),
  env: variables("env", "--env"),
  secrets: mounts("secrets", "--secret"),
  volumes: VOLUMES,
  configs: mounts("configs", "--config"),
  args: words("args"),
};

export const OVERLAPS = { allow: "Allow", forbid: "Skip the new run", replace: "Replace the old run" };

/** @param {any} field */
const usual = (field) => html`${field("image", "Image", { required: true, hint: "Such as busybox:1.36." })} ${field("args", "Arguments", { type: "area", more: { rows: 1 }, hint: "Replace the image's default command (CMD). Quote them as in a shell." })}
  ${field("schedule", "Schedule", { hint: "Such as */5 * * * * or @daily. Leave empty to run it once, now." })} ${field("zone", "Time zone", { hint: "For the schedule, such as Europe/Berlin." })}`;

/** @param {any} field */
const more = (field) => html`<div class="pair">
    ${field("env", "Environment", { type: "area", hint: "As in a .env file. Use secrets for passwords.", more: { rows: 3 } })}
    ${field("secrets", "Secrets", { type: "area", hint: "One per line. KEY=name sets a variable; name mounts the file /run/secrets/name.", more: { rows: 3 } })}
    ${field("volumes", "Volumes", { type: "area", hint: "One per line, such as dumps:/backup. A volume is created if it does not exist.", more: { rows: 2 } })}
    ${field("configs", "Config files", { type: "area", hint: "One per line, such as name:/etc/app.conf.", more: { rows: 2 } })}
    ${field("overlap", "Overlapping runs", { type: "choice", options: Object.entries(OVERLAPS) })} ${field("timeout", "Time limit", { hint: "Per run, such as 30m. Leave empty for no limit." })}
  </div>`;

export function NewJob() {
  const create = (/** @type {any} */ spec) => goAfter(createJob(spec), to("jobs", spec.name, "", spec.namespace));
  return html`<${SpecAction} needs="POST /jobs" label="New job" icon="deploy" kind="primary" command=${["job", "create"]} settings=${JOB} spec=${{}} save=${create}
    about="For a job with a stack's code and variables, choose Add a service in that stack's Settings."
    fields=${(/** @type {any} */ field) => html`<div class="pair">${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("namespace", "Namespace", { required: true })} ${usual(field)}</div>${more(field)}`} />`;
}

/** @param {{job: any}} props */
export function EditJob({ job: { name, namespace, spec } }) {
  const save = (/** @type {any} */ changed, /** @type {any} */ known) => apply(edit("jobs", known, withGeneratedSecrets(withImage(changed, known), known), (job) => job.spec));
  return html`<${SpecAction} needs="PUT /jobs/{name}" namespace=${namespace} label="Edit" title=${`Edit ${name}`} command=${["job", "update", "--name", name, ...inNamespace(namespace)]}
    withFlags=${findStack(spec) ? (/** @type {string[]} */ flags) => setCommand(namespace, name, flags) : undefined} settings=${JOB} spec=${spec} shown=${withoutGeneratedSecrets} save=${save} done=${`${name} updated`}
    about="Runs in progress keep their settings." fields=${(/** @type {any} */ field, /** @type {any} */ values) => html`<${SavedNote} of=${spec} /><div class="pair">${usual(field)}</div><${PinnedImage} before=${spec} after=${values} />${more(field)}`} />`;
}
