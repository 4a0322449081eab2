// The domains of a stack, with their sources, their state and their visitors.

import { withQuery } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Panel } from "../../parts/page.js";
import { READ_SETTINGS, RemoveSetting, describeSource, forService, routeName, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem, Status } from "../../parts/state.js";
import { OF_REQUESTS, Usage } from "../../parts/usage.js";
import { DomainState, Outside } from "../domains.js";
import { AddDomain, AddRedirect, findTwin } from "../domains/add.js";

/** @param {{stack: any}} props */
export function Domains({ stack }) {
  const { name } = stack;
  const seesSettings = may(READ_SETTINGS, name);
  const settings = useLive(seesSettings ? settingsPath(name) : null, { every: 5 });
  const served = useRows(withQuery("/domains", { namespace: name }), { every: 5 });
  const error = settings.error ?? served.error;
  /** @type {any[] | undefined} */
  const rows = seesSettings ? settings.data?.routes : served.rows?.map((domain) => ({ service: domain.apps.join(", "), route: { domain: domain.name } }));
  if (!rows || !served.rows) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const domains = new Map(served.rows.map((domain) => [domain.name, domain]));
  const names = new Set(rows.map((row) => row.route.domain));
  const lacksTwin = (/** @type {any} */ { route, unused }) =>
    seesSettings && !unused && !route.redirect && (route.path ?? "/") === "/" && findTwin(route.domain) !== "" && !names.has(findTwin(route.domain));
  return html`<${Panel} title="Domains" actions=${html`<${AddDomain} stack=${stack} />`}>
    <${Problem} error=${error} />
    <ul class="entries" aria-label="domains">
      ${!rows.length && html`<li class="nothing">No domains. Add one, and every node serves it with automatic HTTPS.</li>`}
      ${rows.map((row) => html`<${Route} key=${`${row.service} ${routeName(row.route)} ${row.route.exact}`} stack=${name} row=${row} domain=${domains.get(row.route.domain)} lacksTwin=${lacksTwin(row)} />`)}
    </ul>
  <//>
  ${stack.urls.length > 0 && may("GET /history", name) && html`<${Usage} parameters=${{ by: "app", namespace: name }} title="Visitors" only=${OF_REQUESTS} />`}`;
}

/** @param {{stack: string, row: any, domain: any, lacksTwin: boolean}} props `domain`: undefined until it is served */
function Route({ stack, row, domain, lacksTwin }) {
  const shown = routeName(row.route).replace(/\/$/, "");
  const { redirect } = row.route;
  const isLink = domain && !shown.startsWith("*");
  const state = row.unused ? html`<${Status} of="unused" tone="busy" why="the stack has no such service" />` : domain ? html`<${DomainState} domain=${domain} />` : html`<${Status} of="not served yet" tone="quiet" />`;
  return html`<li>
    <div>
      <p>${isLink ? html`<${Outside} url=${new URL(domain.url).origin + shown.slice(domain.name.length)} />` : shown}</p>
      <p>${state}</p>
      <p class="faint">${[redirect ? `redirects to ${redirect.to ?? redirect}` : `service ${row.service}`, describeSource(row)].filter(Boolean).join(", ")}</p>
    </div>
    <div class="row-actions">
      ${lacksTwin && html`<${AddRedirect} stack=${stack} service=${row.service} target=${row.route} />`}
      ${domain && html`<a class="button" href=${to("domains", domain.name)}>Manage</a>`}
      ${["setting", "manual"].includes(row.source) &&
      html`<${RemoveSetting} stack=${stack} what=${shown} change=${forService(row.service, { remove_routes: [routeName(row.route)] })} about="The nodes stop serving it."
        command=${["domain", "rm", routeName(row.route), row.service, "-n", stack]} />`}
    </div>
  </li>`;
}
