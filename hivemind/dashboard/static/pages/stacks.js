// The stacks, which are compose projects.

import { part, post } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { since } from "../parts/columns.js";
import { Action, Delete } from "../parts/dialog.js";
import { Check } from "../parts/form.js";
import { Icon } from "../parts/icon.js";
import { Logs } from "../parts/logs.js";
import { WaitingOperations } from "../parts/operations.js";
import { Page, Waiting } from "../parts/page.js";
import { Empty, Meter, Problem } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { ComposeForm } from "./deploy/compose-form.js";
import { Contents } from "./stacks/contents.js";
import { findRolledBackDraft } from "./stacks/drafts.js";
import { History, HistoryEntry } from "./stacks/history.js";
import { FileNote } from "./stacks/last-deploy.js";
import { Previews } from "./stacks/previews.js";
import { Protection, Survival } from "./stacks/protection.js";
import { Settings } from "./stacks/settings.js";
import { StackSentence, StackStatus } from "./stacks/sites.js";
import { Deploys, SourceAction, shortHash } from "./stacks/source.js";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Stack", value: (stack) => stack.name },
  { title: "Status", wraps: true, value: (stack) => stack.summary.status, show: (stack) => html`<${StackStatus} stack=${stack} />` },
  {
    title: "Services",
    value: (stack) => stack.apps,
    show: (stack) => html`<${Meter} part=${stack.running_apps} whole=${stack.apps} label="Running services" />`,
  },
  { title: "Data", wide: true, value: (stack) => stack.protection, show: (stack) => html`<${Protection} of=${stack.protection} />` },
  since("Updated", "updated_at"),
];

/** Only lists with a stack from a repository have it. @type {import("../parts/table.js").Column} */
const COMMIT = { title: "Commit", value: (stack) => shortHash(stack.source?.commit_hash) };

/** @param {{path: string[]}} props */
export const Stacks = ({ path }) => (path.length ? html`<${Stack} key=${path[0]} name=${path[0]} tab=${path[1] ?? ""} entry=${path[2] ?? ""} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/stacks");
  const deploy = may("POST /deploy") && html`<a class="button primary" href="deploy/compose"><${Icon} name="deploy" />Deploy a compose file</a>`;
  return html`<${Page} title="Stacks" actions=${html`<${SourceAction} label="Deploy from git" />${deploy}`} command=${["stack", "ls"]}>
    <${Table} label="stacks" rows=${rows} error=${error} columns=${rows?.some((stack) => stack.source) ? [...COLUMNS, COMMIT] : COLUMNS} id=${(/** @type {any} */ stack) => stack.name} href=${(/** @type {any} */ stack) => to("stacks", stack.name)}
      empty=${html`<${Empty} title="No stacks yet."><p>A stack runs the services of a compose file in its own namespace.</p>${deploy}<//>`} />
  <//>`;
}

