// The geometry of a stack's picture. Cards are placed in one grid, with clients to the left of what they use.
// All columns share their rows, so an arrow can follow the gap between two rows without crossing a card.

/** @typedef {import("./topology.js").Card} Card */
/** @typedef {Card & {column: number, row: number}} Placed */

const MAX_COLUMNS = 6;
/** A column is split only if it has more cards. */
const MIN_ROWS = 5;
const ARROWHEAD = "m-5 -3.5 l5 3.5 l-5 3.5";

/** @template T @param {T[]} items @param {number} size */
const chunk = (items, size) => Array.from({ length: Math.ceil(items.length / size) }, (_, at) => items.slice(at * size, (at + 1) * size));

/** Splits each kind into columns, so that the grid is as low as its width allows. @param {Record<string, Card[]>} kinds */
function splitColumns(kinds) {
  const ids = (/** @type {Card[]} */ cards) => new Set(cards.flatMap((card) => card.uses));
  const [routed, needed] = [ids(kinds.domains), ids(kinds.services)];
  const rank = (/** @type {Card} */ card) => (routed.has(card.id) ? 0 : needed.has(card.id) ? 2 : 1);
  const services = [...kinds.services].sort((one, other) => rank(one) - rank(other));
  const count = (/** @type {number} */ size) => Object.values(kinds).reduce((sum, cards) => sum + Math.ceil(cards.length / size), 0);
  let rows = MIN_ROWS;
  while (count(rows) > MAX_COLUMNS) rows += 1;
  const columns = Object.fromEntries(Object.entries({ ...kinds, services }).map(([kind, cards]) => [kind, chunk(cards, rows)]));
  // A small stack has room for a separate column with the services that others depend on.
  if (columns.services.length === 1 && count(rows) < MAX_COLUMNS) {
    columns.services = [services.filter((card) => rank(card) < 2), services.filter((card) => rank(card) === 2)].filter((cards) => cards.length);
  }
  return columns;
}

/** Returns the cards with their places, by kind, and the size of the grid. @param {Record<string, Card[]>} kinds from left to right */
export function arrange(kinds) {
  /** @type {Placed[]} */
  const placed = [];
  let column = 0;
  const groups = Object.entries(splitColumns(kinds)).map(([kind, columns]) => {
    // Data follows the order of its nearest clients, which keeps arrows from crossing.
    const findRow = (/** @type {Card} */ card) => placed.findLast((one) => one.uses.includes(card.id))?.row ?? placed.length;
    const cards = columns.flatMap((members) => {
      const ordered = ["databases", "volumes"].includes(kind) ? [...members].sort((one, other) => findRow(one) - findRow(other)) : members;
      column += 1;
      return ordered.map((card, row) => ({ ...card, column: column - 1, row }));
    });
    placed.push(...cards);
    return { kind, cards };
  });
  return { groups: groups.filter((group) => group.cards.length), columns: column, rows: Math.max(0, ...placed.map((card) => card.row + 1)) };
}

/** Returns the SVG path from the right edge of one card to the left edge of another. @param {HTMLElement} from @param {HTMLElement} to @param {{x: number, y: number}} gap between cards */
export function drawArrow(from, to, gap) {
  const [x1, y1] = [from.offsetLeft + from.offsetWidth, from.offsetTop + from.offsetHeight / 2];
  const [x2, y2] = [to.offsetLeft, to.offsetTop + to.offsetHeight / 2];
  const half = gap.x / 2;
  if (Math.abs(x2 - x1 - gap.x) < 2) return `M${x1} ${y1} C${x1 + half} ${y1} ${x1 + half} ${y2} ${x2 - 6} ${y2} H${x2} ${ARROWHEAD}`;
  const lane = y1 < y2 ? to.offsetTop - gap.y / 2 : to.offsetTop + to.offsetHeight + gap.y / 2;
  return `M${x1} ${y1} ${roundCorners([[x1, y1], [x1 + half, y1], [x1 + half, lane], [x2 - half, lane], [x2 - half, y2], [x2, y2]])} L${x2} ${y2} ${ARROWHEAD}`;
}

/** Returns the path through the inner points of a line whose segments are horizontal or vertical. @param {number[][]} points */
function roundCorners(points) {
  const approach = (/** @type {number[]} */ corner, /** @type {number[]} */ other) => corner.map((value, axis) => value + 6 * Math.sign(other[axis] - value)).join(" ");
  return points.slice(1, -1).map((corner, at) => `L${approach(corner, points[at])} Q${corner.join(" ")} ${approach(corner, points[at + 2])}`).join(" ");
}
