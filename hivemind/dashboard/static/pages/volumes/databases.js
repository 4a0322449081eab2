// The list of databases, and the states that it shares with a database's own tab.

import { bytes } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { NAMESPACE, NODE } from "../../parts/columns.js";
import { Empty, Status, withoutCommands } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** Lags and archives change without an event. */
export const FOLLOW_DATABASES = { every: 3 };

const TONES = /** @type {Record<string, string>} */ ({ synchronous: "good", alone: "busy", waiting: "bad", current: "good", late: "bad", failing: "bad" });

/** @param {{database: any}} props */
export const Protection = ({ database }) => html`<${Status} of=${database.protection} tone=${TONES[database.protection]} why=${withoutCommands(database.message)} />`;

/** @param {{archive: any}} props */
export const ArchiveState = ({ archive }) => html`<${Status} of=${archive.state} tone=${TONES[archive.state]} why=${archive.problem} />`;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Database", value: (database) => database.name },
  { title: "Protection", value: (database) => database.protection, show: (database) => html`<${Protection} database=${database} />` },
  { title: "Version", value: (database) => database.version, number: true },
  NODE,
  { title: "Synchronous standby", value: (database) => database.confirmed_by },
  { title: "Lag", value: (database) => database.lag_bytes, show: (database) => bytes(database.lag_bytes), number: true },
  {
    title: "Archive",
    value: (database) => database.archives.map((/** @type {any} */ one) => one.state).join(" "),
    show: ({ archives }) => (archives.length ? archives.map((/** @type {any} */ one) => html`<div key=${one.schedule}><${ArchiveState} archive=${one} /></div>`) : html`<${Status} of="none" />`),
  },
  NAMESPACE,
];

export function DatabaseList() {
  const { rows, error } = useRows("/databases", FOLLOW_DATABASES);
  return html`<${Table} sorted label="databases" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => `${one.namespace}/${one.name}`}
    href=${(/** @type {any} */ one) => to("apps", one.name, "database", one.namespace)}
    empty=${html`<${Empty} title="No databases yet."><p>Open a stack, and choose Data, then Add a database.</p><//>`} />`;
}
