// The copies of a volume on other nodes: their state, their settings, and the promotion of one.

import { part, patch, post } from "../../core/api.js";
import { duration, exactDuration, exactly } from "../../core/format.js";
import { html, useEffect, useState } from "../../core/html.js";
import { NODE } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action, note } from "../../parts/dialog.js";
import { Field, useFields } from "../../parts/form.js";
import { Facts, Panel } from "../../parts/page.js";
import { Ago, Loading, Problem, Status, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** The options of `useLive` and `useRows` for volumes. A lag changes without an event. */
export const FOLLOW_LAGS = { every: (/** @type {any} */ data) => ((data?.volumes ?? [data]).some((/** @type {any} */ one) => one?.replication) ? 3 : undefined) };

/** @type {Record<string, string>} */
const TONES = { writing: "good", ready: "good", syncing: "busy", unknown: "quiet" };

const formatLag = (/** @type {number} */ seconds) => (seconds < 10 ? `${seconds.toFixed(1)} s` : duration(seconds));
const lagOf = (/** @type {any} */ copy) => (copy.role === "writer" ? "" : copy.lag_s === null ? "unknown" : formatLag(copy.lag_s));

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  NODE,
  { title: "State", value: (copy) => copy.state, show: (copy) => html`<${Status} of=${copy.state} tone=${TONES[copy.state] ?? "bad"} />` },
  { title: "Lag", value: (copy) => copy.lag_s, show: lagOf, number: true, small: true },
  { title: "Role", value: (copy) => copy.role },
  { title: "Zone", value: (copy) => copy.zone },
  { title: "Data up to", value: (copy) => copy.data_at, show: (copy) => exactly(copy.data_at) },
];

/** The column of a list of volumes. @type {import("../../parts/table.js").Column} */
export const COPIES = {
  title: "Copies",
  value: (volume) => volume.replication?.ready,
  show: ({ replication }) => {
    if (!replication) return "";
    const { ready, wanted, copies } = replication;
    const lags = copies.filter((/** @type {any} */ copy) => copy.role === "copy").map(lagOf);
    return html`<${Status} of=${`${ready} of ${wanted}`} tone=${ready >= wanted ? "good" : copies.length ? "bad" : "quiet"} why=${lags.length ? `lag ${lags.join(", ")}` : ""} />`;
  },
};

const goalOf = (/** @type {any} */ move) => (move.reason === "pool" ? "the storage pool" : move.to ? `node ${move.to}` : "another node");

/** The panel of a volume's page; nothing if the volume has no copies and awaits none. @param {{volume: any}} props */
export function Copies({ volume }) {
  const { replication } = volume;
  if (!replication) return volume.awaits_replica && html`<${Panel} title="Copies"><p>${prose(volume.progress?.stage === "blocked" ? volume.progress.message : "A replica is added automatically once the cluster has three nodes, if another node can run its services and has room.")}</p><//>`;
  const { move, failed_move: failed, pending_failover: pending, last_failover: last } = replication;
  const lossless = last?.lossless_databases?.join(", ");
  return html`<${Panel} title="Copies">
    ${pending && html`<p class=${pending.problem ? "problem" : "warning"} role="status">${prose(pending.problem ? `No automatic failover: ${pending.problem}.` : "A failover is about to start.")}</p>`}
    ${!move && failed && html`<p class="warning">${prose(`The volume did not move to ${goalOf(failed)}: ${failed.problem}.`)}</p>`}
    <${Facts} rows=${[
      ["Ready", `${replication.ready} of ${replication.wanted}`],
      ["Failover", !pending && (replication.auto_failover ? `automatic, if the lag is below ${exactDuration(replication.max_loss)}` : prose(`not automatic: ${replication.manual_because}`))],
      ["Progress", volume.progress && prose(volume.progress.message)],
      ["Copied with", replication.copied_with.join(", ")],
      ["Move", move && html`to ${goalOf(move)} (${move.stage}), started <${Ago} at=${move.since} />`],
      ["Last failover", last && html`<${Ago} at=${last.at} />, from ${last.former_node_id} to ${last.node_id}, with ${lossless ? "other files than the database's" : "the data"} up to ${exactly(last.data_at)}`],
      ["Lost in that failover", last && `${last.kept_responses ? "no write that a durable response acknowledged; of other data, " : ""}${lossless ? `no acknowledged commit of ${lossless}; in other files, ` : ""}up to ${formatLag(last.lag_s)} of writes${last.most_lost_s > last.lag_s ? `, or ${formatLag(last.most_lost_s)} if ${last.former_node_id} was only cut off` : ""}`],
    ]} />
    <${Table} plain label="copies" rows=${replication.copies} columns=${COLUMNS} id=${(/** @type {any} */ copy) => copy.node_id} empty=${html`<p class="nothing">Copies are made when the volume has data.</p>`} />
  <//>`;
}

export const NO_POLICY = { copies: "", pooled: false, max_loss: "", failover: "auto" };

