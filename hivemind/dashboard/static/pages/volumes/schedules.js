// Backup schedules, of all volumes or of one.

import { download, get, part, post, put, withQuery } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { appsOf } from "../../parts/apps.js";
import { actions, since } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Field, useFields } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { replace } from "../../parts/spec.js";
import { Loading, Problem, Status, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { Loss } from "./losses.js";
import { NO_TARGET, readTarget, targetFields } from "../backups/target.js";

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Schedule", value: (one) => one.name },
  { title: "Last backup", value: (one) => one.status, show: (one) => html`<${Status} of=${one.suspended ? "suspended" : one.status} />` },
  since("Last success", "last_success_at"),
  { title: "Verification", wide: true, value: (one) => one.verification, show: (one) => one.verification && html`<${Status} of=${one.verification} />` },
  since("Next backup", "next_backup_at"),
];

/** What is too long for a cell. @param {any} one */
const describe = (one) => html`${(one.status === "failed" ? one.last_error : one.skipped) && html`<p class="problem">${prose(one.status === "failed" ? one.last_error : one.skipped)}</p>`}
  ${one.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
  <p class="faint">${one.contents === "files" ? "Files" : `${one.contents} dump`} to <code>${one.target}</code>, at <code>${one.schedule}</code></p>`;

/** @param {{volume?: any, namespace?: string}} props with neither: those of all volumes */
export function Schedules({ volume, namespace }) {
  const { rows, error } = useRows(withQuery("/backup-schedules", { namespace }));
  const shown = volume ? rows?.filter((one) => one.volume === volume.name && one.namespace === volume.namespace) : rows;
  const of = { title: "Volume", value: (/** @type {any} */ one) => one.volume, show: (/** @type {any} */ one) => html`<a href=${to("volumes", one.volume, "", one.namespace)}>${one.volume}</a>` };
  const columns = [...COLUMNS.slice(0, 2), ...(volume ? [] : [of]), ...COLUMNS.slice(2), actions((one) => html`<${RowActions} schedule=${one} />`)];
  const table = html`<${Table} plain label="schedules" rows=${shown} error=${error} columns=${columns} id=${(/** @type {any} */ one) => `${one.namespace}/${one.name}`} note=${describe} />`;
  return Boolean(error || shown?.length) && html`<${Panel} title=${volume ? "Schedules of this volume" : "Schedules of single volumes"}>${table}<//>`;
}

/** What happens to the data on a node that is away, after a space; "" if the node is not. @param {any} volume */
export const restoreNote = (volume) => (volume?.status === "unreachable" ? ` ${volume.message}` : "");

