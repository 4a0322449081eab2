// Tables with search and sorting. Of thousands of rows, only those on the screen are in the page.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { plural } from "../core/format.js";
import { Icon } from "./icon.js";
import { Empty, Loading, Problem } from "./state.js";

const ROW_PX = 44;
const SPARE = 12;

/**
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: any) => string | number | null | undefined} value for sorting and searching; shown if there is no `show`
 * @property {(row: any) => any} [show] what is shown instead
 * @property {unknown} [data] what `value` reads beside the row: when it changes, the rows are sorted again
 * @property {boolean} [number] whether it is aligned to the right
 * @property {boolean} [small] whether it is also shown on phones; by default only the first two columns are
 * @property {boolean} [wide] whether it is left out of narrow windows
 * @property {boolean} [wraps] whether its text takes two lines on phones, in place of being cut off
 * @property {boolean} [yields] whether a long list cuts its text off earlier, to leave room for long names beside it
 * @property {string} [width] in CSS
 */

/**
 * @param {object} props
 * @param {string} props.label what the rows are, in the plural: "apps"
 * @param {any[] | undefined} props.rows undefined while they are loading
 * @param {Error | null} [props.error]
 * @param {Column[]} props.columns
 * @param {(row: any) => string} props.id
 * @param {(row: any) => string} [props.href] the page of a row
 * @param {Record<string, (row: any) => string | string[] | null | undefined>} [props.filters] choices by their name
 * @param {any} [props.empty] shown instead of a table without rows, without actions: their dialogs would go when a row comes
 * @param {(row: any) => any} [props.note] what stands below a row, across all columns; for lists that are shown whole
 * @param {any} [props.actions] beside the search
 * @param {boolean} [props.sorted] whether they are sorted by the first column at first
 * @param {boolean} [props.ranked] whether a search lists matches in the first column first
 * @param {boolean} [props.plain] without search and filters, for short lists within a page
 */
export function Table({ label, rows, error = null, columns, id, href, filters = {}, empty, actions, note, plain = false, sorted = false, ranked = false }) {
  const [search, setSearch] = useState("");
  const [chosen, setChosen] = useState(/** @type {Record<string, string>} */ ({}));
  const [order, setOrder] = useState({ column: -1, down: false });

  const found = useMemo(() => {
    let kept = rows ?? [];
    const wanted = search.trim().toLowerCase().split(/\s+/).filter(Boolean);
    if (wanted.length) {
      kept = kept.filter((row) => {
        const text = columns.map((column) => column.value(row) ?? "").join("\n").toLowerCase();
        return wanted.every((word) => text.includes(word));
      });
    }
    for (const [name, value] of Object.entries(chosen)) if (value) kept = kept.filter((row) => [filters[name]?.(row)].flat().includes(value));
    const column = columns[order.column];
    if (!column && sorted) {
      // Of thousands of rows, mostly in order: the comparison of `TEXTS` would take too long for the first sight.
      const name = (/** @type {any} */ row) => String(columns[0].value(row));
      kept = [...kept].sort((one, other) => (name(one) < name(other) ? -1 : Number(name(one) > name(other))));
    }
    if (!column && ranked && wanted.length) {
      const rank = (/** @type {any} */ row) => rankName(String(columns[0].value(row)).toLowerCase(), wanted);
      kept = [...kept].sort((one, other) => rank(one) - rank(other));
    }
    if (column) {
      const sign = order.down ? -1 : 1;
      kept = kept
        .map((row) => ({ row, value: column.value(row) }))
        .sort((one, other) => sign * compare(one.value, other.value))
        .map(({ row }) => row);
    }
    return kept;
    // The columns are made by each rendering, but mean the same.
  }, [rows, search, chosen, order, columns[order.column]?.data]);

  const choices = useMemo(
    () =>
      Object.entries(filters).map(([name, value]) => {
        const values = new Set((rows ?? []).flatMap((row) => value(row) ?? ""));
        return { name, values: [...values].filter(Boolean).sort() };
      }),
    [rows],
  );

  if (rows === undefined) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  if (!rows.length && empty) return html`<${Problem} error=${error} />${empty}`;
  const sort = (/** @type {number} */ at) => setOrder({ column: at, down: order.column === at && !order.down });
  return html`<div class="listing">
    <${Problem} error=${error} />
    ${!plain &&
    html`<div class="tools">
      <label class="search">
        <${Icon} name="search" />
        <input type="search" value=${search} placeholder=${`Search ${label}`} aria-label=${`Search ${label}`}
          onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} />
        <kbd>/</kbd>
      </label>
      ${choices.map(
        ({ name, values }) =>
          (values.length > 1 || chosen[name]) &&
          html`<select key=${name} aria-label=${name} value=${chosen[name] ?? ""}
            onChange=${(/** @type {any} */ event) => setChosen({ ...chosen, [name]: event.target.value })}>
            <option value="">${name}: all</option>
            ${values.map((value) => html`<option key=${value} value=${value} selected=${chosen[name] === value}>${value}</option>`)}
          </select>`,
      )}
      <span class="count" role="status">${found.length === rows.length ? plural(rows.length, label.replace(/ies$/, "y").replace(/s$/, ""), label) : `${found.length} of ${rows.length}`}</span>
      ${actions}
    </div>`}
    ${found.length
      ? html`<${Rows} ...${{ label, rows: found, columns, id, href, order, sort, note, plain }} />`
      : html`<${Empty} title=${rows.length ? `No ${label} match.` : `No ${label}.`} />`}
  </div>`;
}

