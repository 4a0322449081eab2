// The list of stacks, and the page of one stack with its tabs.

import { part } from "../core/api.js";
import { html } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { Advice } from "../parts/advice.js";
import { since } from "../parts/columns.js";
import { Logs } from "../parts/logs.js";
import { WaitingOperations } from "../parts/operations.js";
import { Nested, Page, Waiting } from "../parts/page.js";
import { READ_SETTINGS } from "../parts/stack-settings.js";
import { Empty, Meter, Problem } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { App } from "./app.js";
import { Addresses, listAddresses } from "./apps.js";
import { AddService, EditService } from "./deploy.js";
import { Jobs } from "./jobs.js";
import { Contents } from "./stacks/contents.js";
import { HeaderActions } from "./stacks/controls.js";
import { Data } from "./stacks/data.js";
import { Domains } from "./stacks/domains.js";
import { History, HistoryEntry } from "./stacks/history.js";
import { NewStackLink } from "./stacks/new-link.js";
import { Previews } from "./stacks/previews.js";
import { Protection } from "./stacks/protection.js";
import { Settings } from "./stacks/settings.js";
import { StackSentence, StackStatus } from "./stacks/sites.js";
import { Source, shortHash } from "./stacks/source.js";
import { Variables } from "./stacks/variables.js";

/** @param {string} url */
const isOpenable = (url) => !url.includes("*");

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Stack", value: (stack) => stack.name },
  { title: "Status", wraps: true, value: (stack) => stack.summary.status, show: (stack) => html`<${StackStatus} stack=${stack} />` },
  { title: "URL", value: (stack) => stack.urls.join(" "), show: (stack) => html`<${Addresses} urls=${stack.urls.filter(isOpenable)} />` },
  {
    title: "Services",
    value: (stack) => stack.apps,
    show: (stack) => html`<${Meter} part=${stack.running_apps} whole=${stack.apps} label="Running services" />`,
  },
  { title: "Data", wide: true, value: (stack) => stack.protection, show: (stack) => html`<${Protection} of=${stack.protection} />` },
  { ...since("Updated", "updated_at"), wide: true },
];

/** Only lists with a stack from a repository have it. @type {import("../parts/table.js").Column} */
const COMMIT = { title: "Commit", value: (stack) => shortHash(stack.source?.commit_hash) };

/** @param {{path: string[]}} props */
export const Stacks = ({ path }) => (path.length ? html`<${Stack} key=${path[0]} name=${path[0]} open=${path[1] ?? ""} rest=${path.slice(2)} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/stacks");
  return html`<${Page} title="Stacks" actions=${html`<${NewStackLink} />`} command=${["stack", "ls"]}>
    <${Table} label="stacks" rows=${rows} error=${error} columns=${rows?.some((stack) => stack.source) ? [...COLUMNS, COMMIT] : COLUMNS} id=${(/** @type {any} */ stack) => stack.name} href=${(/** @type {any} */ stack) => to("stacks", stack.name)}
      empty=${html`<${Empty} title="No stacks yet."><p>Deploy a git repository, a compose file, an image or a template.</p><${NewStackLink} /><//>`} />
  <//>`;
}

/** @param {{stack: any, entry: string}} props `entry`: the one to show; "" for the list */
const Deploys = ({ stack, entry }) =>
  entry ? html`<${HistoryEntry} key=${entry} stack=${stack} id=${entry} />` : html`${stack.source && html`<${Source} stack=${stack} />`}<${History} stack=${stack} />${stack.source && html`<${Previews} name=${stack.name} />`}`;

/** @param {{stack: any}} props */
const StackLogs = ({ stack: { name } }) => html`<${Logs} path=${`/stacks/${part(name)}/logs`} parameters=${{ previous: true }} command=${["stack", "logs", name, "--follow", "--previous"]} />`;

/**
 * A tab is shown to those who may do any of `needs`. `aliases` are its URLs in earlier releases.
 * @type {{path: string, name: string, needs: string[], show: any, aliases?: string[], command?: string[]}[]}
 */
