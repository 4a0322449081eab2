// One volume: what uses it, its backups and snapshots, and what can be done with its data.

import { del, download, get, part, post, sendFile } from "../../core/api.js";
import { bytes, plural } from "../../core/format.js";
import { html, useEffect, useState } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { goAfter, to, useNamespace } from "../../core/router.js";
import { may } from "../../core/session.js";
import { AppLinks, appsOf } from "../../parts/apps.js";
import { actions as rowActions, since } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Check, Field } from "../../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Ago, Problem, Status, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { Recover } from "../backups/recover.js";
import { Mounts } from "../stacks/mounts.js";
import { VolumeBackups } from "./backups.js";
import { Copies, EditCopies, FOLLOW_LAGS, Promote } from "./copies.js";
import { Files } from "./files.js";
import { KeptCopiesOf } from "./kept.js";
import { Loss, Undo } from "./losses.js";
import { restoreNote } from "./schedules.js";

/** @param {any} volume */
export const sizeOf = (volume) => (volume.size === null ? "no limit" : bytes(volume.size));

/** @param {{volume: any}} props */
export const DataStatus = ({ volume: { status } }) => status && html`<${Status} of=${status} tone=${{ present: "good", missing: "bad", unreachable: "bad" }[/** @type {string} */ (status)] ?? "quiet"} />`;

/** @param {{name: string, tab: string}} props */
export function Volume({ name, tab }) {
  const namespace = useNamespace();
  const query = `?namespace=${part(namespace)}`;
  const { data: volume, error } = useLive(`/volumes/${part(name)}${query}`, FOLLOW_LAGS);
  const up = /** @type {[string, string][]} */ ([["Volumes", "volumes"]]);
  if (!volume) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const labels = Object.entries(volume.labels).map(([label, value]) => `${label}=${value}`);
  const hasFiles = volume.type === "local" && volume.node_id && may("GET /volumes/{volume_name}/files", namespace);
  const tabs = hasFiles ? [["", "Overview"], ["files", "Files"]].map(([path, title]) => ({ name: title, href: to("volumes", name, path, namespace), here: path === tab })) : undefined;
  if (hasFiles && tab === "files") return html`<${Page} title=${name} up=${up} tabs=${tabs}><${Files} volume=${volume} /><//>`;
  return html`<${Page} title=${name} up=${up} tabs=${tabs} actions=${html`<${Actions} volume=${volume} />`} command=${["volume", "info", name, ...inNamespace(namespace)]}>
    <${Problem} error=${error} />
    ${volume.message && html`<p class="problem" role="alert">${prose(volume.message)}</p>`}
    ${volume.next_steps?.[0]?.action === "recover" && html`<p><${Recover} stack=${namespace} /></p>`}
    <${Panel} title="General">
      <${Facts} rows=${[
        ["Status", volume.status && html`<${DataStatus} volume=${volume} />`],
        ["Data", volume.type === "local" && volume.node_id && !volume.message && may("GET /volumes/{volume_name}/usage", namespace) && html`<${Used} path=${`/volumes/${part(name)}/usage${query}`} />`],
        ["Recovery", volume.recovery && `From ${volume.recovery.message}`],
        ["Size limit", sizeOf(volume)],
        ["Type", volume.in_pool ? "local, in the storage pool" : volume.type],
        ["Node", volume.node_id ? html`<a href=${to("nodes", volume.node_id)}>${volume.node_id}</a>` : volume.type === "local" && "not assigned until a service mounts it"],
        ["Server", volume.server],
        ["Directory", volume.path],
        ["Filesystem", volume.filesystem],
        ["Mount options", volume.mount_options],
        [volume.snapshot ? "Snapshot of" : "Clone of", volume.cloned_from],
        ["Labels", labels.join(", ")],
        ["Created", html`<${Ago} at=${volume.created_at} />`],
        ["Used by", volume.used_by.length ? html`<${AppLinks} names=${appsOf(volume.used_by)} namespace=${namespace} />` : "no container"],
        ["Reserved by", volume.reserved_by?.length ? html`<${AppLinks} names=${volume.reserved_by} namespace=${namespace} />` : null],
      ]} />
    <//>
    <${Mounts} mounts=${volume.mounts} namespace=${namespace} />
    ${volume.type === "local" &&
    html`<${Copies} volume=${volume} /><${KeptCopiesOf} volume=${volume} />
      <${VolumeBackups} volume=${volume} />
      ${may("GET /volumes/{volume_name}/snapshots", namespace) && html`<${Snapshots} volume=${volume} />`}`}
  <//>`;
}

