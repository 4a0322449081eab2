// The form of a pipeline, new or existing.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { goAfter, to } from "../../core/router.js";
import { inNamespace } from "../../parts/command.js";
import { text } from "../../parts/settings.js";
import { MoreFields } from "../../parts/form.js";
import { SecretField } from "../../parts/secret-field.js";
import { SpecAction, replace } from "../../parts/spec.js";

/** @type {import("../../parts/settings.js").Settings} */
const PIPELINE = {
  name: text("name", "--name"),
  namespace: text("namespace", "--namespace", "default"),
  repository: text("repository_url", "--repository"),
  branch: text("branch", "--branch", "main"),
  secret: text("repository_secret", "--repository-secret"),
  image: text("build_config.docker_image", "--docker-image"),
  build: text("build_config.build_command", "--build-command"),
  test: text("test_config.test_command", "--test-command"),
  reports: text("test_config.reports_path", "--reports-path"),
  schedule: text("trigger_config.schedule", "--schedule"),
  poll: text("poll_interval", "--poll-interval"),
  deploys: { path: "deployment_config", flag: (deploys) => (deploys ? [] : ["--no-deploy"]), write: (config) => Boolean(config), read: () => ({}) },
};

/** @param {any} field @param {string} namespace */
const usual = (field, namespace) => html`${field("repository", "Repository", { required: true, hint: "Such as https://github.com/user/repo or git@github.com:user/repo." })} ${field("branch", "Branch", { required: true })}
  ${field("secret", "Secret", { as: SecretField, namespace, hint: "An access token or SSH key, for private repositories." })} ${field("image", "Image", { hint: "The image that runs the commands, such as node:22." })}
  ${field("build", "Build command", { type: "area", more: { rows: 2 }, hint: "Such as npm ci && npm run build." })} ${field("test", "Test command", { type: "area", more: { rows: 2 }, hint: "Such as npm test." })}
  <${MoreFields}>${field("reports", "Test reports", { hint: "The JUnit file or directory that the tests write." })} ${field("schedule", "Schedule", { hint: "Such as @daily. Leave empty to run only on new commits." })}
  ${field("poll", "Polling interval", { hint: "How often to check for new commits, such as 5m. Leave empty to rely on a webhook." })}<//>`;

export function NewPipeline() {
  const create = (/** @type {any} */ spec) => goAfter(post("/cicd/pipelines", spec), to("pipelines", spec.name, "", spec.namespace));
  return html`<${SpecAction} needs="POST /cicd/pipelines" label="New pipeline" icon="deploy" kind="primary" command=${["pipeline", "create"]} settings=${PIPELINE} spec=${{ deployment_config: {} }} save=${create}
    fields=${(/** @type {any} */ field, /** @type {any} */ values) => html`<div class="pair">
        ${field("name", "Name", { required: true, hint: "Also the name of the service that it deploys.", more: { autofocus: true } })} ${field("namespace", "Namespace", { required: true })} ${usual(field, values.namespace)}
      </div>
      ${field("deploys", "Build the Dockerfile and deploy the image")}`} />`;
}

/** What a request that changes the pipeline takes. @param {any} pipeline */
export function specOf(pipeline) {
  const { id, created_at, updated_at, last_run_status, last_run_message, last_run_at, host_key_fingerprints, ...spec } = pipeline;
  // An empty deployment_config or stack_config means something: the pipeline deploys.
  const says = (/** @type {[string, any]} */ [name, value]) => ["deployment_config", "stack_config"].includes(name) ? value !== null : !["null", '""', "{}", "[]"].includes(JSON.stringify(value));
  return Object.fromEntries(Object.entries(spec).filter(says));
}

/** @param {{pipeline: any}} props */
export function EditPipeline({ pipeline }) {
  const { name, namespace } = pipeline;
  const save = (/** @type {any} */ spec, /** @type {any} */ known) => replace(`/cicd/pipelines/${part(name)}?namespace=${part(namespace)}`, spec, known, specOf);
  return html`<${SpecAction} needs="PUT /cicd/pipelines/{id}" namespace=${namespace} label="Edit" title=${`Edit ${name}`} command=${["pipeline", "update", "--name", name, ...inNamespace(namespace)]} settings=${PIPELINE} spec=${specOf(pipeline)} save=${save} done=${`${name} updated`}
    about="Changes apply from the next run." fields=${(/** @type {any} */ field) => html`<div class="pair">${usual(field, namespace)}</div>${!pipeline.stack_config && field("deploys", "Build the Dockerfile and deploy the image")}`} />`;
}
