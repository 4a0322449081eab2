// The images that the cluster holds, and those on the nodes.

import { post } from "../core/api.js";
import { bytes } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { may } from "../core/session.js";
import { NAMESPACE, NODE, actions, since } from "../parts/columns.js";
import { inNamespace } from "../parts/command.js";
import { Action, note } from "../parts/dialog.js";
import { Check, Field } from "../parts/form.js";
import { Panel, TabbedPage } from "../parts/page.js";
import { Empty, Meter } from "../parts/state.js";
import { Table } from "../parts/table.js";

const Actions = () => html`<${Pull} /><${Prune} />`;

const TABS = [
  { path: "", name: "Cluster registry", needs: "GET /images/held", show: Held, add: Actions, command: ["image", "held"] },
  { path: "nodes", name: "On the nodes", needs: "GET /images", show: OnNodes, add: Actions, command: ["image", "ls"] },
];

/** @param {{path: string[]}} props */
export const Images = ({ path: [open] }) => html`<${TabbedPage} title="Images" page="images" tabs=${TABS} open=${open} />`;

/** @type {import("../parts/table.js").Column[]} */
const HELD = [
  { title: "Image", value: (image) => image.name, width: "26%" },
  { title: "Size", value: (image) => image.size, show: (image) => bytes(image.size), number: true },
  { title: "Nodes", value: (image) => image.nodes.join(", ") },
  { title: "Platforms", value: (image) => image.architectures.join(", ") },
  NAMESPACE,
  since("Pushed", "pushed_at"),
  actions(
    (image) => html`<${Action} needs="POST /images/remove" namespace=${image.namespace} label="Delete" kind="danger" title=${`Delete ${image.name}?`} command=${["image", "rm", image.name, ...inNamespace(image.namespace)]}
      about="New replicas can no longer pull it. Older versions that service revisions use are kept." run=${() => post("/images/remove", { image: image.name, namespace: image.namespace }, { namespace: image.namespace })} done=${`${image.name} deleted`} />`,
  ),
];

function Held() {
  const { rows, error } = useRows("/images/held");
  return html`<${Table} label="images" rows=${rows} error=${error} columns=${HELD} id=${(/** @type {any} */ image) => `${image.namespace}/${image.name}`} filters=${{ Namespace: (/** @type {any} */ image) => image.namespace }}
    empty=${html`<${Empty} title="No images in the cluster registry yet."><p>Build or push an image, and every node can pull it without an external registry.</p><br /><code>hivemind image build -t web:1 .</code><//>`} />`;
}

/** @type {import("../parts/table.js").Column[]} */
const ON_NODES = [
  { title: "Image", value: (image) => image.names.join(", ") || image.digests.join(", ") || image.id, width: "32%" },
  NODE,
  { title: "Size", value: (image) => image.size, show: (image) => bytes(image.size), number: true },
  { title: "Containers", value: (image) => image.containers, show: (image) => image.containers || html`<span class="faint">unused</span>`, number: true },
  { title: "Pulled by", value: (image) => (image.pulled ? "Hivemind" : "others") },
  since("Last used", "last_used"),
];

function OnNodes() {
  const { rows, error } = useRows("/images", { every: 30 });
  const { data } = useLive(may("GET /images/pulls") ? "/images/pulls?limit=100" : null, { every: 3 });
  const pulls = data?.pulls ?? [];
  const missing = rows?.[0]?.unanswered ?? [];
  return html`${pulls.length > 0 &&
    html`<${Panel} title="Pulls">
      <ul class="rows">
        ${pulls.map((/** @type {any} */ one) => html`<li key=${one.node_id + one.image}><span class="grow"><b>${one.image}</b> on ${one.node_id}</span><${Meter} part=${one.current} whole=${one.total} label=${one.image} text=${`${bytes(one.current)} of ${bytes(one.total)}`} /></li>`)}
      </ul>
    <//>`}
    ${missing.length > 0 && html`<p class="warning">${missing.join(", ")} did not respond.</p><br />`}
    <${Table} label="images" rows=${rows} error=${error} columns=${ON_NODES} id=${(/** @type {any} */ image) => `${image.node_id} ${image.id}`}
      filters=${{ Node: (/** @type {any} */ image) => image.node_id, Use: (/** @type {any} */ image) => (image.containers ? "used" : "unused") }} empty=${html`<${Empty} title="No images on the nodes."><p>Nodes pull images when containers need them.</p><//>`} />`;
}

/** The problems of some nodes, after an action on all. @param {{problems: {node_id: string, message: string}[], message: string}} answer */
const report = ({ problems, message }) => note(problems.length ? problems.map((one) => `${one.node_id}: ${one.message}`).join("; ") : message, { bad: problems.length > 0 });

function Pull() {
  const [image, setImage] = useState("");
  return html`<${Action} needs="POST /images/pull" label="Pull" title="Pull an image" command=${["image", "pull", image || "IMAGE"]} about="All nodes pull it in advance, so that replicas start faster."
    opened=${() => setImage("")} run=${async () => report(await post("/images/pull", { image: image.trim() }))}>
    <${Field} label="Image" value=${image} set=${setImage} required hint="Such as nginx:1.30." more=${{ autofocus: true }} />
  <//>`;
}

function Prune() {
  const [all, setAll] = useState(false);
  return html`<${Action} needs="POST /images/prune" label="Prune" title="Remove unused images?" kind="danger quiet" command=${["image", "prune", ...(all ? ["--all"] : [])]} about="Images that no container uses are removed from all nodes. Services that need one again pull it."
    opened=${() => setAll(false)} run=${async () => report(await post("/images/prune", { all }))}>
    <${Check} label="Include images that Hivemind did not pull" value=${all} set=${setAll} />
  <//>`;
}
