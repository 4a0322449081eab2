// The picture of a stack: its domains, services, databases and volumes as cards, with arrows for their connections.
// The cards are ordinary lists, which is what phones and screen readers get. The arrows are drawn behind them.
// Migrations are steps of a deploy, so they are named below the picture.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../../core/html.js";
import { to } from "../../core/router.js";
import { Status, tone } from "../../parts/state.js";
import { stateOf } from "../jobs/job.js";
import { arrange, drawArrow } from "./topology-layout.js";

/** @typedef {import("./topology-layout.js").Cell} Cell */

const NAMED_NODES = 3;
/** @type {Record<string, string>} */
const VOLUME_TONES = { present: "good", missing: "bad", unreachable: "bad" };

/**
 * @typedef {object} Card
 * @property {string} id
 * @property {string} name
 * @property {string} href
 * @property {string} status
 * @property {string} [tone] by default that of the status
 * @property {string[]} facts such as its replicas and nodes
 * @property {string[]} uses the IDs of the cards that its arrows point to
 */

/** @param {any} stack @param {any[]} domains @param {any[]} volumes @param {Map<string, string>} states @returns {Record<string, Card[]>} */
function listCards(stack, domains, volumes, states) {
  /** @type {Map<string, any>} */
  const members = new Map((stack.topology ?? []).map((/** @type {any} */ one) => [one.name, one]));
  // One node would be repeated on every card.
  const isSpread = new Set([...[...members.values()].flatMap((one) => one.nodes), ...volumes.flatMap((one) => one.node_id ?? [])]).size > 1;
  const nameNodes = (/** @type {string[]} */ nodes) => (!isSpread ? "" : nodes.length > NAMED_NODES ? `${nodes.length} nodes` : nodes.join(", "));
  const isMigration = (/** @type {string} */ name) => Boolean(members.get(name)?.is_migration);
  const connect = (/** @type {string} */ name) => {
    const needed = new Set(/** @type {string[]} */ (members.get(name)?.depends_on ?? []));
    // A service that waits for a migration also waits for the migration's dependencies.
    for (const one of needed) if (isMigration(one)) for (const next of members.get(one).depends_on) needed.add(next);
    const mounted = (members.get(name)?.volumes ?? []).map((/** @type {string} */ one) => `volume/${one}`);
    return { id: `service/${name}`, name, uses: [...[...needed].filter((one) => !isMigration(one)).map((one) => `service/${one}`), ...mounted] };
  };
  /** @type {Card[]} */
  const apps = stack.services.map((/** @type {any} */ { name, status, replicas, running_replicas: running }) => ({
    ...connect(name),
    href: to("apps", name, "", stack.name),
    status: states.get(name) ?? status,
    facts: [replicas > 1 && status !== "completed" ? `${running}/${replicas}` : "", nameNodes(members.get(name)?.nodes ?? [])],
  }));
  /** @type {Card[]} */
  const jobs = (stack.jobs ?? []).map((/** @type {any} */ job) => ({ ...connect(job.name), href: to("jobs", job.name, "", stack.name), status: stateOf(job), facts: [job.schedule_description || job.schedule || "job"] }));
  const services = apps.filter((card) => !isMigration(card.name));
  // The column of databases follows all services, so one that depends on a service is listed with them.
  const isDatabase = (/** @type {Card} */ card) => Boolean(members.get(card.name)?.is_database) && card.uses.every((id) => id.startsWith("volume/"));
  const isMounted = (/** @type {any} */ volume) => volume.used_by.length > 0 || [...members.values()].some((one) => one.volumes.includes(volume.name));
  return {
    migrations: apps.filter((card) => isMigration(card.name)),
    domains: domains.map(({ name, status }) => ({
      id: `domain/${name}`,
      name,
      href: to("stacks", stack.name, "domains"),
      status,
      facts: [],
      uses: stack.services.filter((/** @type {any} */ one) => one.domains.includes(name)).map((/** @type {any} */ one) => `service/${one.name}`),
    })),
    services: [...services.filter((card) => !isDatabase(card)), ...jobs],
    databases: services.filter(isDatabase),
    volumes: volumes.map((volume) => ({
      id: `volume/${volume.name}`,
      name: volume.name,
      href: to("stacks", stack.name, "data"),
      ...(isMounted(volume) ? { status: volume.status ?? volume.type, tone: VOLUME_TONES[volume.status] ?? "quiet" } : { status: "unused" }),
      facts: [nameNodes([volume.node_id ?? ""]), volume.copies > 1 ? `${volume.copies} copies` : ""],
      uses: [],
    })),
  };
}

