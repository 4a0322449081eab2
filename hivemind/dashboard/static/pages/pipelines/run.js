// One run of a pipeline, with its steps and their log.

import { part, post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { goAfter, to, useNamespace } from "../../core/router.js";
import { may } from "../../core/session.js";
import { inNamespace } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Ago, Duration, Problem, RunStatus } from "../../parts/state.js";
import { StepLog } from "./log.js";

const ENDED = ["success", "failed", "canceled"];

/** Counts of 0 are left out in the answer. @param {Record<string, number>} tests */
const countsOf = ({ passed = 0, failed = 0, skipped = 0 }) => `${passed} passed, ${failed} failed, ${skipped} skipped`;

/** @param {{pipeline: string, id: string}} props */
export function Run({ pipeline, id }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const path = `/cicd/pipelines/${part(pipeline)}/runs/${part(id)}`;
  const query = `?namespace=${part(namespace)}`;
  const { data: run, error } = useLive(path + query, { every: 5 });
  const [step, setStep] = useState("");
  const up = /** @type {[string, string][]} */ ([["Pipelines", "pipelines"], [pipeline, to("pipelines", pipeline, "", namespace)]]);
  if (!run) return html`<${Waiting} title="Run" up=${up} error=${error} />`;
  const ended = ENDED.includes(run.status);
  const actions = ended
    ? html`<${Action} needs="POST /cicd/pipelines/{id}/runs/{run_id}/rerun" namespace=${namespace} label="Run again" kind="primary" title=${`Run #${run.number} again`}
        about="It builds the same commit with the current settings." command=${["pipeline", "rerun", pipeline, id, ...where]}
        run=${() => goAfter(post(`${path}/rerun${query}`), ({ run_id: next }) => to("pipelines", pipeline, `runs/${next}`, namespace))} />`
    : html`<${Action} needs="POST /cicd/pipelines/{id}/runs/{run_id}/cancel" namespace=${namespace} label="Cancel" kind="danger" title=${`Cancel run #${run.number}?`}
        about="A deployment that has already started continues." command=${["pipeline", "cancel", pipeline, id, ...where]} run=${() => post(`${path}/cancel${query}`)} done="Run canceled" />`;
  return html`<${Page} title=${`Run #${run.number}`} up=${up} actions=${actions} state=${html`<${RunStatus} of=${run.status} />`} about=${run.message || null}>
    <${Problem} error=${error} />
    <${Panel} title="Build">
      <${Facts} rows=${[
        ["Commit", run.commit_hash && html`<code>${run.commit_hash.slice(0, 12)}</code> ${run.commit_message?.split("\n")[0]}`],
        ["Author", run.author],
        ["Tag", run.tag],
        ["Reason", run.reason],
        ["Started", html`<${Ago} at=${run.start_time} />`],
        ["Node", run.node_id],
        ["Image", run.image && html`<code class="value">${run.image}</code>`],
        ["Tests", run.tests && countsOf(run.tests)],
      ]} />
      ${(run.tests?.failures ?? []).map((/** @type {string} */ failure) => html`<pre key=${failure}>${failure}</pre>`)}
    <//>
    ${run.steps.length > 0 && html`<div class="steps" role="group" aria-label="Steps">
      ${run.steps.map((/** @type {any} */ one, /** @type {number} */ at) => {
        const last = at === run.steps.length - 1;
        const state = one.duration_seconds === null && !ended ? "running" : last && ended && run.status !== "success" ? run.status : "success";
        return html`<button key=${one.name} type="button" aria-pressed=${step === one.name} onClick=${() => setStep(step === one.name ? "" : one.name)}>
          <${RunStatus} of=${state} /><b>${one.name}</b><span class="faint"><${Duration} from=${one.start_time} seconds=${one.duration_seconds} running=${state === "running"} /></span>
        </button>`;
      })}
    </div>`}
    ${may("GET /cicd/pipelines/{id}/runs/{run_id}/log", namespace) && html`<${StepLog} path=${`${path}/log${query}`} step=${step} command=${["pipeline", "logs", pipeline, id, "--follow", ...where]} />`}
  <//>`;
}
