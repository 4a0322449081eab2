// The cluster's backup policy.

import { del, patch, post, put } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { Action } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Facts, Panel } from "../../parts/page.js";
import { Ago, Empty, Loading, Problem, Status } from "../../parts/state.js";
import { NO_TARGET, SECRET, readTarget, targetFields } from "./target.js";

const PATH = "/backups/policy";
const PERIODS = /** @type {const} */ (["last", "daily", "weekly", "monthly"]);
const GIB = 2 ** 30;
const NO_PASSPHRASE = { passphrase: "", repeated: "" };

export function Policy() {
  const { data: policy, error } = useLive(PATH, { every: 10 });
  if (/** @type {any} */ (error)?.status === 404) {
    return html`<${Empty} title="Backups are not set up."><p>One location and one passphrase cover all stacks, their data and secrets, and the cluster's users and settings.</p><${Init} label="Set up backups" kind="primary" /><//>`;
  }
  if (!policy) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const actions = html`<${Edit} policy=${policy} /><${Passphrase} /><${Init} label="Change location" />
    <${Action} needs="DELETE /backups/policy" label="Disable" kind="danger" title="Disable all backups?" command=${["backup", "disable"]} run=${() => del(PATH)} done="Backups disabled"
      about="No more backups are made. The repository and its recovery points are kept." />`;
  return html`<${Panel} title="Policy" actions=${actions}>
    <${Problem} error=${error} />
    <${Facts} rows=${[
      ["Location", html`<code>${policy.location}</code>`],
      ["Schedule", html`<code>${policy.schedule}</code> ${policy.time_zone}`],
      ["Retention", PERIODS.map((period) => `${period} ${policy.keep[period]}`).join(", ") + (policy.keep_hours ? `, and all of the last ${policy.keep_hours} hours` : "")],
      ["Restore tests", html`<code>${policy.verify_schedule}</code>`],
      ["Test downloads", policy.verify_cycle_days > 0 && `About ${bytes(policy.verify_monthly_bytes)} a month, ${policy.verify_budget_bytes ? `with a budget of ${bytes(policy.verify_budget_bytes)}` : "without a budget"}`],
      ["Pruning", policy.append_only && html`The key cannot delete. Run <code>hivemind backup prune</code> on another machine.`],
      ["Cluster state backed up", policy.state_stored_at ? html`<${Ago} at=${policy.state_stored_at} />` : "not yet"],
      ["Last upload", policy.state_error && html`<${Status} of="failed" why=${policy.state_error} />`],
    ]} />
  <//>`;
}

/** @param {(name: any, label: string, props?: any) => any} field */
const passphraseFields = (field) => html`${field("passphrase", "Passphrase", { ...SECRET, required: true })} ${field("repeated", "Repeat the passphrase", { ...SECRET, required: true })}`;

/** A typing error would otherwise show only when the cluster is lost. @param {typeof NO_PASSPHRASE} form */
function readPassphrase({ passphrase, repeated }) {
  if (passphrase !== repeated) throw new Error("The two passphrases differ.");
  return passphrase;
}

/** @param {{label: string, kind?: string}} props */
function Init({ label, kind }) {
  const { values: form, field, reset } = useFields({ ...NO_TARGET, ...NO_PASSPHRASE });
  const { target, location, flags } = readTarget(form);
  return html`<${Action} needs="PUT /backups/policy" label=${label} kind=${kind} wide opened=${() => reset()} done="Backups are set up"
    command=${["backup", "init", location, ...flags, "--passphrase-file", "passphrase.txt"]} run=${() => put(PATH, { target, passphrase: readPassphrase(form) })}>
    <p class="caution" role="note">Keep the location, its credentials and the passphrase outside the cluster. Nothing can be restored without them.</p>
    <div class="pair">${targetFields(form, field, "All nodes must mount it at this path.")} ${passphraseFields(field)}</div>
  <//>`;
}

function Passphrase() {
  const { values: form, field, reset } = useFields(NO_PASSPHRASE);
  return html`<${Action} needs="POST /backups/passphrase" label="Change passphrase" opened=${() => reset()} done="Passphrase changed" about="The passphrase applies to all recovery points. Keep it outside the cluster."
    command=${["backup", "passphrase", "--passphrase-file", "passphrase.txt"]} run=${() => post("/backups/passphrase", { passphrase: readPassphrase(form) })}>${passphraseFields(field)}<//>`;
}

/** @param {{policy: any}} props */
function Edit({ policy }) {
  const { values: form, field, reset } = useFields({ schedule: policy.schedule, zone: policy.time_zone, verify: policy.verify_schedule, budget: policy.verify_budget_bytes / GIB, hours: policy.keep_hours, ...policy.keep });
  const keep = Object.fromEntries(PERIODS.map((period) => [period, Number(form[period])]));
  const command = ["backup", "set", "--schedule", form.schedule, "--time-zone", form.zone, "--verify-schedule", form.verify, "--verify-budget", `${form.budget}Gi`, "--keep-hours", form.hours, ...PERIODS.flatMap((period) => [`--keep-${period}`, form[period]])];
  return html`<${Action} needs="PATCH /backups/policy" label="Edit" title="Edit the backup policy" wide opened=${() => reset()} command=${command} done="Policy saved"
    run=${() => patch(PATH, { schedule: form.schedule.trim(), time_zone: form.zone.trim(), verify_schedule: form.verify.trim(), verify_budget_bytes: Math.round(Number(form.budget) * GIB), keep, keep_hours: Number(form.hours) })}>
    ${(Number(form.hours) < policy.keep_hours || PERIODS.some((period) => keep[period] < policy.keep[period])) && html`<p class="caution" role="note">The next backup deletes the recovery points beyond the shorter retention.</p>`}
    <div class="pair">
      ${field("schedule", "Schedule", { required: true, hint: "A cron expression such as @hourly, or off." })} ${field("zone", "Time zone", { required: true })}
      ${PERIODS.map((period) => field(period, `Keep ${period}`, { type: "number", required: true, more: { min: 0 } }))}
      ${field("hours", "Hours to keep all", { type: "number", required: true, more: { min: 0 } })}
      ${field("verify", "Restore tests", { required: true, hint: "A cron expression, or off." })}
      ${field("budget", "Monthly test downloads (GiB)", { type: "number", required: true, hint: "0 for no limit.", more: { min: 0, step: "any" } })}
    </div>
  <//>`;
}
