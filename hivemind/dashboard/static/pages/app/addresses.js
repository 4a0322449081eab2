// Where an app answers: its domains, published ports and its name in the cluster.

import { pageUrl } from "../../core/connection.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { portRanges, rangeText } from "../../core/ranges.js";
import { toEditor } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Panel } from "../../parts/page.js";
import { DomainState, Outside } from "../domains.js";
import { Durability } from "../stacks/durability.js";

/** @param {{app: any}} props */
export function Addresses({ app }) {
  const { name, namespace, service, ports } = app;
  const routes = app.routes ?? [];
  const domains = useRows(routes.length ? "/domains" : null, { every: 10 }).rows;
  const published = portRanges(ports).filter((/** @type {any} */ port) => port.host_port);
  const outside = routes.length + published.length > 0;
  const edit = !outside && may("PUT /apps/{app_name}", namespace) && html`<a class="more" href=${toEditor(name, namespace)}>Add a port or a domain</a>`;
  return html`<${Panel} title="Addresses" actions=${edit}>
    <ul class="addresses">
      ${routes.map((/** @type {any} */ route) => {
        const url = `${route.tls === "off" ? "http" : "https"}://${route.domain}${route.path ?? "/"}`;
        const domain = domains?.find((one) => one.name === route.domain);
        return html`<li key=${url}>${route.domain.startsWith("*") ? url : html`<${Outside} url=${url} />`}${domain && html`<${DomainState} domain=${domain} />`}</li>`;
      })}
      ${published.map((/** @type {any} */ port) => {
        const address = `${pageUrl("").hostname}:${rangeText(port.host_port, port.count)}`;
        return html`<li key=${address + port.protocol}>
          ${port.protocol === "tcp" && port.count === 1 ? html`<${Outside} url=${`${port.container_port === 443 ? "https" : "http"}://${address}`} />` : html`<code>${address}/${port.protocol}</code>`}
          <span>${port.count > 1 ? "ports" : "port"} ${rangeText(port.container_port, port.count)} of the container, published on ${port.mode === "host" ? "the nodes of the replicas" : "every node"}</span>
        </li>`;
      })}
      ${service && html`<li><code>${namespace === "default" ? service : `${service}.${namespace}`}</code><span>${outside ? "inside the cluster" : "inside the cluster only"}</span></li>`}
    </ul>
  <//>
  ${app.durable_responses && html`<${Durability} of=${app.durable_responses} />`}`;
}
