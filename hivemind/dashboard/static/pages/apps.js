// The apps.

import { pageUrl } from "../core/connection.js";
import { words } from "../core/format.js";
import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { portRanges } from "../core/ranges.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { code, since, status } from "../parts/columns.js";
import { Icon } from "../parts/icon.js";
import { Page } from "../parts/page.js";
import { Empty, Meter } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { useUsageColumns } from "../parts/usage.js";
import { App } from "./app.js";
import { NewStackLink } from "./stacks/new-link.js";

const FIELDS = "name,namespace,image,replicas,running_replicas,status,updated_at,ports,domains";

/** The URLs of an app: its domains, and its published ports at this node. @param {any} app @returns {string[]} */
export const listAddresses = (app) => [
  ...(app.domains ?? []).filter((/** @type {string} */ domain) => !domain.startsWith("*")).map((/** @type {string} */ domain) => `https://${domain}`),
  ...portRanges(app.ports ?? []).filter((/** @type {any} */ port) => port.host_port && port.protocol === "tcp").map((/** @type {any} */ port) => `http://${pageUrl("").hostname}:${port.host_port}`),
];

/** The first URL as a link, and the number of the others. @param {{urls: string[]}} props */
export const Addresses = ({ urls: [first, ...others] }) => {
  if (!first) return "–";
  return html`<a class="outside" href=${first} target="_blank" rel="noreferrer" title=${[first, ...others].join("\n")}>${first.replace(/^https?:\/\/|\/$/g, "")}<${Icon} name="external" /></a>
    ${others.length > 0 && html` <span class="faint">+${others.length}</span>`}`;
};

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Service", value: (app) => app.name, width: "20%" },
  status("Status", "status"),
  {
    title: "Replicas",
    small: true,
    value: (app) => app.running_replicas,
    show: (app) => html`<${Meter} part=${app.running_replicas} whole=${app.replicas} label="Running replicas" />`,
  },
  { title: "Address", value: (app) => listAddresses(app).join(" "), show: (app) => html`<${Addresses} urls=${listAddresses(app)} />` },
  code("Image", "image", { width: "18%", wide: true }),
  { ...since("Updated", "updated_at"), wide: true },
];

/** The name, with the namespace where that is not the usual one. @type {import("../parts/table.js").Column} */
export const NAME = {
  ...COLUMNS[0],
  value: ({ name, namespace }) => (namespace === "default" ? name : `${name} ${namespace}`),
  show: ({ name, namespace }) => html`${name}${namespace !== "default" && html` <span class="faint">${namespace}</span>`}`,
};

/** @param {{path: string[]}} props */
export const Apps = ({ path }) => (path.length ? html`<${App} key=${path[0]} path=${path} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/apps", { fields: FIELDS });
  const usage = useUsageColumns(rows);
  const columns = [NAME, ...COLUMNS.slice(1, 3), ...usage, ...COLUMNS.slice(3)];
  const deploy = may("POST /deploy") && html`<a class="button" href="deploy">Deploy</a>`;
  return html`<${Page} title="Services" actions=${deploy} command=${["app", "ls"]}>
    <${Table} sorted label="services" rows=${rows} error=${error} columns=${columns} id=${(/** @type {any} */ app) => `${app.namespace}/${app.name}`}
      href=${(/** @type {any} */ app) => to("apps", app.name, "", app.namespace)}
      filters=${{ Status: (/** @type {any} */ app) => words(app.status), Namespace: (/** @type {any} */ app) => app.namespace }}
      empty=${html`<${Empty} title="No services yet."><p>A service is an image that runs in one or more containers.</p><${NewStackLink} /><//>`} />
  <//>`;
}
