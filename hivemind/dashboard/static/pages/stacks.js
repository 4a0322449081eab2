// The list of stacks, and the page of one stack with its tabs.

import { part, post } from "../core/api.js";
import { html } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { since } from "../parts/columns.js";
import { Action } from "../parts/dialog.js";
import { Logs } from "../parts/logs.js";
import { WaitingOperations } from "../parts/operations.js";
import { Page, Waiting } from "../parts/page.js";
import { READ_SETTINGS } from "../parts/stack-settings.js";
import { Empty, Meter, Problem, prose } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { Contents } from "./stacks/contents.js";
import { Data } from "./stacks/data.js";
import { Domains } from "./stacks/domains.js";
import { History, HistoryEntry } from "./stacks/history.js";
import { NewStackLink } from "./stacks/new-link.js";
import { Previews } from "./stacks/previews.js";
import { Protection } from "./stacks/protection.js";
import { Revert, RollBack } from "./stacks/roll-back.js";
import { Settings } from "./stacks/settings.js";
import { StackSentence, StackStatus } from "./stacks/sites.js";
import { shortHash } from "./stacks/source.js";
import { Variables } from "./stacks/variables.js";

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
export const Stacks = ({ path }) => (path.length ? html`<${Stack} key=${path[0]} name=${path[0]} open=${path[1] ?? ""} entry=${path[2] ?? ""} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/stacks");
  return html`<${Page} title="Stacks" actions=${html`<${NewStackLink} />`} command=${["stack", "ls"]}>
    <${Table} label="stacks" rows=${rows} error=${error} columns=${rows?.some((stack) => stack.source) ? [...COLUMNS, COMMIT] : COLUMNS} id=${(/** @type {any} */ stack) => stack.name} href=${(/** @type {any} */ stack) => to("stacks", stack.name)}
      empty=${html`<${Empty} title="No stacks yet."><p>Deploy a git repository, a compose file, an image or a template.</p><${NewStackLink} /><//>`} />
  <//>`;
}

/** @param {{stack: any, entry: string}} props `entry`: the one to show; "" for the list */
const Deploys = ({ stack, entry }) =>
  entry ? html`<${HistoryEntry} key=${entry} stack=${stack} id=${entry} />` : html`<${History} stack=${stack} />${stack.source && html`<${Previews} name=${stack.name} />`}`;

/** @param {{stack: any}} props */
const StackLogs = ({ stack: { name } }) => html`<${Logs} path=${`/stacks/${part(name)}/logs`} command=${["stack", "logs", name, "--follow"]} />`;

/**
 * A tab is shown to those who may do any of `needs`. `aliases` are its URLs in earlier releases.
 * @type {{path: string, name: string, needs: string[], show: any, aliases?: string[], command?: string[]}[]}
 */
const TABS = [
  { path: "", name: "Overview", needs: ["GET /apps/{app_name}"], show: Contents, command: ["stack", "info"] },
  { path: "deploys", name: "Deploys", needs: ["GET /apps/{app_name}"], show: Deploys, aliases: ["history", "previews"], command: ["stack", "history", "--all"] },
  { path: "variables", name: "Variables", needs: [READ_SETTINGS], show: Variables, command: ["env", "ls", "-n"] },
  { path: "domains", name: "Domains", needs: ["GET /domains"], show: Domains, command: ["domain", "ls", "-n"] },
  { path: "data", name: "Data", needs: ["GET /apps/{app_name}"], show: Data, aliases: ["survival"], command: ["stack", "survival"] },
  { path: "logs", name: "Logs", needs: ["GET /apps/{app_name}/logs"], show: StackLogs },
  { path: "settings", name: "Settings", needs: [READ_SETTINGS, "DELETE /apps/{app_name}"], show: Settings, aliases: ["file"] },
];

/** @param {{name: string, open: string, entry: string}} props `open`: the path of the tab */
function Stack({ name, open, entry }) {
  const { data: stack, error } = useLive(`/stacks/${part(name)}`, { every: 3 });
  const up = /** @type {[string, string][]} */ ([["Stacks", "stacks"]]);
  if (!stack) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const tab = TABS.find((one) => one.path === open || one.aliases?.includes(open)) ?? TABS[0];
  const tabs = TABS.filter((one) => one.needs.some((operation) => may(operation, name))).map((one) => ({ name: one.name, href: to("stacks", name, one.path), here: one === tab }));
  return html`<${Page} title=${name} up=${up} tabs=${tabs} actions=${html`<${Actions} stack=${stack} />`} state=${html`<${StackStatus} stack=${stack} />`} about=${html`<${StackSentence} stack=${stack} />`}
    command=${tab.command && [...tab.command, name]}>
    <${Problem} error=${error} />
    ${stack.unapplied?.slice(1).map((/** @type {any} */ one) => html`<p class="caution" role="note" key=${one.message}>${prose(one.message)}</p>`)}
    ${stack.data_outside_volumes?.map((/** @type {any} */ one) => html`<p class="caution" role="note" key=${one.service}>${prose(one.message)}</p>`)}
    <${WaitingOperations} namespace=${name} />
    <${tab.show} stack=${stack} entry=${entry} />
  <//>`;
}

/** @param {{stack: any}} props */
function Actions({ stack }) {
  const { name } = stack;
  const statuses = stack.services.map((/** @type {any} */ service) => service.status);
  const isStopped = stack.status === "scaled_down";
  return html`
    ${(isStopped || stack.status === "partly_stopped" || statuses.includes("scaled_down") || statuses.includes("failed")) &&
    html`<${Action} needs="POST /apps/{app_name}/start" namespace=${name} label="Start" kind=${isStopped ? "primary" : ""} done=${`Starting ${name}`} run=${() => post(`/stacks/${part(name)}/start`)} />`}
    ${!isStopped &&
    (statuses.length > 0 || stack.jobs?.length > 0) &&
    html`<${Action} needs="POST /apps/{app_name}/stop" namespace=${name} label="Stop" title=${`Stop ${name}?`} command=${["stack", "stop", name]} done=${`Stopping ${name}`}
        about="All its services stop until you start or deploy it again. Settings and volumes are kept." run=${() => post(`/stacks/${part(name)}/stop`)} />
      <${Action} needs="POST /restart" namespace=${name} label="Restart" title=${`Restart ${name}?`} command=${["stack", "restart", name]} done=${`Restarting ${name}`}
        about="The containers of all its services are replaced, and stopped services start." run=${() => post(`/stacks/${part(name)}/restart`)} />`}
    ${stack.last_deploy?.number > 1
      ? html`<${RollBack} stack=${name} disabled=${["queued", "applying", "finishing", "rolling_back"].includes(stack.last_deploy.status)} />`
      : stack.can_revert && !stack.source && html`<${Revert} stack=${name} />`}
  `;
}