/** The size of the data, which its node measures. @param {{path: string}} props */
function Used({ path }) {
  const [text, setText] = useState("…");
  useEffect(() => {
    get(path).then(
      (usage) => setText(`${bytes(usage.bytes)} in ${plural(usage.files, "file")}`),
      (error) => setText(error.message),
    );
  }, [path]);
  return text;
}

/** Why nothing can replace the data now. @param {any} volume */
const inUse = ({ used_by: containers }) => {
  const apps = appsOf(containers);
  return apps.length > 0 && `${apps.join(", ")} ${apps.length === 1 ? "uses" : "use"} it: stop the service first.`;
};

/** @param {{volume: any}} props */
function Actions({ volume }) {
  const { name, namespace } = volume;
  const where = inNamespace(namespace);
  const path = `/volumes/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const [file, setFile] = useState(/** @type {File | null} */ (null));
  const [text, setText] = useState("");
  const [force, setForce] = useState(false);
  const nodes = useRows(may("GET /nodes") ? "/nodes" : null, { fields: "id" }).rows ?? [];
  const local = volume.type === "local";
  const used = inUse(volume);
  return html`
    ${local && !volume.snapshot && html`<${Undo} volume=${volume} /><${Promote} volume=${volume} /><${EditCopies} volume=${volume} />`}
    ${local &&
    html`<${Action} needs="GET /volumes/{volume_name}/backup" namespace=${namespace} label="Download" title=${`Download ${name}`} command=${["volume", "backup", name, `${name}.backup`, ...where]}
        about="Downloads its files as a compressed tar archive, even while a service uses it. For a database, a dump may be safer." run=${() => download(`${path}/backup${query}`, `${name}.backup`)} done=${`${name} downloaded`} />
      <${Action} needs="PUT /volumes/{volume_name}/restore" namespace=${namespace} label="Restore from a file" confirm="Restore" kind="danger quiet" title=${`Restore ${name} from a file?`} command=${["volume", "restore", name, file?.name ?? "FILE", ...where]}
        about=${prose(`${(volume.status !== "missing" && used) || "All files in the volume are replaced by those of the backup."}`)} opened=${() => setFile(null)}
        run=${async () => {
          if (!file) throw new Error("Choose a file.");
          await sendFile("PUT", `${path}/restore${query}`, file);
        }} done=${`${name} restored`}>
        <${Loss} name=${name} namespace=${namespace} order=${{}} />
        <div class="field"><label for="backup-file">Backup</label><input id="backup-file" type="file" onChange=${(/** @type {any} */ event) => setFile(event.target.files[0] ?? null)} /></div>
      <//>
      ${["missing", "unreachable"].includes(volume.status) &&
      html`<${Action} needs="POST /volumes/{volume_name}/reset" namespace=${namespace} label="Start empty" kind="danger quiet" title=${`Start ${name} empty?`} command=${["volume", "reset", name, ...where]}
        about=${prose(`Its services start without their data. Nothing is deleted.${restoreNote(volume)}`)} run=${() => post(`${path}/reset${query}`)} done=${`${name} reset`} />`}
      <${Action} needs="POST /volumes/{volume_name}/clone" namespace=${namespace} label="Clone" title=${`Clone ${name}`} command=${["volume", "clone", name, text || "NEW_NAME", ...where]} about=${!volume.in_pool && used} opened=${() => setText("")}
        run=${() => goAfter(post(`${path}/clone${query}`, { name: text.trim() }), to("volumes", text.trim(), "", namespace))}>
        <${Field} label="Name of the new volume" value=${text} set=${setText} required more=${{ autofocus: true }} />
      <//>
      ${volume.replication?.move?.reason === "move" &&
      html`<${Action} needs="DELETE /volumes/{volume_name}/move" namespace=${namespace} label="Cancel move" run=${() => del(`${path}/move${query}`)} done=${`${name} stays on ${volume.node_id}`} />`}
      ${nodes.length > 1 &&
      html`<${Action} needs="POST /volumes/{volume_name}/move" namespace=${namespace} label="Move" title=${`Move ${name}`} command=${["volume", "move", name, text || "NODE", ...where]}
        about=${volume.in_pool ? "Its data is copied while its services run, together with their other volumes. The services stop for the final sync, and start on the other node." : used || "Its data is copied to the other node. Services that use it then run there."} opened=${() => setText(nodes.find((node) => node.id !== volume.node_id)?.id ?? "")} run=${() => post(`${path}/move${query}`, { node: text })} done=${`${name} moved to ${text}`}>
        <${Field} label="Node" type="choice" options=${nodes.map((node) => node.id).filter((id) => id !== volume.node_id)} value=${text} set=${setText} />
      <//>`}`}
    <${Delete} needs="DELETE /volumes/{volume_name}" namespace=${namespace} name=${name} command=${["volume", "delete", name, ...(force ? ["--force"] : []), ...where]}
      about=${prose(`${restoreNote(volume).trim() || "All its data is lost."}${used ? ` ${used}` : ""}${volume.reserved_by?.length ? ` ${volume.reserved_by.join(", ")} will start without it.` : ""}`)} opened=${() => setForce(false)}
      path=${path + query} parameters=${{ force: force || undefined }} back="volumes">
      ${used && html`<${Check} label="Delete it even though containers use it" value=${force} set=${setForce} />`}
    <//>
  `;
}

/** @param {{volume: any}} props */
function Snapshots({ volume }) {
  const { name, namespace } = volume;
  const where = inNamespace(namespace);
  const path = `/volumes/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const { rows, error } = useRows(`${path}/snapshots${query}`);
  const [text, setText] = useState("");
  const used = inUse(volume);
  const columns = [
    { title: "Snapshot", value: (/** @type {any} */ one) => one.name },
    since("Created", "created_at"),
    rowActions(
      (one) => html`${may("GET /volumes/{volume_name}/files", namespace) && html`<a class="button" href=${to("volumes", one.name, "files", namespace)}>Files</a>`}
        <${Action} needs="POST /volumes/{volume_name}/rollback" namespace=${namespace} label="Roll back" title=${`Roll ${name} back to ${one.name}?`} command=${["volume", "rollback", name, one.name, ...where]}
          about=${used} run=${() => post(`${path}/rollback${query}`, { snapshot: one.name })} done=${`${name} restored`}>
          <${Loss} name=${name} namespace=${namespace} order=${{ by: "rollback", snapshot: one.name }} />
        <//>
        <${Delete} needs="DELETE /volumes/{volume_name}" namespace=${namespace} what="snapshot" name=${one.name} command=${["volume", "delete", one.name, ...where]}
          about="The volume is not affected." path=${`/volumes/${part(one.name)}${query}`} />`,
    ),
  ];
  const add = html`<${Action} needs="POST /volumes/{volume_name}/snapshots" namespace=${namespace} label="New snapshot" about=${volume.in_pool ? "A point-in-time copy on the same node. Its services keep running." : used || "A copy on the same node."} command=${["volume", "snapshot", name, text || "SNAPSHOT_NAME", ...where]}
    opened=${() => setText(`${name}-${new Date().toISOString().slice(0, 10)}`)} run=${() => post(`${path}/snapshots${query}`, { name: text.trim() })} done=${`${text} created`}>
    <${Field} label="Name" value=${text} set=${setText} required more=${{ autofocus: true }} />
  <//>`;
  return html`<${Panel} title="Snapshots" actions=${add}>
    <${Table} plain label="snapshots" rows=${rows} error=${error} columns=${columns} id=${(/** @type {any} */ one) => one.name} empty=${html`<p class="nothing">No snapshots.</p>`} />
  <//>`;
}
