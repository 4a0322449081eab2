// The git repository that a stack follows: its commit, drift and settings.

import { del, part, post, put } from "../../core/api.js";
import { kindName } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { describeBuild } from "../../parts/build-settings.js";
import { Action } from "../../parts/dialog.js";
import { Facts, Panel } from "../../parts/page.js";
import { MoreFields, useAttempt } from "../../parts/form.js";
import { SecretField } from "../../parts/secret-field.js";
import { FILE, lines, text } from "../../parts/settings.js";
import { useSpec } from "../../parts/spec.js";
import { Ago, Problem, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { GeneratedDockerfile } from "../new-stack/dockerfile.js";
import { FORMATS } from "../new-stack/git.js";
import { specOf } from "../pipelines/form.js";
import { Webhook } from "../pipelines/pipeline.js";

/** @param {string | null} hash */
export const shortHash = (hash) => hash?.slice(0, 10) ?? "";

/** @type {import("../../parts/settings.js").Settings} */
const SOURCE = {
  repository: text("repository_url", "--repository"),
  branch: text("branch", "--branch", "main"),
  path: text("stack_config.path", "--path"),
  format: text("stack_config.format", "--type", "auto"),
  files: lines("stack_config.files", "--file"),
  secret: text("repository_secret", "--repository-secret"),
  poll: text("poll_interval", "--poll-interval"),
  status: text("status_config.type", "--commit-status"),
  variablesSecret: text("stack_config.variables_secret", "--variables-secret"),
};
const SERVERS = [["", "None"], ["github", "GitHub"], ["gitlab", "GitLab"], ["gitea", "Gitea"], ["forgejo", "Forgejo"]];

/**
 * The form that changes how a stack follows its repository; other props are those of `Action`.
 * @param {{pipeline: any} & Record<string, any>} props
 */
function SourceAction({ pipeline, ...action }) {
  const { field, form, open, read, flags } = useSpec(SOURCE);
  const namespace = pipeline.name;
  const save = async () => {
    const spec = await read();
    // A secret or an API address is left over when commit statuses are turned off.
    const body = spec.status_config?.type ? spec : { ...spec, status_config: null };
    return goAfter(put(`/stacks/${part(namespace)}/source`, body), to("stacks", namespace));
  };
  const command = flags === FILE ? undefined : ["stack", "deploy", namespace, ...flags];
  return html`<${Action} wide needs="POST /cicd/pipelines" confirm="Deploy" ...${action} opened=${() => open(specOf(pipeline))} run=${save} command=${command}
    about="The folder is deployed now and after each push, with your permissions.">
    ${form(html`<div class="pair">
      ${field("repository", "Repository", { required: true, hint: "Such as https://github.com/user/repo." })} ${field("branch", "Branch", { required: true })}
      ${field("secret", "Secret", { as: SecretField, namespace, hint: "An access token or SSH key, for private repositories." })}
    </div>
    <${MoreFields}>
      ${field("path", "Folder", { hint: "Leave empty for the root of the repository." })}
      ${field("format", "Build method", { type: "choice", options: FORMATS })}
      ${field("poll", "Polling interval", { hint: "Such as 5m. Leave empty for the default." })}
      ${field("status", "Commit statuses", { type: "choice", options: SERVERS, hint: "Shows each result next to its commit." })}
      ${field("variablesSecret", "Variables from a secret", { as: SecretField, namespace, hint: "A secret in .env format." })}
      ${field("files", "Files", { type: "area", more: { rows: 2 }, hint: "Relative to the folder, one per line. Leave empty for the usual ones." })}
    <//>`)}
  <//>`;
}

/** @type {import("../../parts/table.js").Column[]} */
const DRIFT = [
  { title: "Object", value: (one) => `${kindName(one.kind)} ${one.name}` },
  { title: "Drift", value: (one) => one.change },
  { title: "Fields", wraps: true, value: (one) => one.fields.join(", ") },
];

/** The repository, the deployed commit and what differs from it. @param {{stack: any}} props */
export function Source({ stack: { name, source } }) {
  return html`<${Panel} title="Repository">
    <${Facts} rows=${[
      ["URL", html`<code>${source.repository_url}</code>`],
      ["Branch", source.branch],
      ["Folder", source.path],
      ["Commit", source.local_deploy ? `None: deploy ${source.local_deploy} is from local files` : source.commit_hash && html`<code>${shortHash(source.commit_hash)}</code> ${source.commit_message}`],
      ["Deployed", source.deployed_at && html`<${Ago} at=${source.deployed_at} />`],
      ["Last read", source.seen_at && html`<${Ago} at=${source.seen_at} />`],
      ["Owner", source.owner ?? "a deleted user"],
    ]} />
    ${source.poll_error && html`<p class="problem" role="note">The repository cannot be read: ${prose(source.poll_error)}</p>`}
    ${!source.has_webhook && !source.poll_interval && html`<p class="caution" role="note">Pushes are not deployed yet. <a href=${to("stacks", name, "settings")}>Add a webhook or a polling interval.</a></p>`}
    ${source.drift.length > 0 && html`<${Table} plain label="drift" rows=${source.drift} columns=${DRIFT} id=${(/** @type {any} */ one) => `${one.kind}/${one.name}`} />`}
  <//>`;
}

/** Reads the branch again, and shows how its next deploy is built. @param {{pipeline: any}} props */
function BuildMethod({ pipeline: { name, repository_url, repository_secret, branch, build_config: build, stack_config: config } }) {
  const [found, setFound] = useState(/** @type {any} */ (null));
  const { attempt, busy, error } = useAttempt();
  const body = { repository_url, repository_secret, branch, host_key: build?.host_key || undefined, path: config.path, format: config.format };
  const read = () => attempt(async () => setFound(await post(`/stacks/${part(name)}/inspect`, body)));
  if (!found) return html`<button type="button" class="turn" disabled=${busy} onClick=${read}>Show the build method and Dockerfile</button><${Problem} error=${error} />`;
  return html`<p class=${found.problem ? "problem" : null}>${prose(found.problem || `Commit ${shortHash(found.commit_hash)} is detected as: ${found.summary}.`)}</p>
    ${found.effective_build.build_method && html`<${Facts} rows=${describeBuild(found.effective_build)} />`}
    ${found.dockerfile && html`<${GeneratedDockerfile} found=${found} open />`}`;
}

/** The actions that change how the stack follows its repository. @param {{stack: any}} props */
export function Deploys({ stack: { name, source } }) {
  const [path, query] = [`/cicd/pipelines/${part(name)}`, `?namespace=${part(name)}`];
  const { data: pipeline, error } = useLive(path + query);
  const changes = html`${pipeline && html`<${SourceAction} pipeline=${pipeline} namespace=${name} label="Edit" title=${`Repository of ${name}`} />`}
    <${Webhook} path=${path + query} name=${`${name}/${name}`} where=${[]} namespace=${name} />
    <${Action} needs="DELETE /cicd/pipelines/{id}" namespace=${name} label="Detach" title=${`Detach ${name} from its repository?`} command=${["stack", "detach", name]} done=${`${name} detached`}
      about="Its services keep running, and pushes no longer change them. The build logs and the webhook are deleted."
      run=${() => goAfter(del(`/stacks/${part(name)}/source`), "stacks")} />`;
  return html`<${Problem} error=${error} />
    <${Panel} title="Repository" actions=${changes}>
      <p>The files of this stack are in <code>${source.repository_url}</code>. Push to <b>${source.branch}</b> to change them. Builds are listed under <a href=${to("stacks", name, "deploys")}>Deploys</a>.</p>
      ${pipeline && !pipeline.stack_config.files?.length && html`<${BuildMethod} pipeline=${pipeline} />`}
    <//>`;
}