/** @param {{schedule: any}} props */
function RowActions({ schedule }) {
  const { name, namespace } = schedule;
  const where = inNamespace(namespace);
  const path = `/backup-schedules/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const [backup, setBackup] = useState("");
  const [shown, setShown] = useState(/** @type {any} */ (null));
  const isDump = backup ? backup.includes(".dump.") : schedule.contents !== "files";
  const save = async () => {
    const newest = backup ? null : (await get(`${path}/backups${query}`)).backups[0];
    const chosen = backup || newest?.name;
    if (!chosen) throw new Error("There is no backup yet.");
    if (newest?.warning) throw new Error(`Choose the backup to download: ${newest.warning}.`);
    await download(`${path}/backups/${part(chosen)}${query}`, chosen.replace(/\.sealed$/, "").replace(/\.from\d+\.index\./, ".tar."));
  };
  const suspend = async () => {
    const { spec } = await get(path + query);
    await put(path + query, { ...spec, suspended: !schedule.suspended });
  };
  return html`
    <${Action} needs="POST /backup-schedules/{name}/run" namespace=${namespace} label="Back up now" disabled=${schedule.status === "running"} run=${() => post(`${path}/run${query}`)} done=${`Backup of ${schedule.volume} started`} />
    <${Action} needs="POST /volumes/{volume_name}/restore" namespace=${namespace} label="Restore" kind="danger quiet" title=${`Restore ${schedule.volume}?`} command=${["volume", "backup-schedule", "restore", name, ...(backup ? [backup] : []), ...where]}
      about=${isDump ? "The dump replaces the data of the running database." : "All files in the volume are replaced by those of the backup. Stop the service that uses it first."} opened=${() => setBackup("")}
      run=${() => post(`/volumes/${part(schedule.volume)}/restore${query}`, { schedule: name, backup: backup || shown?.source, require_undo: shown?.is_kept })} done=${`${schedule.volume} restored`}>
      <${Loss} name=${schedule.volume} namespace=${namespace} order=${{ schedule: name, backup: backup || undefined }} seen=${setShown} />
      <${Stored} path=${`${path}/backups${query}`} value=${backup} set=${setBackup} />
    <//>
    <${Action} needs="GET /backup-schedules/{name}/backups/{backup}" namespace=${namespace} label="Get backup" title=${`Download a backup of ${schedule.volume}`}
      command=${["volume", "backup-schedule", "download", name, "FILE", ...(backup ? ["--backup", backup] : []), ...where]} about="The file is compressed, and not encrypted." opened=${() => setBackup("")} run=${save} done="Backup downloaded">
      <${Stored} path=${`${path}/backups${query}`} value=${backup} set=${setBackup} />
    <//>
    <${Action} needs="POST /backup-schedules/{name}/verify" namespace=${namespace} label="Verify" disabled=${schedule.verification === "running"} run=${() => post(`${path}/verify${query}`)} done="Verifying the newest backup" />
    <${EditSchedule} schedule=${schedule} path=${path + query} />
    <${Action} needs="PUT /backup-schedules/{name}" namespace=${namespace} label=${schedule.suspended ? "Resume" : "Suspend"} run=${suspend} />
    <${Delete} needs="DELETE /backup-schedules/{name}" namespace=${namespace} what="schedule" name=${name} command=${["volume", "backup-schedule", "delete", name, ...where]}
      about="Existing backups are kept." path=${path + query} />
  `;
}

/** The times and the retention. The target and the passphrase stay, since the stored backups depend on them. @param {{schedule: any, path: string}} props */
function EditSchedule({ schedule: { name, namespace }, path }) {
  const { values: form, field, reset } = useFields({ schedule: "", zone: "", keep: "", verify: "" });
  const [first, setFirst] = useState(/** @type {any} */ (null));
  const open = () => {
    setFirst(null);
    get(path).then(({ spec }) => {
      setFirst(spec);
      reset({ schedule: spec.schedule, zone: spec.time_zone ?? "UTC", keep: String(spec.keep?.count ?? ""), verify: spec.verify_schedule ?? "" });
    }, setFirst);
  };
  const isOpen = first && !(first instanceof Error);
  const save = async () => {
    if (!isOpen) throw new Error("The schedule was not read.");
    const keep = { ...first.keep, count: form.keep ? Number(form.keep) : null };
    await replace(path, { ...first, schedule: form.schedule.trim(), time_zone: form.zone.trim(), keep, verify_schedule: form.verify.trim() || null }, first, (answer) => answer.spec);
  };
  return html`<${Action} needs="PUT /backup-schedules/{name}" namespace=${namespace} label="Edit" title=${`Edit ${name}`} opened=${open} run=${save} done="Schedule saved"
    command=${["volume", "backup-schedule", "update", name, "--schedule", form.schedule, ...(form.keep ? ["--keep-count", form.keep] : []), ...inNamespace(namespace)]}>
    ${isOpen
      ? html`${field("schedule", "Schedule", { required: true, hint: "Such as 0 3 * * * or @daily." })} ${field("zone", "Time zone", { required: true })}
          ${field("keep", "Backups to keep", { type: "number", more: { min: 1 }, hint: "With a lower number, the next backup deletes the older ones." })} ${field("verify", "Verification schedule", { hint: "When to verify the newest backup, such as @weekly." })}`
      : first
        ? html`<${Problem} error=${first} />`
        : html`<${Loading} />`}
  <//>`;
}

/** The stored backups to choose from. @param {{path: string, value: string, set: (value: string) => void}} props */
function Stored({ path, value, set }) {
  const { rows, error } = useRows(path);
  if (!rows) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const options = [["", "latest"], ...rows.map((one) => [one.name, `${one.name}, ${bytes(one.bytes)}`])];
  return html`<${Field} label="Backup" type="choice" options=${options} value=${value} set=${set} />`;
}