/** The fields of a form with the values of `NO_POLICY`. @param {any} form @param {(name: any, label: string, props?: any) => any} field */
export const policyFields = (form, field) =>
  html`${field("copies", "Copies", { type: "number", more: { min: 1, max: 9 }, hint: "The number of nodes with the data, including the one that writes. A copy is not a backup." })}
  ${Number(form.copies) > 1
    ? html`${field("failover", "Failover", { type: "choice", options: [["auto", "automatic"], ["manual", "only when a user promotes a copy"]] })}
      ${form.failover === "auto" && field("max_loss", "Maximum loss", { hint: "Failover is automatic only if the replication lag is below this, such as 30s." })}`
    : field("pooled", "Keep the data in the storage pool", { hint: "For instant snapshots and a size limit. Replicated volumes are always in the pool." })}`;

/** The fields in which a form differs from `before`, as the body of a request and as flags. @param {any} form @param {any} before */
export function readChanges(form, before) {
  const changed = Object.keys(before).filter((name) => form[name] !== before[name] && String(form[name]).trim());
  const body = Object.fromEntries(changed.map((name) => [name, name === "copies" ? Number(form[name]) : form[name]]));
  const flags = changed.flatMap((name) => (name === "pooled" ? [form.pooled ? "--pooled" : "--no-pooled"] : [`--${name.replace("_", "-")}`, form[name]]));
  return { body, flags };
}

/** Shows the warnings of an answer. @param {any} answer */
export function noteWarnings(answer) {
  for (const warning of answer.warnings ?? []) note(warning, { bad: true });
}

/** @param {{volume: any}} props */
export function EditCopies({ volume }) {
  const { name, namespace } = volume;
  const present = { copies: String(volume.copies), pooled: volume.pooled, max_loss: `${volume.max_loss}s`, failover: volume.failover, size: String(volume.size ?? "") };
  // What another user changes while the dialog is open is not sent back.
  const [before, setBefore] = useState(present);
  const { values: form, field, reset } = useFields(present);
  const { body, flags } = readChanges({ ...form, size: form.size.trim() || (before.size && "0") }, before);
  const restarts = !volume.in_pool && volume.status !== "empty" && (Number(form.copies) > 1 || form.pooled);
  const open = () => {
    setBefore(present);
    reset(present);
  };
  const save = async () => flags.length && patch(`/volumes/${part(name)}?namespace=${part(namespace)}`, body);
  return html`<${Action} needs="PATCH /volumes/{volume_name}" namespace=${namespace} label="Edit" title=${`Edit ${name}`} command=${["volume", "update", name, ...flags, ...inNamespace(namespace)]} opened=${open} run=${save} done=${`${name} updated`}>
    ${policyFields(form, field)} ${(volume.in_pool || !volume.node_id) && field("size", "Size", { hint: "Such as 10G. Leave empty for no limit." })}
    ${restarts && html`<p class="warning">The data moves into the storage pool, which restarts its services once.</p>`}
    ${Number(form.copies || before.copies) < Number(before.copies) && html`<p class="warning">Copies beyond this number are deleted.</p>`}
  <//>`;
}

/** The button for a volume whose writer is lost. The panel shows the result. @param {{volume: any}} props */
export function Promote({ volume }) {
  const { name, namespace } = volume;
  const [node, setNode] = useState("");
  const [writer, ...copies] = volume.replication?.copies ?? [];
  if (!copies.length || writer.state === "writing") return null;
  const path = `/volumes/${part(name)}/promote?namespace=${part(namespace)}`;
  const options = [["", "the newest"], ...copies.map((/** @type {any} */ copy) => [copy.node_id, `on ${copy.node_id}: ${copy.state}${copy.lag_s === null ? "" : `, ${formatLag(copy.lag_s)} old`}`])];
  return html`<${Action} needs="POST /volumes/{volume_name}/promote" namespace=${namespace} label="Promote" kind="danger" title=${`Promote a copy of ${name}?`}
    command=${["volume", "promote", name, ...(node ? [node] : []), ...inNamespace(namespace)]} opened=${() => setNode("")} run=${() => post(path, { node })} done=${`Promotion of ${name} started`}>
    <${Field} label="Copy" type="choice" options=${options} value=${node} set=${setNode} />
    <${Loss} key=${node} path=${path} node=${node} />
  <//>`;
}

/** What a promotion would lose. @param {{path: string, node: string}} props */
function Loss({ path, node }) {
  const [{ plan, error }, setAnswer] = useState(/** @type {{plan?: any, error?: Error}} */ ({}));
  useEffect(() => {
    post(path, { node, dry_run: true }).then(
      (plan) => setAnswer({ plan }),
      (error) => setAnswer({ error }),
    );
  }, [path, node]);
  if (!plan) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  return html`<p>${prose(plan.loss)}</p>${plan.warnings.map((/** @type {string} */ warning) => html`<p key=${warning} class="warning">${prose(warning)}</p>`)}`;
}