/** @param {{name: string, tab: string, entry: string}} props `entry`: the one that the history shows; "" for the list */
function Stack({ name, tab, entry }) {
  const { data: stack, error } = useLive(`/stacks/${part(name)}`, { every: 3 });
  const [volumes, setVolumes] = useState(false);
  const up = /** @type {[string, string][]} */ ([["Stacks", "stacks"]]);
  if (!stack) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const tabs = [
    { path: "", name: "Overview", needs: "GET /apps/{app_name}" },
    stack.source ? { path: "file", name: "Repository", needs: "GET /cicd/pipelines/{id}" } : { path: "file", name: "Compose file", needs: "POST /deploy" },
    { path: "settings", name: "Settings", needs: "POST /deploy" },
    { path: "history", name: "History", needs: "GET /apps/{app_name}" },
    { path: "logs", name: "Logs", needs: "GET /apps/{app_name}/logs" },
    { path: "survival", name: "Survival", needs: "GET /apps/{app_name}" },
    ...(stack.source ? [{ path: "previews", name: "Previews", needs: "GET /apps/{app_name}" }] : []),
  ]
    .filter((one) => may(one.needs, name))
    .map((one) => ({ name: one.name, href: to("stacks", name, one.path), here: one.path === tab }));
  const statuses = stack.services.map((/** @type {any} */ service) => service.status);
  const isStopped = stack.status === "scaled_down";
  const actions = html`
    ${(isStopped || stack.status === "partly_stopped" || statuses.includes("scaled_down") || statuses.includes("failed")) &&
    html`<${Action} needs="POST /apps/{app_name}/start" namespace=${name} label="Start" kind=${isStopped ? "primary" : ""} done=${`Starting ${name}`} run=${() => post(`/stacks/${part(name)}/start`)} />`}
    ${!isStopped &&
    (statuses.length > 0 || stack.jobs?.length > 0) &&
    html`<${Action} needs="POST /apps/{app_name}/stop" namespace=${name} label="Stop" title=${`Stop ${name}?`} command=${["stack", "stop", name]} done=${`Stopping ${name}`}
        about="All its services stop until you start or deploy it again. Settings and volumes are kept." run=${() => post(`/stacks/${part(name)}/stop`)} />
      <${Action} needs="POST /restart" namespace=${name} label="Restart" title=${`Restart ${name}?`} command=${["stack", "restart", name]} done=${`Restarting ${name}`}
        about="The containers of all its services are replaced, and stopped services start." run=${() => post(`/stacks/${part(name)}/restart`)} />`}
    ${stack.can_revert &&
    !["queued", "applying", "finishing", "rolling_back"].includes(stack.last_deploy?.status) &&
    !stack.source &&
    html`<${Action} needs="PUT /apps/{app_name}" namespace=${name} label="Roll back" title=${`Roll back ${name}?`} command=${["stack", "rollback", name]} done=${`Rolling back ${name}`}
      about="All services return to their state before the last deploy. Volume data is kept, and a second rollback undoes this one." run=${() => post(`/stacks/${part(name)}/revert`)} />`}
    ${tab !== "file" && !stack.source && may("POST /deploy", name) && html`<a class="button" href=${to("stacks", name, "file")}>Edit</a>`}
    <${Delete} needs="DELETE /apps/{app_name}" namespace=${name} what="stack" name=${name}
      about=${`All its services are stopped and removed.${stack.source ? " It is disconnected from its repository." : ""}`} command=${["stack", "rm", name, ...(volumes ? ["--volumes"] : [])]}
      path=${`/stacks/${part(name)}`} parameters=${{ volumes: volumes || undefined, secrets: volumes || undefined }} back="stacks">
      <${Check} label="Delete its volumes and their data, too" hint="Its secrets and config files are deleted with them." value=${volumes} set=${setVolumes} />
    <//>
  `;
  return html`<${Page} title=${name} up=${up} tabs=${tabs} actions=${actions} state=${html`<${StackStatus} stack=${stack} />`} about=${html`<${StackSentence} stack=${stack} />`} command=${tab === "history" ? ["stack", "history", name, "--all"] : !tab || tab === "survival" ? ["stack", tab || "info", name] : undefined}>
    <${Problem} error=${error} />
    <${WaitingOperations} namespace=${name} />
    <${Tab} stack=${stack} tab=${tab} entry=${entry} />
  <//>`;
}

/** @param {{stack: any, tab: string, entry: string}} props */
function Tab({ stack, tab, entry }) {
  const { name } = stack;
  switch (tab) {
    case "logs":
      return html`<${Logs} path=${`/stacks/${part(name)}/logs`} command=${["stack", "logs", name, "--follow"]} />`;
    case "file":
      return stack.source ? html`<${Deploys} stack=${stack} />` : html`<${FileNote} stack=${stack} /><${ComposeForm} stack=${name} draft=${findRolledBackDraft(stack)} />`;
    case "history":
      return entry ? html`<${HistoryEntry} key=${entry} stack=${stack} id=${entry} />` : html`<${History} stack=${stack} />`;
    case "settings":
      return html`<${Settings} stack=${stack} />`;
    case "previews":
      return html`<${Previews} name=${name} />`;
    case "survival":
      return html`<${Survival} title="What stops if a machine fails" path=${`/stacks/${part(name)}/survival`} namesNodes />`;
    default:
      return html`<${Contents} stack=${stack} />`;
  }
}
