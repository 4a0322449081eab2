// Kept copies, of all volumes or of one.

import { download, part, post } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { NAMESPACE, NODE, actions, code, since } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action, Delete, Dialog } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { Empty, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  code("Copy", "id"),
  { title: "Volume", value: (copy) => copy.volume },
  { title: "Status", value: (copy) => copy.status, show: (copy) => html`<${Status} of=${copy.status} tone=${copy.status === "present" ? "quiet" : "bad"} why=${copy.reason} />` },
  NODE,
  { title: "Size", value: (copy) => copy.bytes, show: (copy) => (copy.bytes === null ? "" : bytes(copy.bytes)), number: true },
  since("Modified", "changed_at"),
  since("Kept", "kept_at"),
  since("Expires", "expires_at"),
];
/** @type {import("../../parts/table.js").Column[]} */
const FILE_COLUMNS = [
  code("Path", "path"),
  { title: "Change", value: (file) => (file.change !== "missing" ? file.change : file.recoverable ? "only in this copy" : "only in this copy (database or lock file)") },
  { title: "Size", value: (file) => file.bytes, show: (file) => bytes(file.bytes), number: true },
  since("Modified", "modified_at"),
];
const ACTIONS = actions((copy) => html`<${RowActions} copy=${copy} />`);
const idOf = (/** @type {any} */ copy) => copy.id;

export function KeptCopies() {
  const { rows, error } = useRows("/kept-copies");
  return html`<${Table} label="kept copies" rows=${rows} error=${error} columns=${[...COLUMNS, NAMESPACE, ACTIONS]} id=${idOf}
    empty=${html`<${Empty} title="No kept copies."><p>Data that a volume no longer uses is listed here: data replaced by a restore or a deploy, and data on a node that returned after a failure.</p><//>`} />`;
}

/** The panel of a volume's page; nothing if the volume has no kept copies. @param {{volume: any}} props */
export function KeptCopiesOf({ volume }) {
  const rows = useRows("/kept-copies").rows?.filter((copy) => copy.volume === volume.name && copy.namespace === volume.namespace);
  if (!rows?.length) return null;
  return html`<${Panel} title="Kept copies"><${Table} plain label="kept copies" rows=${rows} columns=${[COLUMNS[0], ...COLUMNS.slice(2), ACTIONS]} id=${idOf} /><//>`;
}

/** @param {{copy: any}} props */
function RowActions({ copy }) {
  const { id, namespace } = copy;
  const where = inNamespace(namespace);
  const path = `/kept-copies/${part(id)}`;
  const file = `${copy.volume}-${id}.backup`;
  const away = copy.status !== "present";
  const [volume, setVolume] = useState("");
  const name = volume.trim();
  const [showsFiles, setShowsFiles] = useState(false);
  const hasChanges = Object.values(copy.unreplicated ?? {}).some(Boolean);
  return html`
    ${hasChanges && may("GET /kept-copies/{copy_id}/files", namespace) && html`<button type="button" class="button" disabled=${away} onClick=${() => setShowsFiles(true)}>Files</button>`}
    ${showsFiles && html`<${Dialog} wide title=${`Unreplicated changes of volume ${copy.volume}`} close=${() => setShowsFiles(false)}><${Files} copy=${copy} /><//>`}
    <${Action} needs="GET /kept-copies/{copy_id}/backup" namespace=${namespace} label="Download" title=${`Download copy ${id}`} disabled=${away} command=${["volume", "kept", "backup", id, file, ...where]}
      about="A compressed tar archive of its files." run=${() => download(`${path}/backup`, file)} done="Copy downloaded" />
    <${Action} needs="POST /kept-copies/{copy_id}/restore" namespace=${namespace} label="Restore" title=${`Restore copy ${id}?`} disabled=${away || copy.is_partial}
      command=${["volume", "kept", "restore", id, ...(name === copy.volume ? [] : ["--volume", name || "NAME"]), ...where]} opened=${() => setVolume(copy.volume)}
      about=${`The volume gets the data of this copy, on node ${copy.node_id}. Its current data becomes a kept copy. Stop the service that uses it first.`}
      run=${() => post(`${path}/restore`, { volume: name })} done=${`${name} restored from the copy`}>
      <${Field} label="Volume" value=${volume} set=${setVolume} required hint="A new name creates a volume, and leaves the others as they are." />
    <//>
    <${Delete} needs="DELETE /kept-copies/{copy_id}" namespace=${namespace} what="copy" name=${id} command=${["volume", "kept", "delete", id, ...where]}
      about=${`Its data on node ${copy.node_id} is lost. It may be the only copy of some changes to ${copy.volume}.`} path=${path} />
  `;
}

/** @param {{copy: any}} props */
function Files({ copy: { id, namespace, volume } }) {
  const path = `/kept-copies/${part(id)}`;
  const { data, error } = useLive(`${path}/files`, { every: 5 });
  return html`
    <p>These changes had not reached the replica at the failover. Copying back adds only missing files, and skips database and lock files. The services keep running.</p>
    <${Table} plain label="unreplicated files" rows=${data?.files} error=${error} columns=${FILE_COLUMNS} id=${(/** @type {any} */ file) => file.path} empty=${html`<p class="nothing">The volume has all files again.</p>`} />
    ${data?.total > data?.files.length && html`<p class="faint">The first ${data.files.length.toLocaleString()} of ${data.total.toLocaleString()} changes.</p>`}
    <footer>
      <${Action} needs="GET /kept-copies/{copy_id}/files/archive" namespace=${namespace} label="Download these files" disabled=${!data?.total} run=${() => download(`${path}/files/archive`, `${volume}-${id}.tar.gz`)} done="Files downloaded" />
      <${Action} needs="POST /kept-copies/{copy_id}/recover" namespace=${namespace} label="Copy missing files back" kind="primary" disabled=${!data?.files[0]?.recoverable} run=${() => post(`${path}/recover`, {})} done=${`Missing files copied back into ${volume}`} />
    </footer>
  `;
}