const FIRST = { name: "", schedule: "0 3 * * *", keep: "7", ...NO_TARGET, passphrase: "", contents: "files", app: "", dump: "", load: "" };
const CONTENTS = [["files", "The volume's files"], ["incremental", "The volume's files, incrementally"], ["postgres", "A dump of PostgreSQL"], ["mysql", "A dump of MySQL or MariaDB"], ["redis", "A dump of Redis or Valkey"], ["custom", "The output of a command"]];

/** By the names of images. @type {[string, RegExp][]} */
const DATABASES = [["postgres", /postgres|postgis|pgvector|timescale/], ["mysql", /mysql|mariadb|percona/], ["redis", /redis|valkey/]];

/** @param {{volume: any}} props */
export function NewSchedule({ volume }) {
  const users = appsOf(volume.used_by);
  const apps = useRows(users.length && may("GET /apps", volume.namespace) ? withQuery("/apps", { namespace: volume.namespace }) : null, { fields: "name,image" }).rows ?? [];
  const [database] = DATABASES.find(([, image]) => apps.some((app) => users.includes(app.name) && image.test(app.image))) ?? [];
  const { values: form, field, reset } = useFields(FIRST);
  const incremental = form.contents === "incremental";
  const { target, location, prefix, flags } = readTarget(form);
  const [dumps, custom, app] = [form.contents !== "files" && !incremental, form.contents === "custom", form.app.trim()];
  const dump = { ...(app && { app }), ...(custom ? { command: form.dump, restore_command: form.load } : { preset: form.contents }) };
  const dumpFlags = [...(custom ? ["--dump-command", form.dump || "COMMAND", "--restore-command", form.load || "COMMAND"] : ["--dump", form.contents]), ...(app ? ["--app", app] : [])];
  const save = () =>
    post(`/backup-schedules?namespace=${part(volume.namespace)}`, {
      name: form.name.trim(),
      volume: volume.name,
      schedule: form.schedule.trim(),
      keep: form.keep ? { count: Number(form.keep) } : {},
      target,
      ...(form.passphrase && { passphrase: form.passphrase }),
      ...(dumps && { dump }),
      ...(incremental && { incremental }),
    });
  const options = form.target === "s3" ? ["--s3-bucket", form.bucket || "BUCKET", ...(prefix ? ["--s3-prefix", prefix] : []), ...flags] : ["--directory", location];
  const command = [
    ...["volume", "backup-schedule", "create", form.name || "NAME", "--volume", volume.name, "--schedule", form.schedule],
    ...(form.keep ? ["--keep-count", form.keep] : []),
    ...(dumps ? dumpFlags : incremental ? ["--incremental"] : []),
    ...options,
    ...(form.passphrase ? ["--passphrase-file", "passphrase.txt"] : []),
    ...inNamespace(volume.namespace),
  ];
  return html`<${Action} needs="POST /backup-schedules" namespace=${volume.namespace} label="Schedule backups" title=${`Back up ${volume.name}`} wide command=${command} opened=${() => reset({ name: volume.name, contents: database ?? "files" })} run=${save} done="Schedule created">
    ${!dumps && users.length > 0 && !volume.in_pool && html`<p class="caution" role="note">The files are read while ${users.join(", ")} may change them. A database may not start from such a backup: choose a dump for it.</p>`}
    <div class="pair">
      ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("schedule", "Schedule", { required: true, hint: "In UTC, such as 0 3 * * * or @daily." })}
      ${field("contents", "Contents", { type: "choice", options: CONTENTS })}
      ${dumps && field("app", "Service", { hint: "The dump is made in its container. Leave empty if only one service mounts the volume." })}
      ${custom && html`${field("dump", "Dump command", { required: true, hint: "A shell command that prints the dump." })} ${field("load", "Restore command", { required: true, hint: "It reads the dump from its input." })}`}
      ${field("keep", "Backups to keep", { type: "number", more: { min: 1 }, hint: "Leave empty to keep all." })}
      ${targetFields(form, field, `It must exist on ${volume.node_id ?? "the volume's node"}. These backups are lost if that node is.`)}
      ${field("passphrase", "Passphrase", { type: "password", hint: "Encrypts the backups. They cannot be restored without it.", more: { autocomplete: "new-password" } })}
    </div>
  <//>`;
}
