// What happened in the cluster, and who changed what.

import { get } from "../core/api.js";
import { described } from "../core/events.js";
import { html, useMemo, useRef, useState } from "../core/html.js";
import { useLive } from "../core/live.js";
import { since } from "../parts/columns.js";
import { useAttempt } from "../parts/form.js";
import { TabbedPage } from "../parts/page.js";
import { Empty, Problem, Status } from "../parts/state.js";
import { Table } from "../parts/table.js";

const PAGE = 1000;

const TABS = [
  { path: "", name: "Events", needs: "GET /events", show: List, command: ["events"] },
  { path: "audit", name: "Audit log", needs: "GET /audit", show: Audit, command: ["audit"] },
];

/** @param {{path: string[]}} props */
export const Events = ({ path: [open] }) => html`<${TabbedPage} title="Events" page="events" tabs=${TABS} open=${open} />`;

/** @param {any[]} newer @param {any[]} older */
function joined(newer, older) {
  const ids = new Set(newer.map((row) => row.id));
  return [...newer, ...older.filter((row) => !ids.has(row.id))];
}

/**
 * The newest rows of a long list, and the older ones that the user has asked for.
 * @param {string} path
 * @param {(answer: any) => any[]} rowsOf the rows of an answer, the newest first
 * @param {boolean} fromOldest whether the API counts them from the oldest
 */
function useNewest(path, rowsOf, fromOldest) {
  const { data, error } = useLive(`${path}?limit=${PAGE}`);
  const known = useRef(/** @type {any[]} */ ([]));
  const [loads, setLoads] = useState(0);
  const newest = useMemo(() => data && rowsOf(data), [data]);
  const rows = useMemo(() => {
    if (newest) known.current = joined(newest, loads ? known.current : []);
    return newest && known.current;
  }, [newest, loads]);
  const left = data ? data.total - rows.length : 0;
  const load = async () => {
    const limit = Math.min(PAGE, left);
    const answer = await get(path, { limit, offset: fromOldest ? left - limit : rows.length });
    known.current = joined(known.current, rowsOf(answer));
    setLoads(loads + 1);
  };
  return { rows, error, older: left > 0 && html`<${Older} left=${left} load=${load} />` };
}

/** @param {{left: number, load: () => Promise<void>}} props */
function Older({ left, load }) {
  const { attempt, busy, error } = useAttempt();
  return html`<div class="older">
    <${Problem} error=${error} />
    <button type="button" class="button" disabled=${busy} onClick=${() => attempt(load)}>Load older entries (${left.toLocaleString()})</button>
  </div>`;
}

/** @type {import("../parts/table.js").Column[]} */
const EVENTS = [
  { title: "Event", wraps: true, value: (event) => event.what, show: (event) => html`<${Status} of=${event.what} tone=${event.tone} />` },
  { title: "Resource", value: (event) => event.about, show: (event) => (event.href && event.about ? html`<a href=${event.href}>${event.about}</a>` : event.about) },
  { title: "Details", value: (event) => event.detail, width: "40%", yields: true },
  { title: "Namespace", value: (event) => event.namespace },
  { ...since("Time", "at"), small: true },
];

/** @param {any} answer */
const eventsOf = ({ events }) => events.map((/** @type {any} */ event) => ({ ...described(event), id: event.id, kind: event.type.split("_")[0], at: event.data.timestamp })).reverse();

function List() {
  const { rows, error, older } = useNewest("/events", eventsOf, true);
  return html`<${Table} label="events" rows=${rows} error=${error} columns=${EVENTS} id=${(/** @type {any} */ event) => event.id}
    filters=${{ Kind: (/** @type {any} */ event) => event.kind, Result: (/** @type {any} */ event) => ({ good: "good", bad: "problem" })[/** @type {string} */ (event.tone)] }}
    empty=${html`<${Empty} title="No events yet." />`} />
    ${older}`;
}

/** The target of a record is a path, or for several changes at once a list of methods with paths. @param {any} record */
function describeRequest({ action, target, objects }) {
  if (!target) return action;
  const request = /^[A-Z]+ /.test(target) ? target : `${action.split(" ")[0]} ${target}`;
  // The path of a creation does not name its object.
  return objects?.length && action.endsWith(` ${target}`) ? `${request}: ${objects.join(", ")}` : request;
}

/** @type {import("../parts/table.js").Column[]} */
const RECORDS = [
  { title: "Action", value: describeRequest, show: (record) => html`<span title=${describeRequest(record)}>${describeRequest(record)}</span>` },
  { title: "Outcome", value: (record) => record.outcome, show: (record) => html`<${Status} of=${record.outcome} why=${record.message} tone=${record.outcome === "done" ? "good" : "bad"} />` },
  { title: "User", value: (record) => record.user_id },
  { title: "Login", value: (record) => (record.key_name ? `key ${record.key_name}` : record.login) },
  { title: "Address", value: (record) => record.address },
  since("Time", "timestamp"),
];

function Audit() {
  const { rows, error, older } = useNewest("/audit", ({ records }) => records, false);
  return html`<${Table} label="records" rows=${rows} error=${error} columns=${RECORDS} id=${(/** @type {any} */ record) => String(record.id)}
    filters=${{ User: (/** @type {any} */ record) => record.user_id, Outcome: (/** @type {any} */ record) => record.outcome }} />
    ${older}`;
}
