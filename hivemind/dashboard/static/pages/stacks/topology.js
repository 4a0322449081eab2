// The picture of a stack: its domains, services, databases and volumes as cards, with arrows for their connections.
// The cards are ordinary lists, which is what phones and screen readers get. The arrows are drawn behind them.

import { html, useLayoutEffect, useRef, useState } from "../../core/html.js";
import { to } from "../../core/router.js";
import { Status, tone } from "../../parts/state.js";
import { stateOf } from "../jobs/job.js";
import { arrange, drawArrow } from "./topology-layout.js";

/** With more cards in a column, they are drawn smaller. */
const ROOMY_ROWS = 5;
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

/** @param {string[]} nodes */
const nameNodes = (nodes) => (nodes.length > NAMED_NODES ? `${nodes.length} nodes` : nodes.join(", "));

/** @param {any} stack @param {any[]} domains @param {any[]} volumes @param {Map<string, string>} states @returns {Record<string, Card[]>} */
function listCards(stack, domains, volumes, states) {
  /** @type {Map<string, any>} */
  const members = new Map((stack.topology ?? []).map((/** @type {any} */ one) => [one.name, one]));
  const connect = (/** @type {string} */ name) => {
    const { depends_on: services = [], volumes: mounted = [] } = members.get(name) ?? {};
    return { id: `service/${name}`, name, uses: [...services.map((/** @type {string} */ one) => `service/${one}`), ...mounted.map((/** @type {string} */ one) => `volume/${one}`)] };
  };
  /** @type {Card[]} */
  const services = stack.services.map((/** @type {any} */ { name, status, replicas, running_replicas: running }) => ({
    ...connect(name),
    href: to("apps", name, "", stack.name),
    status: states.get(name) ?? status,
    facts: [replicas > 1 && status !== "completed" ? `${running}/${replicas}` : "", nameNodes(members.get(name)?.nodes ?? [])],
  }));
  /** @type {Card[]} */
  const jobs = (stack.jobs ?? []).map((/** @type {any} */ job) => ({ ...connect(job.name), href: to("jobs", job.name, "", stack.name), status: stateOf(job), facts: [job.schedule ?? "job"] }));
  const isDatabase = (/** @type {Card} */ card) => Boolean(members.get(card.name)?.is_database);
  const isMounted = (/** @type {any} */ volume) => volume.used_by.length > 0 || [...members.values()].some((one) => one.volumes.includes(volume.name));
  return {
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
      facts: [volume.node_id ?? "", volume.copies > 1 ? `${volume.copies} copies` : ""],
      uses: [],
    })),
  };
}

/** @param {{stack: any, domains: any[], volumes: any[], states: Map<string, string>}} props `states`: replaces the statuses of services, by name */
export function Topology({ stack, domains, volumes, states }) {
  const { groups, columns, rows } = arrange(listCards(stack, domains, volumes, states));
  const cards = new Map(groups.flatMap((group) => group.cards).map((card) => [card.id, card]));
  const links = [...cards.values()].flatMap((card) => card.uses.filter((id) => cards.has(id)).map((id) => [card.id, id]));
  const grid = useRef(/** @type {HTMLElement | null} */ (null));
  const [paths, setPaths] = useState(/** @type {Map<string, string>} */ (new Map()));
  const [focus, setFocus] = useState("");

  useLayoutEffect(() => {
    const element = grid.current;
    if (!element) return undefined;
    const boxes = new Map([...element.querySelectorAll("li")].map((one) => [one.dataset.id, one]));
    const draw = () => {
      const { columnGap, rowGap } = getComputedStyle(element);
      const gap = { x: Number.parseFloat(columnGap) || 0, y: Number.parseFloat(rowGap) || 0 };
      setPaths(new Map(links.map((link) => [link.join(" "), drawArrow(/** @type {any} */ (boxes.get(link[0])), /** @type {any} */ (boxes.get(link[1])), gap)])));
    };
    const observer = new ResizeObserver(draw);
    for (const one of [element, ...boxes.values()]) observer.observe(one);
    return () => observer.disconnect();
  }, [JSON.stringify([links, [...cards.values()].map(({ id, column, row }) => [id, column, row])])]);

  if (!cards.size) return null;
  const isDense = rows > ROOMY_ROWS || columns > 5;
  const showCard = (/** @type {import("./topology-layout.js").Placed} */ card) => {
    const used = card.uses.flatMap((id) => cards.get(id)?.name ?? []);
    // Small cards spell out only the statuses that need attention.
    const status = isDense && card.status === "running" ? html`<span class="status good"><span class="unseen">running</span></span>` : html`<${Status} of=${card.status} tone=${card.tone} />`;
    const [enter, leave] = [() => setFocus(card.id), () => setFocus("")];
    return html`<li key=${card.id} data-id=${card.id} class=${card.tone ?? tone(card.status)} style=${{ gridColumn: String(card.column + 1), gridRow: String(card.row + 2) }}
      onMouseEnter=${enter} onMouseLeave=${leave} onFocusIn=${enter} onFocusOut=${leave}>
      <a href=${card.href}>
        <b>${card.name.split(/(?=\.)/).map((label) => html`<wbr />${label}`)}</b>
        <span class="health">${status} ${card.facts.filter(Boolean).map((fact) => html`<span key=${fact}>${fact}</span> `)}</span>
        ${used.length > 0 && html`<span class="uses unseen">${card.id.startsWith("domain/") ? "Routes to" : "Uses"} ${used.join(", ")}</span>`}
      </a>
    </li>`;
  };
  return html`<section class=${isDense ? "panel topology dense" : "panel topology"} aria-label="Topology">
    <div ref=${grid} class="grid" style=${{ "--columns": String(columns) }}>
      <svg aria-hidden="true">
        ${links.map((link) => html`<path key=${link.join(" ")} class=${link.includes(focus) ? "near" : focus ? "far" : ""} d=${paths.get(link.join(" ")) ?? ""} />`)}
      </svg>
      ${groups.map(
        ({ kind, cards: members }) => html`<div key=${kind} class="kind">
          <h2 style=${{ gridColumn: String(members[0].column + 1) }}>${kind[0].toUpperCase()}${kind.slice(1)}</h2>
          <ul aria-label=${kind}>${members.map(showCard)}</ul>
        </div>`,
      )}
    </div>
  </section>`;
}
