// The nodes.

import { percent } from "../core/format.js";
import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { Page } from "../parts/page.js";
import { Reboot, RebootProgress } from "../parts/reboot.js";
import { Meter, Status } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { AddMachine } from "./add-machine.js";
import { Node, stateOf } from "./node.js";
import { Upgrade } from "./upgrade.js";

/** @param {string} name @param {string} label */
const used = (name, label) => ({
  title: label,
  value: (/** @type {any} */ { resources: of }) => 1 - of[`${name}_available`] / of[`${name}_total`],
  show: (/** @type {any} */ { resources: of }) => {
    const [whole, part] = [of[`${name}_total`], of[`${name}_total`] - of[`${name}_available`]];
    return html`<${Meter} part=${part} whole=${whole} label=${label} text=${percent(part, whole)} load />`;
  },
});

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Node", value: (node) => node.id },
  {
    title: "Status",
    value: (node) => node.status,
    show: (node) => html`<${Status} of=${stateOf(node)} why=${node.message} />`,
  },
  { title: "Role", value: (node) => (node.leader ? "leader" : node.role) },
  { title: "Containers", value: (node) => node.containers, number: true },
  used("cpu", "CPU"),
  used("memory", "Memory"),
  used("disk", "Disk"),
  { title: "Address", value: (node) => node.address, wide: true },
];

/** @param {{path: string[]}} props */
export const Nodes = ({ path }) => (path.length ? html`<${Node} key=${path[0]} id=${path[0]} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/nodes", { every: 5 });
  return html`<${Page} title="Nodes" actions=${html`<${Upgrade} /><${Reboot} /><${AddMachine} />`} command=${["node", "ls"]}>
    <${RebootProgress} />
    <${Table} label="nodes" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ node) => node.id}
      href=${(/** @type {any} */ node) => to("nodes", node.id)}
      filters=${{ Status: (/** @type {any} */ node) => node.status }} />
  <//>`;
}