/** @param {{stack: any, domains: any[], volumes: any[], states: Map<string, string>}} props `states`: replaces the statuses of services, by name */
export function Topology({ stack, domains, volumes, states }) {
  const { migrations, ...kinds } = listCards(stack, domains, volumes, states);
  const { columns, arrows } = useMemo(() => arrange(kinds), [JSON.stringify(kinds)]);
  const cards = new Map(Object.values(kinds).flat().map((card) => [card.id, card]));
  const grid = useRef(/** @type {HTMLElement | null} */ (null));
  const [paths, setPaths] = useState(/** @type {string[]} */ ([]));
  const [focus, setFocus] = useState("");

  useLayoutEffect(() => {
    const element = grid.current;
    if (!element) return undefined;
    const cells = new Map([...element.querySelectorAll("[data-id]")].map((one) => [one.getAttribute("data-id"), /** @type {any} */ (one)]));
    const observer = new ResizeObserver(() => setPaths(arrows.map((arrow) => drawArrow(arrow.map((cell) => cells.get(cell.id))))));
    for (const one of [element, ...cells.values()]) observer.observe(one);
    return () => observer.disconnect();
  }, [arrows]);

  if (!cards.size && !migrations.length) return null;
  const showCard = (/** @type {Card} */ card, isSmall = false) => {
    // Small cards spell out only the statuses that need attention.
    const status = isSmall && card.status === "running" ? html`<span class="status good"><span class="unseen">running</span></span>` : html`<${Status} of=${card.status} tone=${card.tone} />`;
    const used = card.uses.flatMap((id) => cards.get(id)?.name ?? []);
    return html`<a href=${card.href} class=${`card ${card.tone ?? tone(card.status)}`}>
      <b>${card.name.split(/(?=\.)/).map((label) => html`<wbr />${label}`)}</b>
      <span class="health">${status} ${card.facts.filter(Boolean).map((fact) => html`<span key=${fact}>${fact}</span> `)}</span>
      ${used.length > 0 && html`<span class="uses unseen">${card.id.startsWith("domain/") ? "Routes to" : "Uses"} ${used.join(", ")}</span>`}
    </a>`;
  };
  const place = (/** @type {Cell} */ cell) => ({ gridColumn: String(cell.column + 1), gridRow: String(cell.row + 2) });
  const showBox = (/** @type {Cell} */ box) => {
    const [enter, leave] = [() => setFocus(box.id), () => setFocus("")];
    return html`<li key=${box.id} data-id=${box.id} style=${place(box)} onMouseEnter=${enter} onMouseLeave=${leave} onFocusIn=${enter} onFocusOut=${leave}>
      ${box.cards.length > 1 ? html`<ul class="alike">${box.cards.map((card) => html`<li key=${card.id}>${showCard(card, true)}</li>`)}</ul>` : showCard(box.cards[0])}
    </li>`;
  };
  const listCells = (/** @type {string} */ kind) => columns.flat().filter((cell) => cell.kind === kind);
  const widths = columns.map((cells) => (cells.some((cell) => cell.cards.length > 1) ? "minmax(var(--group-width), 1fr)" : "minmax(104px, 220px)"));
  const highlight = (/** @type {Cell[]} */ arrow) => (!focus ? "" : [arrow[0].id, arrow[arrow.length - 1].id].includes(focus) ? "near" : "far");
  return html`<section class="panel topology" aria-label="Topology">
    <div ref=${grid} class="grid" style=${{ "--columns": widths.join(" ") }}>
      <svg aria-hidden="true">${arrows.map((arrow, at) => html`<path class=${highlight(arrow)} d=${paths[at] ?? ""} />`)}</svg>
      ${listCells("lane").map((lane) => html`<span key=${lane.id} data-id=${lane.id} class="lane" style=${place(lane)}></span>`)}
      ${Object.keys(kinds).filter((kind) => kinds[kind].length > 0).map(
        (kind) => html`<div key=${kind} class="kind">
          <h2 style=${{ gridColumn: String(listCells(kind)[0].column + 1) }}>${kind[0].toUpperCase()}${kind.slice(1)}</h2>
          <ul aria-label=${kind}>${listCells(kind).map(showBox)}</ul>
        </div>`,
      )}
    </div>
    ${migrations.length > 0 &&
    html`<p class="migrations">${migrations.length > 1 ? "Migration steps" : "Migration step"} of a deploy:
      ${migrations.map((card) => html`<a href=${card.href}>${card.name}</a>${card.status !== "completed" && html`<${Status} of=${card.status} />`}`)}</p>`}
  </section>`;
}
