// The latest requests to an app's domains, beside the last lines of its log.

import { part, withQuery } from "../../core/api.js";
import { number, timeOfDay } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Command, inNamespace } from "../../parts/command.js";
import { Panel } from "../../parts/page.js";
import { Problem, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { OF_REQUESTS, Usage } from "../../parts/usage.js";

const SHOWN = 20;
const LINES = 15;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Request", value: (one) => `${one.method} ${one.domain}${one.path}` },
  { title: "Status", value: (one) => one.status, show: (one) => html`<${Status} of=${String(one.status)} tone=${one.status >= 500 ? "bad" : one.status >= 400 ? "busy" : "good"} />` },
  { title: "Time", value: (one) => one.time, show: (one) => timeOfDay(one.time) },
  { title: "Duration", value: (one) => one.duration, show: (one) => `${number(1000 * one.duration)} ms`, number: true },
  { title: "Client", value: (one) => (one.user_agent === "hivemind-probe" ? `node ${one.node_id}` : one.client) },
];

/** @param {{app: any}} props */
export function AppRequests({ app: { name, namespace } }) {
  const [status, setStatus] = useState("5xx");
  const path = `/apps/${part(name)}`;
  const { data, error } = useLive(withQuery(`${path}/requests`, { namespace, status, limit: SHOWN }), { every: 5 });
  const log = useLive(may("GET /apps/{app_name}/logs", namespace) ? withQuery(`${path}/logs`, { namespace, tail: LINES }) : null, { every: 5 });
  const choice = html`<span class="choice" role="group" aria-label="Status">
    ${[["5xx", "Errors"], ["", "All"]].map(([value, label]) => html`<button key=${label} type="button" aria-pressed=${status === value} onClick=${() => setStatus(value)}>${label}</button>`)}
  </span>`;
  const rows = data?.requests.map((/** @type {any} */ one, /** @type {number} */ at) => ({ ...one, at })).reverse();
  return html`
    ${may("GET /history", namespace) && html`<${Usage} parameters=${{ by: "app", namespace, app: name }} title="Visitors" only=${OF_REQUESTS} />`}
    <${Panel} title="Latest requests" actions=${choice}>
      ${data?.problems.map((/** @type {any} */ one) => html`<p key=${one.node_id} class="caution">The requests of ${one.node_id} are missing: ${one.message}</p>`)}
      <${Table} plain label="requests" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => String(one.at)} empty=${html`<p class="nothing">${status ? "No errors." : "No requests."}</p>`} />
    <//>
    ${(log.data || log.error) &&
    html`<${Panel} title="Latest logs" actions=${html`<a class="more" href=${to("apps", name, "logs", namespace)}>All logs</a>`}>
      <${Problem} error=${log.error} />
      ${log.data && html`<pre class="last">${log.data.logs || "The service has no log output."}</pre>`}
    <//>`}
    <${Command} words=${["app", "requests", name, ...(status ? ["--status", status] : []), ...inNamespace(namespace)]} />
  `;
}