const TABS = [
  { path: "", name: "Overview", needs: ["GET /apps/{app_name}"], show: Contents },
  { path: "deploys", name: "Deploys", needs: ["GET /apps/{app_name}"], show: Deploys, aliases: ["history", "previews"], command: ["stack", "history", "--all"] },
  { path: "variables", name: "Variables", needs: [READ_SETTINGS], show: Variables, command: ["env", "ls", "-n"] },
  { path: "domains", name: "Domains", needs: ["GET /domains"], show: Domains, command: ["domain", "ls", "-n"] },
  { path: "data", name: "Data", needs: ["GET /apps/{app_name}"], show: Data, aliases: ["survival"], command: ["stack", "survival"] },
  { path: "logs", name: "Logs", needs: ["GET /apps/{app_name}/logs"], show: StackLogs },
  { path: "settings", name: "Settings", needs: [READ_SETTINGS, "DELETE /apps/{app_name}"], show: Settings, aliases: ["file"] },
];

/** The pages of a stack's members, which open below its header. @type {Map<string, any>} */
const MEMBERS = new Map([["services", App], ["jobs", Jobs]]);

/** Changes of the cluster arrive at once. What changes with time alone matters less while all is well. @param {any} stack */
const choosePeriod = (stack) => (stack?.summary.tone === "good" ? 10 : 3);

/** The page that opens below a stack's header instead of a tab, if any. @param {string} stack @param {string} open @param {string[]} rest as for `Stack` */
function findNestedPage(stack, open, rest) {
  const [first, second = ""] = rest;
  if (open === "settings" && first === "add") return html`<${AddService} stack=${stack} open=${second} />`;
  if (open === "settings" && first === "edit" && second) return html`<${EditService} name=${second} namespace=${stack} />`;
  return first && MEMBERS.has(open) && html`<${MEMBERS.get(open)} key=${first} path=${rest} />`;
}

/** @param {{name: string, open: string, rest: string[]}} props `open`: the path of the tab; `rest`: the parts after it */
function Stack({ name, open, rest }) {
  const { data: stack, error } = useLive(`/stacks/${part(name)}`, { every: choosePeriod });
  const up = /** @type {[string, string][]} */ ([["Stacks", "stacks"]]);
  if (!stack) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const tab = TABS.find((one) => one.path === open || one.aliases?.includes(open)) ?? TABS[0];
  const tabs = TABS.filter((one) => one.needs.some((operation) => may(operation, name))).map((one) => ({ name: one.name, href: to("stacks", name, one.path), here: one === tab }));
  const nested = findNestedPage(name, open, rest);
  const urls = [...new Set([...stack.urls.filter(isOpenable), ...stack.services.flatMap((/** @type {any} */ one) => listAddresses({ ports: one.ports }))])];
  const about = html`${urls.length > 0 && html`<${Addresses} urls=${urls.slice(0, 1)} />`}<${StackSentence} stack=${stack} />`;
  const actions = html`<${HeaderActions} stack=${stack} showsEditor=${tab.show === Settings && (Boolean(nested) || !stack.source)} />`;
  return html`<${Page} title=${name} up=${up} tabs=${tabs} actions=${actions} state=${html`<${StackStatus} stack=${stack} />`} about=${about} command=${tab.command && [...tab.command, name]}>
    <${Problem} error=${error} />
    ${listWarnings(stack).map((text) => html`<${Advice} key=${text} stack=${name} text=${text} />`)}
    <${WaitingOperations} namespace=${name} />
    ${nested ? html`<${Nested.Provider} value=${true}>${nested}<//>` : html`<${tab.show} stack=${stack} entry=${rest[0] ?? ""} />`}
  <//>`;
}

/** What is wrong with the stack's repository, what the stack lacks, and the data that it may lose. @param {any} stack @returns {string[]} */
function listWarnings({ cause, summary, unapplied = [], data_outside_volumes: outside }) {
  // A failure or a deploy in progress explains why the commit or an update is missing, and a rollback is a choice.
  const isExplained = Boolean(cause) || summary.tone === "busy" || summary.status === "rolled_back";
  const lacking = unapplied.filter((/** @type {any} */ one) => !(isExplained && ["commit", "update"].includes(one.kind)));
  // The headline omits why a repository cannot be read, which of its files is ignored, and how to save a held database.
  const reasons = summary.reason && !summary.entry ? [summary.reason] : [];
  return [...new Set([...reasons, ...[...lacking, ...(outside ?? [])].map((one) => one.message)])];
}
