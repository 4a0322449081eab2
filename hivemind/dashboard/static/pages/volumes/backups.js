// How a volume is backed up: with its stack under the backup policy, or by schedules of its own.

import { withQuery } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Facts, Panel } from "../../parts/page.js";
import { Loading, Problem, RunStatus, prose } from "../../parts/state.js";
import { CheckStatus, LastTime, NoPolicy, SetUpLink } from "../backups/stack.js";
import { NewSchedule, Schedules } from "./schedules.js";

/** @param {{volume: any}} props */
export function VolumeBackups({ volume }) {
  const { namespace } = volume;
  const seesPolicy = may("GET /backups/stacks", namespace) && !volume.snapshot;
  const { rows, error } = useRows(seesPolicy ? withQuery("/backups/stacks", { name: namespace }) : null, { every: 10 });
  const backup = rows?.[0];
  const link = backup && (backup.status === "unprotected" ? html`<${SetUpLink} />` : html`<a class="button" href=${to("backups", namespace)}>Back up or restore</a>`);
  const seesSchedules = may("GET /backup-schedules", namespace);
  if (!seesPolicy && !seesSchedules) return null;
  return html`<${Panel} title="Backups" actions=${link}>
      <${Problem} error=${error} />
      ${backup ? html`<${Coverage} volume=${volume} backup=${backup} />` : seesPolicy && !rows && !error && html`<${Loading} />`}
      ${may("POST /backup-schedules", namespace) &&
      html`<details class="more-fields">
        <summary>Back up this volume separately</summary>
        <p class="faint">A schedule of its own can have another target, or make database dumps.</p>
        <${NewSchedule} volume=${volume} />
      </details>`}
    <//>
    ${seesSchedules && html`<${Schedules} volume=${volume} />`}`;
}

/** @param {{volume: any, backup: any}} props `backup`: that of the volume's stack */
function Coverage({ volume, backup }) {
  if (backup.status === "unprotected") return html`<${NoPolicy} />`;
  if (backup.settings.exclude.includes(volume.name)) return html`<p>This volume is excluded from the backups of ${backup.name}.</p>`;
  const gap = backup.unprotected.find((/** @type {any} */ data) => data.name === volume.name);
  if (gap && !gap.pending) return html`<p class="caution" role="note">The backups of ${backup.name} do not have this volume: ${prose(gap.reason)}</p>`;
  return html`<${Facts} rows=${[
    ["Covered by", `the backups of ${backup.name}`],
    ["Status", html`<${RunStatus} of=${backup.status} />`],
    ["Last good backup", gap ? "none with this volume yet" : html`<${LastTime} at=${backup.last_success_at} />`],
    ["Check", backup.last && html`<${CheckStatus} check=${backup.check} />`],
    ["Note", backup.message && prose(backup.message)],
  ]} />`;
}
