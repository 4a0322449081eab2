// One line on a stack's data: its last backup, and whether it survives the loss of a node.

import { part, withQuery } from "../../../core/api.js";
import { plural } from "../../../core/format.js";
import { html } from "../../../core/html.js";
import { useLive, useRows } from "../../../core/live.js";
import { to } from "../../../core/router.js";
import { may } from "../../../core/session.js";
import { Ago, Problem } from "../../../parts/state.js";
import { listGaps } from "../../backups/stack.js";

const NAMED = 2;

/** @param {string[]} names */
const nameVolumes = (names) => (names.length > NAMED ? plural(names.length, names.every((name) => name.startsWith("/")) ? "path" : "volume") : names.join(" and "));

/** @param {any} backup the stack's backup status @param {any[]} fates of its volumes, which may have their own schedules @returns {[string, any]} the tone and the text */
export function describeBackup(backup, fates) {
  if (backup?.last_success_at) {
    const gaps = listGaps(backup).map((one) => one.name);
    const hasNewerFailed = backup.last?.status === "failed" && backup.last.point !== backup.last_good_point;
    const flaws = [gaps.length > 0 && `without ${nameVolumes(gaps)}`, hasNewerFailed && "a newer one failed", backup.check?.status === "damaged" && "the check found damage"].filter(Boolean);
    return [flaws.length ? "busy" : "good", html`Last backup <${Ago} at=${backup.last_success_at} />${flaws.map((text) => `, ${text}`)}`];
  }
  const times = fates.map((fate) => fate.backed_up_at).filter(Boolean).sort();
  const lacking = fates.filter((fate) => !fate.backed_up_at).map((fate) => fate.name);
  if (times.length) return [lacking.length ? "busy" : "good", html`Last backup <${Ago} at=${times[0]} />${lacking.length > 0 && `, without ${nameVolumes(lacking)}`}`];
  return backup?.last?.status === "failed" ? ["bad", "No backup: the last attempt failed"] : ["busy", "No backup yet"];
}

/** @param {any[]} fates of the stack's volumes @param {string} protection the stack's @returns {[string, string]} the tone and the text */
export function describeSurvival(fates, protection) {
  const name = (/** @type {string} */ outcome) => nameVolumes([...new Set(fates.filter((fate) => fate.outcome === outcome).map((fate) => fate.name))]);
  if (name("lost")) return ["busy", `No replica of ${name("lost")}: losing a node loses data`];
  if (name("unknown")) return ["quiet", `Unknown whether ${name("unknown")} would survive the loss of a node`];
  // Host paths and the volumes of stopped services and jobs have no forecast.
  if (!protection.startsWith("copies")) return ["busy", "Not all data has a replica: losing a node can lose data"];
  if (name("waits")) return ["busy", `Survives the loss of a node, but ${name("waits")} would need a manual failover`];
  return fates.length ? ["good", "Survives the loss of a node"] : ["quiet", "Replicated"];
}

/** @param {{stack: any}} props */
export function DataSafety({ stack: { name, protection, data_outside_volumes: outside } }) {
  const hasData = protection !== "stateless";
  const [seesBackups, seesVolumes] = ["GET /backups/stacks", "GET /volumes"].map((operation) => hasData && may(operation, name));
  const backups = useRows(seesBackups ? withQuery("/backups/stacks", { name }) : null, { every: 30 });
  const survival = useLive(seesVolumes ? `/stacks/${part(name)}/survival` : null, { every: 30 });
  if (hasData && !seesBackups && !seesVolumes) return null;
  const fates = survival.data?.fates.filter((/** @type {any} */ fate) => fate.kind === "volume") ?? [];
  const loose = outside?.flatMap((/** @type {any} */ one) => one.paths) ?? [];
  const facts = hasData
    ? [backups.rows && (survival.data || !seesVolumes) && describeBackup(backups.rows[0], fates), survival.data && describeSurvival(fates, protection)]
    : [loose.length ? ["busy", `No backup of ${nameVolumes(loose)}: outside a volume`] : ["quiet", "No volumes to protect. Files written inside containers are not kept."]];
  return html`<section class="panel safety" aria-label="Data protection">
    <h2>Data</h2>
    ${facts.filter(Boolean).map(([tone, text]) => html`<span class=${`status ${tone}`}><span>${text}</span></span>`)}
    <${Problem} error=${backups.error ?? survival.error} />
    <a class="more" href=${to("stacks", name, "data")}>Details</a>
  </section>`;
}
