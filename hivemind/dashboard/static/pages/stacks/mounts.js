// Where the live files of each mount are, and how to reach those whose folder in the project is only an old copy.

import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { CopyableLine } from "../../parts/command.js";
import { Panel } from "../../parts/page.js";
import { Table } from "../../parts/table.js";

/** @param {{mounts: any[] | undefined, namespace: string}} props */
export function Mounts({ mounts, namespace }) {
  if (!mounts?.length) return null;
  const columns = [
    { title: "Service", value: (/** @type {any} */ one) => [one.service, one.container].filter(Boolean).join("/") },
    { title: "Mounted at", value: (/** @type {any} */ one) => one.mount_path, show: (/** @type {any} */ one) => html`<code>${one.mount_path}</code>${one.read_only && html` <span class="faint">read-only</span>`}` },
    { title: "In the project", value: (/** @type {any} */ one) => one.source, show: (/** @type {any} */ one) => one.source && html`<code>${one.source}</code>${one.is_source_outdated && html` <span class="faint">old copy</span>`}` },
    { title: "Live files", value: (/** @type {any} */ one) => one.location, show: (/** @type {any} */ one) => html`<${Location} mount=${one} namespace=${namespace} />` },
  ];
  // Of several mounts of a source, the last one in this order offers the most.
  const ranked = mounts.filter((one) => one.is_source_outdated).sort((one, other) => countCommands(one) - countCommands(other));
  const outdated = [...new Map(ranked.map((one) => [one.source, one])).values()];
  return html`<${Panel} title="Where the files are">
    ${outdated.map((one) => html`<${OutdatedSource} key=${one.source} mount=${one} />`)}
    <${Table} plain label="mounts" columns=${columns} rows=${mounts} id=${(/** @type {any} */ one) => `${one.service}/${one.container}:${one.mount_path}`} />
  <//>`;
}

/** @param {any} mount */
const countCommands = (mount) => [mount.read_command, mount.edit_command].filter(Boolean).length;

/** @param {{mount: any, namespace: string}} props */
function Location({ mount, namespace }) {
  const hasFiles = mount.kind === "volume" && mount.read_command && may("GET /volumes/{volume_name}/files", namespace);
  return hasFiles ? html`<a href=${to("volumes", mount.volume, "files", namespace)}>${mount.location}</a>` : mount.location;
}

/** @param {{mount: any}} props */
const OutdatedSource = ({ mount }) => html`<details class="beside">
  <summary><code>${mount.source_folder || mount.source}</code> is only an old copy: containers write to volume ${mount.volume}.</summary>
  ${mount.read_command && html`<p>Read the live files:</p><${CopyableLine} line=${mount.read_command} what="command" />`}
  ${mount.edit_command && html`<p>Edit the live files:</p><${CopyableLine} line=${mount.edit_command} what="command" />`}
</details>`;
