// The backup status, settings and recovery points of one stack.

import { del, get, part, post, put, withQuery } from "../../core/api.js";
import { bytes, exactly } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useLive, useResponse, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { actions } from "../../parts/columns.js";
import { Action } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Facts, Page, Panel } from "../../parts/page.js";
import { Ago, Meter, Problem, RunStatus, Status, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { Clone, Restore, RestoreHostPath, Restores, RollBackData, Warnings, pointFlags } from "./restores.js";

/** @type {Record<string, string>} */
const TEST_TONES = { passed: "good", running: "busy", untested: "quiet", data_verified: "quiet" };

/** @type {Record<string, string>} */
const CHECK_TONES = { passed: "good", damaged: "bad", unchecked: "quiet" };

/** @param {string} stack */
const locate = (stack) => `/backups/stacks/${part(stack)}`;

/** @param {{at: string | null}} props */
export const LastTime = ({ at }) => (at ? html`<${Ago} at=${at} />` : "never");

/** @param {{test: any}} props */
export const TestStatus = ({ test }) => html`<${Status} of=${test.status} tone=${TEST_TONES[test.status]} />`;

/** The recorded check of a stack or a recovery point. Older nodes report none. @param {{check?: any}} props */
export const CheckStatus = ({ check = { status: "unchecked", problems: [] } }) =>
  html`<${Status} of=${check.status} tone=${CHECK_TONES[check.status]} /> ${check.checked_at && html`<span class="faint">last checked <${Ago} at=${check.checked_at} /></span>`}
    ${check.problems.map((/** @type {string} */ text) => html`<p key=${text} class="caution" role="note">${prose(text)}</p>`)}`;

/** @type {import("../../parts/table.js").Column} */
export const CHECK = { title: "Check", wraps: true, value: (row) => row.check?.status, show: (row) => html`<${CheckStatus} check=${row.check} />` };

/** Without `stack`, for all stacks. @param {{stack?: string}} props */
export const RunBackup = ({ stack }) =>
  html`<${Action} needs="POST /backups/run" namespace=${stack} label="Back up now" kind="primary" done="Backup queued" run=${() => post("/backups/run", { stacks: stack ? [stack] : [] })} />`;

/** @param {{stack: string, point?: string}} props */
const Verify = ({ stack, point }) =>
  html`<${Action} needs="POST /backups/verify" namespace=${stack} label="Verify" title=${`Test a restore of ${stack}`} done="Restore test queued" command=${["backup", "verify", stack, ...pointFlags(point)]}
    about="An isolated copy is restored, started, checked and deleted. The stack keeps running." run=${() => post("/backups/verify", { stacks: [stack], point })} />`;

/** What has no backup yet, and what the last recovery point lacks. @param {any} backup @returns {any[]} */
export const listGaps = (backup) => [...new Map([...(backup.uncovered ?? []).filter((/** @type {any} */ data) => data.reason !== "excluded"), ...backup.unprotected].map((data) => [data.name, data])).values()];

/** A stack that was restored after its deletion can test its old points before its next backup. @param {any} backup */
const isTestable = (backup) => Boolean(backup.last_good_point) || backup.restore_test.status !== "untested";

/** @param {{backup: any}} props */
const Summary = ({ backup }) => html`<${Facts} rows=${[
    ["Last good backup", html`<${LastTime} at=${backup.last_success_at} />`],
    ["Status", html`<${RunStatus} of=${backup.status} />`],
    ["Progress", backup.total_bytes > 0 && html`<${Meter} part=${backup.done_bytes} whole=${backup.total_bytes} label="Progress" text=${`${bytes(backup.done_bytes)} of ${bytes(backup.total_bytes)}`} />`],
    ["Check", backup.last && html`<${CheckStatus} check=${backup.check} />`],
    ["Consistency", backup.consistency],
    ["Next backup", exactly(backup.next_backup_at)],
    ["Restore test", isTestable(backup) && html`<${TestStatus} test=${backup.restore_test} />`],
    ["Last passed test", isTestable(backup) && html`<${LastTime} at=${backup.restore_test.last_passed_at} />`],
    ["Host paths", backup.settings.include?.join(", ")],
    ["Excluded", [...backup.settings.exclude, ...(backup.settings.images === false ? ["registry images"] : [])].join(", ")],
  ]} />
  ${backup.message && html`<p>${prose(backup.message)}</p>`}
  ${backup.restore_test.message && html`<p>Restore test: ${prose(backup.restore_test.message)}</p>`}
  ${listGaps(backup).map((/** @type {any} */ data) => html`<p key=${data.name} class="caution" role="note"><b>${data.name}</b> has no backup${data.reason !== backup.message && html`: ${prose(data.reason)}`}</p>`)}`;

export const SetUpLink = () => may("PUT /backups/policy") && html`<a class="button primary" href="backups">Set up backups</a>`;

export const NoPolicy = () => html`<p>Backups are not set up. ${may("PUT /backups/policy") ? "One policy covers" : "An administrator can set one policy for"} all stacks and their volumes.</p>`;

/** For a stack's Data tab. @param {{stack: string}} props */
export function BackupPanel({ stack }) {
  const { rows, error } = useRows(withQuery("/backups/stacks", { name: stack }), { every: 10 });
  if (!rows?.length) return html`<${Problem} error=${error} />`;
  if (rows[0].status === "unprotected" && !rows[0].last_good_point) {
    return html`<${Panel} title="Backups" actions=${html`<${SetUpLink} />`}><${Problem} error=${error} /><${Facts} rows=${[["Last good backup", "never"]]} /><${NoPolicy} /><//>`;
  }
  return html`<${Panel} title="Backups" actions=${html`<a class="button" href=${to("backups", stack)}>Back up or restore</a>`}><${Problem} error=${error} /><${Summary} backup=${rows[0]} /><//>`;
}

/** The stack may be deleted, or not restored yet. @param {{stack: string}} props */
export function StackBackups({ stack }) {
  const { data, error } = useLive(locate(stack), { every: 2 });
  const isMissing = /** @type {any} */ (error)?.status === 404;
  const backup = isMissing ? null : data;
  const hasPolicy = backup?.status !== "unprotected";
  const buttons = backup && html`${hasPolicy ? html`<${RunBackup} stack=${stack} />` : html`<${SetUpLink} />`}<${Clone} stack=${stack} /><${RollBackData} stack=${stack} />`;
  return html`<${Page} title=${stack} up=${[["Backups", "backups"]]} actions=${buttons} command=${["backup", "status", stack]}>
    <${Problem} error=${isMissing ? null : error} />
    ${backup && html`<${Panel} title="Backups" actions=${html`<${Settings} stack=${stack} settings=${backup.settings} />`}><${Summary} backup=${backup} /><//>`}
    <${Restores} stack=${stack} />
    ${(backup || isMissing) && hasPolicy && html`<${Points} version=${JSON.stringify([backup?.last?.number, backup?.check])} stack=${stack} />`}
  <//>`;
}

/** @param {{stack: string, settings: any}} props */
function Settings({ stack, settings }) {
  const { values: form, field, reset } = useFields({ schedule: settings.schedule ?? "", exclude: settings.exclude.join("\n"), include: settings.include?.join("\n") ?? "", images: settings.images ?? true, freeze: String(settings.max_freeze) });
  const [exclude, include] = [form.exclude, form.include].map((text) => text.split("\n").map((/** @type {string} */ line) => line.trim()).filter(Boolean));
  return html`<${Action} needs="PUT /backups/stacks/{stack_name}" namespace=${stack} label="Edit" title=${`Backups of ${stack}`} opened=${() => reset()} done="Settings saved"
    about=${settings.from_file && "The compose file has these settings, so the next deploy overwrites your changes."}
    run=${() => put(locate(stack), { schedule: form.schedule.trim() || null, exclude, include, images: form.images, max_freeze: form.freeze.trim() })}>
    ${field("schedule", "Schedule", { hint: "A cron expression, or off. Leave empty to follow the policy." })}
    ${field("exclude", "Exclude", { type: "area", hint: "Volumes and host paths that need no backup, one per line. With a pattern, as in uploads:*.tmp, only the matching files." })}
    ${field("include", "Host paths", { type: "area", hint: "Host paths to back up, one per line. Only admins can add one." })}
    ${field("images", "Store registry images", { hint: "Otherwise a restore needs their registries." })}
    ${field("freeze", "Maximum freeze time", { required: true, hint: "How long containers may pause so that all volumes are captured together." })}
  <//>`;
}

/** @type {import("../../parts/table.js").Column[]} */
const POINTS = [
  { title: "Time", value: (point) => point.created_at, show: (point) => html`<span title=${point.id}>${exactly(point.created_at)}</span>` },
  {
    title: "Contents",
    wraps: true,
    value: (point) => point.consistency,
    show: (point) => html`<${Status} of=${point.complete ? "complete" : "incomplete"} tone=${point.complete ? "quiet" : "bad"}
      why=${[point.pinned && "pinned", point.consistency, ...point.uncovered.map((/** @type {any} */ data) => `without ${data.name}`)].filter(Boolean).join(", ")} />`,
  },
  CHECK,
  { title: "Size", value: (point) => point.bytes, show: (point) => bytes(point.bytes), number: true },
];

/** Lists the repository, which is slow and which S3 charges for. @param {Record<string, string>} query */
export async function fetchPoints(query) {
  const points = [];
  for (;;) {
    const page = await get("/backups/points", { ...query, limit: 1000, offset: points.length });
    points.push(...page.points);
    if (page.pagination.next_offset === null) return { points, warnings: page.warnings ?? [] };
  }
}

/** @param {{stack: string, version: string}} props `version`: changes with each backup and each check */
function Points({ stack, version }) {
  const [changes, setChanges] = useState(0);
  const reload = () => setChanges((/** @type {number} */ count) => count + 1);
  const { data, error } = useResponse(() => fetchPoints({ stack }), [stack, version, changes]);
  const buttons = actions(({ id, pinned, volumes }) => html`<${Verify} stack=${stack} point=${id} /><${Clone} stack=${stack} point=${id} /><${Restore} stack=${stack} point=${id} /><${RestoreHostPath} stack=${stack} point=${id} volumes=${volumes} />
    ${pinned
      ? html`<${Action} needs="POST /backups/stacks/{stack_name}/points/{point_id}/unpin" namespace=${stack} label="Unpin" title=${`Unpin recovery point ${id}?`} done="Recovery point unpinned"
        about="If it has expired, the next backup deletes it." command=${["backup", "unpin", stack, id]} run=${() => post(`${locate(stack)}/points/${part(id)}/unpin`).then(reload)} />`
      : html`<${Action} needs="POST /backups/stacks/{stack_name}/points/{point_id}/pin" namespace=${stack} label="Pin" done="Recovery point pinned" run=${() => post(`${locate(stack)}/points/${part(id)}/pin`).then(reload)} />
        <${Action} needs="DELETE /backups/stacks/{stack_name}/points/{point_id}" namespace=${stack} label="Delete" kind="danger" title=${`Delete recovery point ${id}?`}
          about="This cannot be undone." command=${["backup", "rm", stack, id]} run=${() => del(`${locate(stack)}/points/${part(id)}`).then(reload)} />`}`);
  return html`<${Panel} title="Recovery points" actions=${data?.points.length > 0 && html`<${Restore} stack=${stack} />`}>
    <${Warnings} of=${data?.warnings ?? []} />
    <${Table} plain label="recovery points" rows=${data?.points} error=${error} columns=${[...POINTS, buttons]} id=${(/** @type {any} */ point) => point.id} empty=${html`<p class="nothing">No recovery points yet.</p>`} />
  <//>`;
}
