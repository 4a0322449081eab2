// The tab of an app that is a database: its protection, its archives, the restore and the major upgrade.

import { del, part, post } from "../../core/api.js";
import { bytes, exactly } from "../../core/format.js";
import { html, useEffect, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { inNamespace } from "../../parts/command.js";
import { Action, note } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Facts, Panel } from "../../parts/page.js";
import { Ago, Empty, Loading, Problem, Status, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { ArchiveState, FOLLOW_DATABASES, Protection } from "../volumes/databases.js";
import { Undo } from "../volumes/losses.js";

/** A dry run reads the whole list of the target, so it waits until the user has stopped typing. */
const TYPING_MS = 500;

/** @type {import("../../parts/table.js").Column[]} */
const ARCHIVES = [
  { title: "Schedule", value: (archive) => archive.schedule },
  { title: "State", value: (archive) => archive.state, show: (archive) => html`<${ArchiveState} archive=${archive} />` },
  { title: "Has all commits until", value: (archive) => archive.archived_until, show: (archive) => exactly(archive.archived_until) || "–" },
  { title: "Not sent yet", value: (archive) => archive.pending_bytes, show: (archive) => bytes(archive.pending_bytes), number: true },
];

/** @type {import("../../parts/table.js").Column[]} */
const RANGES = [
  { title: "From", value: (range) => range.first, show: (range) => exactly(range.first) },
  { title: "To", value: (range) => range.last, show: (range) => exactly(range.last) },
  { title: "Schedule", value: (range) => range.schedule },
  { title: "Data", value: (range) => (range.is_present ? "present" : "earlier") + (range.is_latest ? ", latest" : "") },
  { title: "History", value: (range) => range.history, show: (range) => html`<code>${range.history}</code>` },
  { title: "Cluster", value: (range) => range.cluster_id },
  { title: "Node", value: (range) => range.node_id },
  { title: "Size", value: (range) => range.size_bytes, show: (range) => bytes(range.size_bytes), number: true },
];

/** @param {any} database @param {string} [rest] */
const pathOf = ({ name, namespace }, rest = "") => `/databases/${part(name)}${rest}?namespace=${part(namespace)}`;

/** @param {{app: any}} props */
export function AppDatabase({ app }) {
  const { data: database, error } = useLive(pathOf(app), FOLLOW_DATABASES);
  if (!database) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const { volume, namespace } = database;
  const undo = volume && html`<${Undo} volume=${{ name: volume, namespace }} />`;
  return html`<${Problem} error=${error} />
    <${Panel} title="Commits" actions=${undo}>
      <${Facts} rows=${[
        ["Protection", html`<${Protection} database=${database} />`],
        ["Node", database.node_id],
        ["Synchronous standby", database.confirmed_by],
        ["Lag", database.lag_bytes !== null && bytes(database.lag_bytes)],
        ["Without a copy", database.without_copy === "wait" ? "commits wait" : "commits continue"],
        ["Volume", volume && html`<a href=${to("volumes", volume, "", namespace)}>${volume}</a>`],
      ]} />
    <//>
    ${volume && html`<${Archives} database=${database} /><${Version} database=${database} app=${app} />`}`;
}

/** @param {{database: any}} props */
function Archives({ database }) {
  const { archives, volume, namespace } = database;
  const isReadable = archives.length > 0 && may("GET /databases/{app_name}/restore-ranges", namespace);
  const { data: found, error } = useLive(isReadable ? pathOf(database, "/restore-ranges") : null, { every: 30 });
  if (!archives.length) {
    return html`<${Panel} title="Archive"><${Empty} title="Point-in-time recovery is not available.">
      <p>Schedule backups of the files of volume <a href=${to("volumes", volume, "", namespace)}>${volume}</a>. That enables point-in-time recovery.</p>
    <//><//>`;
  }
  return html`<${Panel} title="Archive">
      <${Table} plain label="archives" rows=${archives} columns=${ARCHIVES} id=${(/** @type {any} */ one) => one.schedule} />
    <//>
    ${isReadable &&
    html`<${Panel} title="Recovery window" actions=${found?.ranges.length > 0 && html`<${Restore} database=${database} ranges=${found.ranges} />`}>
      ${found?.problems.map((/** @type {string} */ message) => html`<${Problem} key=${message} error=${{ message }} />`)}
      <${Table} plain label="ranges" rows=${found?.ranges} error=${error} columns=${RANGES} id=${(/** @type {any} */ one) => `${one.schedule} ${one.first} ${one.history}`}
        empty=${html`<${Empty} title="None yet."><p>The first range starts when a base backup has finished.</p><//>`} />
    <//>`}`;
}

/** A time of the API as the value of a field, which is in the browser's zone. @param {string} time */
function toLocalField(time) {
  const date = new Date(time);
  return new Date(date.getTime() - date.getTimezoneOffset() * 60000).toISOString().slice(0, 19);
}

/** The value of such a field in UTC; "" while it is not complete. @param {string} value */
function toUtc(value) {
  const date = new Date(value);
  return Number.isNaN(date.getTime()) ? "" : date.toISOString().replace(".000Z", "Z");
}

const POINTS = /** @type {[string, string][]} */ ([
  ["latest", "The end of the archive"],
  ["time", "A point in time"],
]);

const PLACES = /** @type {[string, string][]} */ ([
  ["beside", "A new service next to the live database"],
  ["replace", "The live database, which loses all later commits"],
]);

/** @param {{database: any, ranges: any[]}} props */
function Restore({ database, ranges }) {
  const { name, namespace } = database;
  const { values, field, reset } = useFields({ point: "latest", time: "", history: "", place: "beside", name: "" });
  const isLatest = values.point === "latest";
  const [time, replace, newName] = [isLatest ? "latest" : toUtc(values.time), values.place === "replace", values.name.trim()];
  const body = { to: time, replace, ...(values.history ? { history: values.history } : {}), ...(!replace && newName ? { new_name: newName } : {}) };
  const flags = [...(values.history ? ["--history", values.history] : []), ...(replace ? ["--replace"] : newName ? ["--name", newName] : [])];
  const latest = ranges.find((range) => range.is_latest)?.last ?? ranges.map((range) => range.last).sort().at(-1);
  const histories = new Map(ranges.map((range) => [range.history, `${range.history}, until ${exactly(range.last)}`]));
  const run = async () => {
    const restored = post(pathOf(database, "/restore"), body).then((answer) => {
      note([answer.message, ...answer.warnings].join(". "));
      return answer;
    });
    await (replace ? restored : goAfter(restored, (answer) => to("apps", answer.name, "", namespace)));
  };
  return html`<${Action} needs="POST /databases/{app_name}/restore" namespace=${namespace} label="Restore" confirm=${replace ? "Replace" : "Restore"} kind=${replace ? "danger" : ""}
    title=${`Restore ${name} to a point in time`} opened=${() => reset({ time: toLocalField(latest) })} run=${run}
    command=${["database", "restore", name, "--to", time || "TIME", ...flags, ...inNamespace(namespace)]}>
    ${field("point", "Restore to", { type: "choice", options: POINTS })}
    ${!isLatest && field("time", "Time", { type: "datetime-local", required: true, more: { step: 1 }, hint: `In the time zone of this browser.${time && ` That is ${time.replace("T", " ").replace("Z", " UTC")}.`}` })}
    ${histories.size > 1 && field("history", "History", { type: "choice", options: [["", "Newest real data"], ...histories] })}
    ${field("place", "Restore into", { type: "choice", options: PLACES })}
    ${!replace && field("name", "Name of the new service", { hint: `Leave empty for ${name}-restored.` })}
    ${time && html`<${RestorePlan} key=${JSON.stringify(body)} database=${database} body=${body} />`}
  <//>`;
}

/** Says what a restore would do, or why it cannot be done. @param {{database: any, body: any}} props */
function RestorePlan({ database, body }) {
  const [answer, setAnswer] = useState(/** @type {{plan?: any, error?: Error} | null} */ (null));
  useEffect(() => {
    const ask = () => post(pathOf(database, "/restore"), { ...body, dry_run: true }).then((plan) => setAnswer({ plan }), (error) => setAnswer({ error }));
    const timer = setTimeout(ask, TYPING_MS);
    return () => clearTimeout(timer);
  }, []);
  if (!answer) return html`<${Loading} />`;
  if (answer.error) return html`<${Problem} error=${answer.error} />`;
  return html`<p class=${body.replace ? "warning" : ""}>${prose(answer.plan.message)}.</p>
    ${answer.plan.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}`;
}

/** @param {{database: any, app: any}} props */
function Version({ database, app }) {
  const { upgrade, name, namespace } = database;
  const mount = app.volumes?.find((/** @type {any} */ one) => one.name === database.volume);
  const action =
    upgrade && !upgrade.finished_at
      ? html`<${Action} key="cancel" needs="DELETE /databases/{app_name}/upgrade" namespace=${namespace} label="Cancel the upgrade" confirm="End it" about="The service returns to its data and image from before the upgrade."
          command=${["database", "upgrade", name, "--cancel", ...inNamespace(namespace)]} run=${() => del(pathOf(database, "/upgrade"))} done="Upgrade cancelled" />`
      : html`<${Upgrade} database=${database} />`;
  return html`<${Panel} title="Version" actions=${action}>
    <${Facts} rows=${[
      ["Data", database.version && `PostgreSQL ${database.version}`],
      ["Last upgrade or check", upgrade && html`<code>${upgrade.image}</code>, begun <${Ago} at=${upgrade.started_at} />`],
      ["Its state", upgrade && html`<${Status} of=${upgrade.stage} tone=${upgrade.stage === "checked" ? "good" : undefined} why=${upgrade.message} />`],
      ["Warnings", upgrade?.warnings?.length > 0 && html`<${UpgradeWarnings} upgrade=${upgrade} />`],
      [
        "If a file describes the service",
        upgrade?.stage === "completed" && html`It needs <code>image: ${app.image}</code>${mount && html` and the volume <code>${mount.name}:${mount.mount_path}</code>`} before the next deploy.`,
      ],
    ]} />
  <//>`;
}

/** What an upgrade drops, or could not check. @param {{upgrade: any}} props */
const UpgradeWarnings = ({ upgrade }) => (upgrade.warnings ?? []).map((/** @type {string} */ text) => html`<p class="warning">${prose(text)}.</p>`);

/** @param {{database: any}} props */
function Upgrade({ database }) {
  const { name, namespace, upgrade } = database;
  const { values, field, reset } = useFields({ image: "", check: /** @type {boolean} */ (true) });
  const [image, check] = [values.image.trim(), values.check];
  const opened = () => reset(upgrade?.stage === "checked" ? { image: upgrade.image, check: false } : {});
  return html`<${Action} needs="POST /databases/{app_name}/upgrade" namespace=${namespace} label="Upgrade" confirm=${check ? "Check" : "Upgrade"} title=${`Upgrade ${name} to a new major version`} opened=${opened}
    command=${["database", "upgrade", name, "--image", image || "IMAGE", ...(check ? ["--check"] : []), ...inNamespace(namespace)]}
    run=${() => post(pathOf(database, "/upgrade"), { image, check })} done=${check ? "Check started" : "Upgrade started"}>
    ${field("image", "Image", { required: true, hint: "Such as postgres:18.", more: { autofocus: true } })}
    ${field("check", "Only check", { hint: "Rehearses the upgrade on a snapshot, and lists what it drops. The service keeps running." })}
    ${!check && html`<p class="warning">After the check, ${name} is stopped while its data is dumped and loaded.</p>`}
    ${!check && (upgrade?.stage === "checked" && upgrade.image === image ? html`<${UpgradeWarnings} upgrade=${upgrade} />` : html`<p class="warning">Run the check first to see what the upgrade drops, such as replication slots.</p>`)}
  <//>`;
}
