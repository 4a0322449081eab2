// One pipeline: its runs and settings.

import { part, post } from "../../core/api.js";
import { pageUrl } from "../../core/connection.js";
import { duration } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { goAfter, to, useNamespace } from "../../core/router.js";
import { since } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action, Delete, Dialog } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Empty, Problem, RunStatus } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { EditPipeline, specOf } from "./form.js";

/** @param {any} run */
const commitOf = (run) => [run.tag || run.commit_hash?.slice(0, 8), run.commit_message?.split("\n")[0]].filter(Boolean).join(" ");

/** @type {import("../../parts/table.js").Column[]} */
const RUNS = [
  { title: "Run", value: (run) => run.number, show: (run) => `#${run.number}` },
  { title: "Status", value: (run) => run.status, show: (run) => html`<${RunStatus} of=${run.status} why=${run.message} />` },
  { title: "Commit", value: commitOf },
  { title: "Author", value: (run) => run.author },
  { title: "Step", value: (run) => run.step },
  since("Started", "start_time"),
  { title: "Duration", value: (run) => run.duration_seconds, show: (run) => (run.duration_seconds === null ? "–" : duration(run.duration_seconds)), number: true },
  { title: "Reason", value: (run) => run.reason },
];

/** @param {{name: string, tab: string}} props */
export function Pipeline({ name, tab }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const path = `/cicd/pipelines/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const { data: pipeline, error } = useLive(path + query);
  const runs = useRows(`${path}/runs${query}`);
  const [tag, setTag] = useState("");
  const up = /** @type {[string, string][]} */ ([["Pipelines", "pipelines"]]);
  if (!pipeline) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const settings = tab === "settings";
  const tabs = [
    { name: "Runs", href: to("pipelines", name, "", namespace), here: !settings },
    { name: "Settings", href: to("pipelines", name, "settings", namespace), here: settings },
  ];
  const actions = html`
    <${Action} needs="POST /cicd/pipelines/{id}/trigger" namespace=${namespace} label="Run" kind="primary" title=${`Run ${name}`} command=${["pipeline", "trigger", name, ...(tag ? ["--tag", tag] : []), "--follow", ...where]}
      opened=${() => setTag("")}
      run=${() => goAfter(post(`${path}/trigger${query}`, tag.trim() ? { tag: tag.trim() } : {}), ({ run_id: run }) => to("pipelines", name, `runs/${run}`, namespace))}>
      <${Field} label="Tag" value=${tag} set=${setTag} hint=${`Leave empty for the latest commit of ${pipeline.branch}.`} more=${{ autofocus: true }} />
    <//>
    <${Webhook} path=${path + query} name=${name} where=${where} namespace=${namespace} />
    <${EditPipeline} pipeline=${pipeline} />
    <${Delete} needs="DELETE /cicd/pipelines/{id}" namespace=${namespace} what="pipeline" name=${name} command=${["pipeline", "delete", name, ...where]}
      about="Its runs are deleted with their logs. The service that it deployed is kept."
      path=${path + query} back="pipelines" />
  `;
  return html`<${Page} title=${name} up=${up} tabs=${tabs} actions=${actions} command=${["pipeline", settings ? "info" : "runs", name, ...where]}
    about=${html`<code>${pipeline.repository_url}</code>, ${pipeline.trigger_config.tags?.length ? `tags ${pipeline.trigger_config.tags.join(", ")}` : `branch ${pipeline.branch}`}`}>
    <${Problem} error=${error} />
    ${settings
      ? html`<${Panel} title="Triggers">
            <${Facts} rows=${[
              ["Paths", pipeline.trigger_config.paths?.join(", ") || pipeline.stack_config?.path || "all"],
              ["Tags", pipeline.trigger_config.tags?.join(", ")],
              ["Schedule", pipeline.trigger_config.schedule],
              ["SSH host key", pipeline.host_key_fingerprints?.join(", ")],
              ["Polling", pipeline.poll_interval ? `every ${pipeline.poll_interval}` : "no"],
              ["Deploys", pipeline.stack_config ? html`<a href=${to("stacks", name)}>the stack ${name}</a>` : pipeline.deployment_config ? (pipeline.deployment_config.app ?? name) : "nothing"],
            ]} />
          <//>
          <${Panel} title="Spec"><pre tabindex="0">${JSON.stringify(specOf(pipeline), null, 2)}</pre><//>`
      : html`<${Table} label="runs" rows=${runs.rows} error=${runs.error} columns=${RUNS} id=${(/** @type {any} */ run) => run.id} filters=${{ Status: (/** @type {any} */ run) => run.status }}
          href=${(/** @type {any} */ run) => to("pipelines", name, `runs/${run.id}`, namespace)}
          empty=${html`<${Empty} title="No runs yet."><p>Run it now, or add a webhook to run it on every push.</p><//>`} />`}
  <//>`;
}

/** @param {{path: string, name: string, where: string[], namespace: string}} props */
export function Webhook({ path, name, where, namespace }) {
  const [made, setMade] = useState(/** @type {any} */ (null));
  return html`<${Action} needs="POST /cicd/pipelines/{id}/webhook" namespace=${namespace} label="Webhook" title="New webhook" command=${["pipeline", "webhook", name, ...where]}
      about="The git server calls its URL after each push. This replaces the URL and secret of the previous webhook."
      run=${async () => setMade(await post(path.replace("?", "/webhook?")))} />
    ${made &&
    html`<${Dialog} title="Webhook" wide close=${() => setMade(null)}>
      <p>Enter these in the settings of the repository, with push events and JSON as content type. The secret is not shown again.</p><br />
      <${Facts} rows=${[
        ["URL", html`<code class="value">${pageUrl(made.path.slice(1)).href}</code>`],
        ["Secret", html`<code class="value">${made.secret}</code>`],
        ["GitLab signing token", html`<code class="value">${made.signing_token}</code>`],
      ]} />
    <//>`}`;
}