/** The order of the API's catalogue search: exact name, prefix, all words in the name, the rest.
 * @param {string} name @param {string[]} words */
function rankName(name, words) {
  const whole = words.join("-");
  return [name === whole, name.startsWith(whole), words.every((word) => name.includes(word)), true].indexOf(true);
}

/** Made once: comparing by `localeCompare` makes one each time. */
const TEXTS = new Intl.Collator(undefined, { numeric: true });

/** @param {any} one @param {any} other */
function compare(one, other) {
  if (typeof one === "number" && typeof other === "number") return one - other;
  return TEXTS.compare(String(one ?? ""), String(other ?? ""));
}

/** @param {any} value */
const textOf = (value) => (value === null || value === undefined || value === "" ? "–" : value);

/** @param {any} props */
function Rows({ label, rows, columns, id, href, order, sort, note, plain }) {
  const body = useRef(/** @type {HTMLElement | null} */ (null));
  const [range, setRange] = useState([0, 60]);
  useLayoutEffect(() => {
    let asked = 0;
    const look = () => {
      asked = 0;
      if (!body.current) return;
      const above = -body.current.getBoundingClientRect().top;
      // In whole steps, so that most scrolling changes nothing.
      const first = Math.max(0, Math.floor(above / ROW_PX / SPARE) * SPARE - SPARE);
      const last = first + Math.ceil(innerHeight / ROW_PX / SPARE) * SPARE + 3 * SPARE;
      setRange((old) => (old[0] === first && old[1] === last ? old : [first, last]));
    };
    const later = () => (asked ||= requestAnimationFrame(look));
    look();
    addEventListener("scroll", later, { passive: true });
    addEventListener("resize", later);
    return () => {
      cancelAnimationFrame(asked);
      removeEventListener("scroll", later);
      removeEventListener("resize", later);
    };
  }, [rows.length]);
  const [first, last] = note ? [0, rows.length] : [Math.min(range[0], Math.max(0, rows.length - SPARE)), range[1]];
  const open = (/** @type {MouseEvent} */ event) => {
    const target = /** @type {Element} */ (event.target);
    if (target.closest("a, button, input, select, dialog") || String(getSelection())) return;
    /** @type {HTMLElement | null} */ (/** @type {Element} */ (event.currentTarget).querySelector("a"))?.click();
  };
  const kind = (/** @type {any} */ column, /** @type {number} */ at) =>
    [column.number && "number", column.wide && "wide", column.wraps && "wraps", column.yields && "yields", !(column.small ?? at < 2) && "large"].filter(Boolean).join(" ");
  const space = (/** @type {number} */ count) =>
    count > 0 && html`<tr class="space" aria-hidden="true"><td colspan=${columns.length} style=${{ height: `${count * ROW_PX}px` }}></td></tr>`;
  // Rows of equal height are needed only where some are left out. Keys count only within one flat list.
  return html`<div class=${`scroll ${note || rows.length < SPARE * 3 ? "few" : ""} ${plain ? "plain" : ""}`}>
    <table aria-label=${label} aria-rowcount=${note ? null : rows.length + 1}>
      <thead>
        <tr>
          ${columns.map(
            (/** @type {any} */ column, /** @type {number} */ at) =>
              html`<th key=${column.title} scope="col" class=${kind(column, at)} style=${{ width: column.width ?? "" }}
                aria-sort=${order.column === at ? (order.down ? "descending" : "ascending") : null}>
                ${column.title
                  ? html`<button type="button" onClick=${() => sort(at)}>${column.title}</button>`
                  : html`<span class="unseen">Actions</span>`}
              </th>`,
          )}
        </tr>
      </thead>
      <tbody ref=${body}>
        ${space(first)}
        ${rows.slice(first, last).flatMap((/** @type {any} */ row, /** @type {number} */ at) => [
          html`<tr key=${id(row)} class=${href ? "opens" : ""} aria-rowindex=${note ? null : first + at + 2} onClick=${href && open}>
            ${columns.map((/** @type {any} */ column, /** @type {number} */ place) => {
              const content = column.show ? column.show(row) : textOf(column.value(row));
              return html`<td key=${column.title} class=${kind(column, place)}>
                ${place === 0 && href ? html`<a href=${href(row)}>${content}</a>` : content}
              </td>`;
            })}
          </tr>`,
          ...(note ? [html`<tr key=${`note ${id(row)}`} class="below"><td colspan=${columns.length}>${note(row)}</td></tr>`] : []),
        ])}
        ${space(rows.length - last)}
      </tbody>
    </table>
  </div>`;
}

addEventListener("keydown", (event) => {
  const target = /** @type {Element} */ (event.target);
  if (event.key !== "/" || event.ctrlKey || event.metaKey || target.matches("input, textarea, select, [contenteditable]")) return;
  const search = /** @type {HTMLElement | null} */ (document.querySelector("input[type=search]"));
  if (!search || document.querySelector("dialog[open]")) return;
  event.preventDefault();
  search.focus();
});
