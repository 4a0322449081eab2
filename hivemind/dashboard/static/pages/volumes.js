// The volumes.

import { post } from "../core/api.js";
import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { goAfter, to } from "../core/router.js";
import { may } from "../core/session.js";
import { AppLinks, appsOf } from "../parts/apps.js";
import { NAMESPACE, NODE, since } from "../parts/columns.js";
import { inNamespace } from "../parts/command.js";
import { Action } from "../parts/dialog.js";
import { useFields } from "../parts/form.js";
import { Page } from "../parts/page.js";
import { Empty, Status } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { COPIES, FOLLOW_LAGS, NO_POLICY, noteWarnings, policyFields, readChanges } from "./volumes/copies.js";
import { DatabaseList } from "./volumes/databases.js";
import { KeptCopies } from "./volumes/kept.js";
import { DataStatus, Volume, sizeOf } from "./volumes/volume.js";

/** The apps and jobs that mount a volume, whether they run or not. @param {any} volume */
const listUsers = (volume) => [...appsOf(volume.used_by), ...(volume.reserved_by ?? [])];

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Volume", value: (volume) => volume.name, width: "24%" },
  { title: "Used by", value: (volume) => listUsers(volume).join(", "), show: (volume) => (listUsers(volume).length ? html`<${AppLinks} names=${listUsers(volume)} namespace=${volume.namespace} />` : html`<${Status} of="unused" tone="quiet" />`) },
  { title: "Data", value: (volume) => volume.status, show: (volume) => html`<${DataStatus} volume=${volume} />` },
  { title: "Size limit", value: (volume) => volume.size, show: sizeOf, number: true },
  { title: "Type", value: (volume) => volume.type },
  NODE,
  NAMESPACE,
  since("Created", "created_at"),
];

const WITH_COPIES = [...COLUMNS.slice(0, 3), COPIES, ...COLUMNS.slice(3)];

/** The columns of a list of volumes. @param {any[] | undefined} rows */
export const columnsOf = (rows) => (rows?.some((volume) => volume.replication) ? WITH_COPIES : COLUMNS);

const tabs = (/** @type {string} */ here) =>
  [
    { name: "Volumes", href: "volumes" },
    ...(may("GET /databases") ? [{ name: "Databases", href: "databases" }] : []),
    { name: "Kept copies", href: "kept-copies" },
  ].map((tab) => ({ ...tab, here: tab.href === here }));

/** @param {{path: string[]}} props */
export const Volumes = ({ path: [name, tab = ""] }) => (name ? html`<${Volume} key=${name} name=${name} tab=${tab} />` : html`<${List} />`);

export const Databases = () => html`<${Page} title="Volumes" tabs=${tabs("databases")} command=${["database", "ls"]}><${DatabaseList} /><//>`;

export const Kept = () => html`<${Page} title="Volumes" tabs=${tabs("kept-copies")} command=${["volume", "kept", "ls"]}><${KeptCopies} /><//>`;

function List() {
  const { rows, error } = useRows("/volumes", FOLLOW_LAGS);
  return html`<${Page} title="Volumes" tabs=${tabs("volumes")} actions=${html`<${NewVolume} />`} command=${["volume", "ls"]}>
    <${Table} sorted label="volumes" rows=${rows?.filter((one) => !one.snapshot)} error=${error} columns=${columnsOf(rows)} id=${(/** @type {any} */ volume) => `${volume.namespace}/${volume.name}`}
      href=${(/** @type {any} */ volume) => to("volumes", volume.name, "", volume.namespace)}
      filters=${{ Node: (/** @type {any} */ volume) => volume.node_id, Namespace: (/** @type {any} */ volume) => volume.namespace, Type: (/** @type {any} */ volume) => volume.type }}
      empty=${html`<${Empty} title="No volumes yet."><p>A volume keeps files when the containers of a service are replaced. It is created when a service first mounts it.</p><//>`} />
  <//>`;
}

const FIRST = { name: "", namespace: "default", type: "local", size: "", node: "", path: "", server: "", filesystem: "", ...NO_POLICY };
const TYPES = /** @type {[string, string][]} */ ([
  ["local", "local: on one node"],
  ["hostpath", "hostpath: a directory on one node"],
  ["nfs", "nfs: a directory on a server"],
  ["network", "network: another network filesystem"],
  ["ephemeral", "ephemeral: deleted with its container"],
]);

function NewVolume() {
  const { values: form, field, reset } = useFields(FIRST);
  const remote = ["nfs", "network"].includes(form.type);
  const given = Object.fromEntries(
    Object.entries({ size: form.size, node: remote ? "" : form.node, path: form.type === "local" ? "" : form.path, server: remote ? form.server : "", filesystem: form.type === "network" ? form.filesystem : "" }).filter(([, value]) => value.trim()),
  );
  const policy = readChanges(form.type === "local" ? form : NO_POLICY, NO_POLICY);
  const flags = /** @type {Record<string, string>} */ ({ server: "--from-server" });
  const command = ["volume", "create", form.name || "NAME", ...(form.type === "local" ? [] : ["--type", form.type]), ...Object.entries(given).flatMap(([name, value]) => [flags[name] ?? `--${name}`, value]), ...policy.flags, ...inNamespace(form.namespace)];
  const create = async () => {
    const [name, namespace] = [form.name.trim(), form.namespace.trim()];
    await goAfter(post("/volumes/create", { name, namespace, type: form.type, ...given, ...policy.body }).then(noteWarnings), to("volumes", name, "", namespace));
  };
  return html`<${Action} needs="POST /volumes/create" label="New volume" icon="deploy" kind="primary" command=${command} opened=${() => reset()} run=${create}>
    ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("type", "Type", { type: "choice", options: TYPES })}
    ${field("size", "Size", { hint: "Such as 10G. Leave empty for no limit." })}
    ${!remote && field("node", "Node", { hint: "Leave empty to use the node of the first service that mounts it." })}
    ${form.type === "local" && policyFields(form, field)}
    ${remote && field("server", "Server", { required: true })} ${form.type === "network" && field("filesystem", "Filesystem", { required: true, hint: "Such as cifs." })}
    ${!["local", "ephemeral"].includes(form.type) && field("path", "Directory", { required: true, hint: remote ? "The path that the server exports." : "A path on the node." })}
    ${field("namespace", "Namespace", { required: true })}
  <//>`;
}
