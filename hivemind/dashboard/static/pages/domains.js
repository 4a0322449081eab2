// The domains of apps, with their certificates and what keeps clients from an answer.

import { part } from "../core/api.js";
import { exactly, inStackTerms, plural } from "../core/format.js";
import { html } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { Icon } from "../parts/icon.js";
import { Facts, Page, Panel, Waiting } from "../parts/page.js";
import { Empty, Problem, Status, prose } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { tabs } from "./certificates.js";
import { AddDomain } from "./domains/add.js";
import { PageActions } from "./domains/page.js";

/** Whether the message is only a remark on a certificate that works, such as one of the cluster's own CA. @param {any} domain */
const isRemark = ({ message, certificate }) => certificate?.status === "valid" && message === `certificate: ${certificate.reason}`;

/** @param {{domain: any}} props */
export const DomainState = ({ domain }) => html`<${Status} of=${domain.status} why=${isRemark(domain) || domain.status === "maintenance" ? "" : inStackTerms(domain.message)} />`;

/** A link that leaves the dashboard. @param {{url: string}} props */
export const Outside = ({ url }) => html`<a class="outside" href=${url} target="_blank" rel="noreferrer">${url}<${Icon} name="external" /></a>`;

/** @param {{certificate: any, known?: string}} props `known`: what stands beside it already */
const Certificate = ({ certificate, known = "" }) =>
  certificate
    ? html`<${Status} of=${certificate.status} why=${(!known.includes(certificate.reason) && certificate.reason) || (certificate.expires_at && `until ${new Date(certificate.expires_at).toLocaleDateString()}`)} />`
    : "plain HTTP";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Domain", value: (domain) => domain.name, width: "24%" },
  { title: "Status", value: (domain) => `${domain.status} ${domain.message}`, show: (domain) => html`<${DomainState} domain=${domain} />`, width: "34%" },
  { title: "Services", value: (domain) => domain.apps.join(", ") || "Dashboard and API" },
  { title: "Certificate", value: (domain) => domain.certificate?.status ?? "", show: (domain) => html`<${Certificate} certificate=${domain.certificate} known=${domain.message} />` },
  { title: "Nodes", value: (domain) => domain.answering_nodes, show: (domain) => `${domain.answering_nodes} of ${domain.nodes}`, number: true },
];

/** @param {{path: string[]}} props */
export const Domains = ({ path }) => (path.length ? html`<${Domain} key=${path[0]} name=${path[0]} />` : html`<${List} />`);

function List() {
  const { rows, error } = useRows("/domains", { every: 10 });
  return html`<${Page} title="Domains" tabs=${tabs(false)} actions=${html`<${AddDomain} />`} command=${["domain", "ls"]}>
    <${Table} label="domains" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ domain) => domain.name} href=${(/** @type {any} */ domain) => to("domains", domain.name)}
      empty=${html`<${Empty} title="No domains yet.">
        <p>Add a domain to a service, and every node serves it on ports 80 and 443, with automatic HTTPS.</p>
      <//>`} />
  <//>`;
}

/** @param {{name: string}} props */
function Domain({ name }) {
  const { data: domain, error } = useLive(`/domains/${part(name)}`, { every: 10 });
  const up = /** @type {[string, string][]} */ ([["Domains", "domains"]]);
  if (!domain) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const { certificate } = domain;
  return html`<${Page} title=${name} up=${up} state=${html`<${Status} of=${domain.status} />`} actions=${domain.routes.length > 0 && html`<${PageActions} domain=${domain} />`} about=${html`<${Outside} url=${domain.url} />`} command=${["domain", "info", name]}>
    <${Problem} error=${error} />
    ${domain.message && !isRemark(domain) && html`<p class=${domain.answering_nodes ? "problem mild" : "problem"}>${prose(domain.message)}</p>`}
    ${certificate &&
    html`<${Panel} title="Certificate">
      <${Facts} rows=${[
        ["Status", html`<${Status} of=${certificate.status} />`],
        ["Certificate", certificate.name && html`<a href=${to("certificates", certificate.name, "", domain.routes[0]?.namespace ?? domain.namespace)}>${certificate.name}</a>`],
        ["Valid until", exactly(certificate.expires_at)],
        [certificate.status === "valid" ? "Note" : "Reason", prose(certificate.reason)],
      ]} />
    <//>`}
    <${Panel} title="Routes">
      <ul class="rows">
        ${!domain.routes.length && html`<li><span class="grow"><${Outside} url=${domain.url} /></span>Dashboard and API</li>`}
        ${domain.routes.map(
          (/** @type {any} */ route) => html`<li key=${`${route.url} ${route.app}`}>
            <span class="grow"><${Outside} url=${route.url} /></span>
            ${route.settings.login?.groups?.length > 0 && html`<span class="faint">login for ${route.settings.login.groups.join(", ")}</span>`}
            ${route.settings.login?.forward && html`<span class="faint">login by ${route.settings.login.forward.url}</span>`}
            <a href=${to("apps", route.app, "", route.namespace)}>${route.app}</a>
            ${route.serving_replicas !== null && html`<a href=${to("apps", route.app, "requests", route.namespace)}>Requests</a>`}
            <span class="faint">${route.serving_replicas === null ? `redirects to ${route.settings.redirect.to || route.settings.redirect}` : `${plural(route.serving_replicas, "replica")} serving`}</span>
          </li>`,
        )}
      </ul>
    <//>
    <${Panel} title="Nodes">
      <ul class="rows">
        ${domain.by_node.map(
          (/** @type {any} */ node) =>
            html`<li key=${node.node_id}><${Status} of=${node.answers ? "online" : "offline"} tone=${node.answers ? "good" : "bad"} /><span class="grow">${node.node_id} <span class="faint">${node.reason || node.address}</span></span></li>`,
        )}
      </ul>
    <//>
  <//>`;
}
