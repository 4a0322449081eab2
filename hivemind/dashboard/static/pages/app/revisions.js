// The revisions of an app with their differences, and rollbacks.

import { part } from "../../core/api.js";
import { HIDDEN, differences, isCredential } from "../../core/differences.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { inNamespace } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { Check } from "../../parts/form.js";
import { findStack } from "../../parts/stack-note.js";
import { Ago, Loading, Problem, Status } from "../../parts/state.js";
import { rollBackApp } from "../../parts/workloads.js";

/**
 * Old and new values of fields; null or undefined where there is none.
 * @param {{rows: {field: string, before?: string | null, after?: string | null}[], values?: boolean}} props `values`: whether passwords are shown
 */
export function Changes({ rows: given, values = false }) {
  const hide = (/** @type {string | null | undefined} */ value) => (typeof value === "string" ? HIDDEN : value);
  const rows = given.map((row) => (isCredential(row) && !values ? { ...row, before: hide(row.before), after: hide(row.after) } : row));
  const marked = (/** @type {string} */ sign, /** @type {string} */ field, /** @type {string} */ value) => value.split("\n").map((line) => `${sign} ${field}: ${line}\n`).join("");
  return html`<pre class="diff" tabindex="0">${rows.map(
    ({ field, before, after }) => html`<span>
      ${typeof before === "string" && html`<del>${marked("-", field, before)}</del>`}${typeof after === "string" && html`<ins>${marked("+", field, after)}</ins>`}
    </span>`,
  )}</pre>`;
}

/** @param {{before: any, after: any, values?: boolean}} props `values`: as for `Changes` */
export const Differences = ({ before, after, values = false }) => {
  const rows = differences(before, after);
  return rows.length ? html`<${Changes} rows=${rows} values=${values} />` : html`<p class="nothing">No settings changed.</p>`;
};

/** The spec of a revision, with the versions of config files and secrets that its replicas get. @param {any} revision */
function withVersions(revision) {
  const versions = ["config_versions", "secret_versions"].filter((key) => Object.keys(revision?.[key] ?? {}).length);
  return { ...revision?.spec, ...Object.fromEntries(versions.map((key) => [key, revision[key]])) };
}

/** @param {{app: any}} props */
export function Revisions({ app }) {
  const { name, namespace } = app;
  const [values, setValues] = useState(false);
  const { rows, error } = useRows(`/apps/${part(name)}/history?namespace=${part(namespace)}`);
  if (!rows) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const current = rows.find((row) => row.current);
  const hides = rows.some((row) => differences({}, row.spec).some(isCredential));
  // The first tab shows the rollout.
  const back = (/** @type {number} */ number) => goAfter(rollBackApp(app, number), to("apps", name, "", namespace));
  // A rollback of one service would leave its workers on other code, and the next deploy would undo it.
  const stack = findStack(app);
  return html`${stack && html`<p class="faint">To return to an earlier version, roll back <a href=${to("stacks", stack, "deploys")}>a deploy of stack ${stack}</a>.</p><br />`}
  ${hides && html`<div class="tools"><${Check} label="Show passwords" value=${values} set=${setValues} /></div>`}
  <ol class="revisions">
    ${rows.map((row, at) => {
      const before = rows[at + 1];
      return html`<li key=${row.number} class="panel">
        <header>
          <h2>Revision ${row.number}</h2>
          ${row.current && html`<${Status} of="current" tone="good" />`}
          <span class="faint"><${Ago} at=${row.created_at} /></span>
          <div class="actions">
            ${!row.current &&
            !stack &&
            html`<${Action} needs="POST /apps/{app_name}/rollback" namespace=${namespace} label="Roll back" title=${`Roll back to revision ${row.number}`} wide
              command=${["app", "rollback", name, "--to", row.number, ...inNamespace(namespace)]} done="Rollback started"
              run=${() => back(row.number)}>
              <p>The rollback changes these settings:</p>
              <${Differences} before=${withVersions(current)} after=${{ ...withVersions(row), replicas: current?.spec.replicas }} values=${values} />
            <//>`}
          </div>
        </header>
        <p class="faint">${row.summary}</p>
        <${Differences} before=${withVersions(before)} after=${withVersions(row)} values=${values} />
      </li>`;
    })}
  </ol>`;
}
