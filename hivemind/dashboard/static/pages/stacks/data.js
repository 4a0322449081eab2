// The data of a stack: its databases, volumes and backups, and what the loss of a node would do to it.

import { part, withQuery } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { NAMESPACE } from "../../parts/columns.js";
import { Panel } from "../../parts/page.js";
import { READ_SETTINGS, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { BackupPanel } from "../backups/stack.js";
import { columnsOf } from "../volumes.js";
import { FOLLOW_LAGS } from "../volumes/copies.js";
import { FOLLOW_DATABASES, Protection as DatabaseProtection } from "../volumes/databases.js";
import { Schedules } from "../volumes/schedules.js";
import { AddDatabase, ENGINES, RemoveDatabase, listDatabases } from "./add-database.js";
import { AddVolume } from "./add-volume.js";
import { ConnectDatabase } from "./connect-database.js";
import { locateRows } from "./contents.js";
import { StackDurability } from "./durability.js";
import { Mounts } from "./mounts.js";
import { Protection, Survival } from "./protection.js";

/** @param {{stack: any}} props */
export function Data({ stack }) {
  const { name } = stack;
  const { rows, error } = useRows(locateRows("/volumes", name), FOLLOW_LAGS);
  return html`
    <div class="columns even">
      <${Databases} stack=${stack} />
      ${may("GET /backups/stacks", name) && html`<${BackupPanel} stack=${name} />`}
    </div>
    ${may("GET /volumes", name) &&
    html`<${Panel} title="Volumes" actions=${html`${stack.protection !== "stateless" && html`<${Protection} of=${stack.protection} />`}<${AddVolume} stack=${stack} volumes=${rows ?? []} />`}>
      <${Table} plain label="volumes" columns=${columnsOf(rows).filter((one) => one !== NAMESPACE)} rows=${rows?.filter((one) => !one.snapshot)} error=${error}
        id=${(/** @type {any} */ row) => row.name} href=${(/** @type {any} */ row) => to("volumes", row.name, "", name)} empty=${html`<p class="nothing">No volumes.</p>`} />
    <//>`}
    <${Mounts} mounts=${stack.mounts} namespace=${name} />
    ${may("GET /backup-schedules", name) && html`<${Schedules} namespace=${name} />`}
    <${StackDurability} stack=${stack} volumes=${rows ?? []} />
    ${stack.services.length > 0 && html`<${Survival} title="What stops if a node fails" path=${`/stacks/${part(name)}/survival`} namesNodes />`}
  `;
}

/** Those that were added to the stack, and those in its files. @param {{stack: any}} props */
function Databases({ stack }) {
  const [seesSettings, seesManaged] = [may(READ_SETTINGS, stack.name), may("GET /databases", stack.name)];
  const settings = useLive(seesSettings ? settingsPath(stack.name) : null, { every: 5 });
  const managed = useRows(seesManaged ? withQuery("/databases", { namespace: stack.name }) : null, FOLLOW_DATABASES);
  const error = settings.error ?? managed.error;
  const isLoading = !error && ((seesSettings && !settings.data) || (seesManaged && !managed.rows));
  const [added, states] = [settings.data?.databases, managed.rows].map((rows) => new Map((rows ?? []).map((/** @type {any} */ one) => [one.name, one])));
  const names = [...new Set([...added.keys(), ...states.keys(), ...listDatabases(stack)])].sort();
  return html`<${Panel} title="Databases" actions=${seesSettings && html`<${AddDatabase} stack=${stack} databases=${names} />`}>
    <${Problem} error=${error} />
    ${isLoading
      ? html`<${Loading} />`
      : html`<ul class="entries" aria-label="databases">
          ${!names.length && !error && html`<li class="nothing">No databases.</li>`}
          ${names.map((name) => html`<${Database} key=${name} stack=${stack} name=${name} added=${added.get(name)} state=${states.get(name)} />`)}
        </ul>`}
  <//>`;
}

/** @param {{stack: any, name: string, added: any, state: any}} props `added`: its settings; `state`: that of a managed PostgreSQL */
function Database({ stack, name, added, state }) {
  const service = stack.services.find((/** @type {any} */ one) => one.name === name);
  return html`<li>
    <div>
      <p><a href=${to("apps", name, state ? "database" : "", stack.name)}><b>${name}</b></a> <span class="faint">${added || state ? ENGINES[added?.engine ?? "postgres"] : service?.image} ${state?.version}</span></p>
      <p class="states"><${Status} of=${service?.status ?? "not deployed"} />${state && state.protection !== "none" && html`<${DatabaseProtection} database=${state} />`}</p>
      <p class="faint">${!added ? "from the files" : added.services.length ? html`<code>${added.variable}</code> in ${added.services.join(", ")}` : "not connected to a service"}</p>
    </div>
    ${added &&
    html`<div class="actions">${service && html`<${ConnectDatabase} stack=${stack.name} name=${name} />`}<${RemoveDatabase} stack=${stack} database=${added} /></div>`}
  </li>`;
}
