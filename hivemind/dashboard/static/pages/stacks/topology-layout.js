// The geometry of a stack's picture: a layered graph in one grid, with clients to the left of what they use.
//
// Arrows bend only in the gaps between columns. An arrow that skips a column gets an empty cell there, a lane, so it never
// crosses a card. Arrows to the same target share their lanes. Many cards with the same connections share one box and its arrows.

/** @typedef {import("./topology.js").Card} Card */

/**
 * @typedef {object} Cell a box with cards, or a lane without any
 * @property {string} id that of its first card, for a box
 * @property {string} kind
 * @property {Card[]} cards
 * @property {number} column
 * @property {number} row
 */

const MIN_GROUP_SIZE = 4;
const ARROWHEAD = "m-5 -3.5 l5 3.5 l-5 3.5";

/** Returns the column of each card: the one after all its clients, and after all cards of earlier kinds. @param {Record<string, Card[]>} kinds */
function assignColumns(kinds) {
  /** @type {Map<string, number>} */
  const columns = new Map();
  for (const cards of Object.values(kinds)) {
    const first = Math.max(-1, ...columns.values()) + 1;
    /** @returns {number} */
    const place = (/** @type {Card} */ card) => {
      if (!columns.has(card.id)) {
        // Set first, so that a cycle ends.
        columns.set(card.id, first);
        columns.set(card.id, Math.max(first, ...cards.filter((one) => one.uses.includes(card.id)).map((one) => place(one) + 1)));
      }
      return columns.get(card.id) ?? first;
    };
    cards.forEach(place);
  }
  return columns;
}

/** @param {Record<string, Card[]>} kinds @returns {Cell[]} */
function makeBoxes(kinds) {
  const [columns, all] = [assignColumns(kinds), Object.values(kinds).flat()];
  return Object.entries(kinds).flatMap(([kind, cards]) => {
    /** @type {Map<string, Card[]>} */
    const alike = new Map();
    for (const card of cards) {
      const key = JSON.stringify([[...card.uses].sort(), all.filter((one) => one.uses.includes(card.id)).map((one) => one.id)]);
      alike.set(key, [...(alike.get(key) ?? []), card]);
    }
    const groups = [...alike.values()].flatMap((same) => (same.length >= MIN_GROUP_SIZE ? [same] : same.map((card) => [card])));
    return groups.map((members) => ({ id: members[0].id, kind, cards: members, column: columns.get(members[0].id) ?? 0, row: 0 }));
  });
}

/** Orders each column by the mean row of its neighbours, which keeps arrows from crossing. @param {Cell[][]} columns @param {Cell[][]} arrows */
function assignRows(columns, arrows) {
  const steps = arrows.flatMap((cells) => cells.slice(1).map((cell, at) => [cells[at], cell]));
  const listRows = (/** @type {Cell} */ cell, /** @type {number} */ side) => steps.filter((step) => step[1 - side] === cell).map((step) => step[side].row);
  for (const cells of columns) for (const [row, cell] of cells.entries()) cell.row = row;
  // By the clients (side 0), by the targets (side 1), and by the clients again.
  for (const side of [0, 1, 0]) {
    for (const cells of side ? [...columns].reverse() : columns) {
      const rows = new Map(cells.map((cell) => [cell, listRows(cell, side)]));
      const mean = (/** @type {Cell} */ cell) => rows.get(cell)?.reduce((sum, row, _, all) => sum + row / all.length, 0) ?? 0;
      const rank = (/** @type {Cell} */ cell) => (rows.get(cell)?.length ? mean(cell) : side ? cell.row : steps.length + cell.row);
      cells.sort((one, other) => rank(one) - rank(other));
      let next = 0;
      for (const cell of cells) {
        const clients = side ? [] : (rows.get(cell) ?? []);
        cell.row = Math.max(next, clients.length ? Math.min(...clients) : 0);
        next = cell.row + 1;
      }
    }
  }
}

/** Returns the cells by column, and the cells that each arrow passes, from its client to its target. @param {Record<string, Card[]>} kinds from left to right */
export function arrange(kinds) {
  const boxes = makeBoxes(kinds);
  const cells = new Map(boxes.map((box) => [box.id, box]));
  const findLane = (/** @type {Cell} */ target, /** @type {number} */ column) => {
    const id = `lane/${column}/${target.id}`;
    const lane = cells.get(id) ?? { id, kind: "lane", cards: [], column, row: 0 };
    cells.set(id, lane);
    return lane;
  };
  const arrows = boxes.flatMap((from) =>
    boxes
      .filter((target) => target.column > from.column && from.cards[0].uses.includes(target.id))
      .map((target) => [from, ...Array.from({ length: target.column - from.column - 1 }, (_, at) => findLane(target, from.column + 1 + at)), target]),
  );
  const length = Math.max(0, ...boxes.map((box) => box.column + 1));
  const columns = Array.from({ length }, (_, column) => [...cells.values()].filter((cell) => cell.column === column));
  assignRows(columns, arrows);
  return { columns, arrows };
}

/** Returns the SVG path of an arrow. @param {HTMLElement[]} elements its cells, in neighbouring columns */
export function drawArrow(elements) {
  const points = elements.map((one) => ({ left: one.offsetLeft, right: one.offsetLeft + one.offsetWidth, y: one.offsetTop + one.offsetHeight / 2 }));
  const curves = points.slice(1).map(({ left, right, y }, at) => {
    const middle = (points[at].right + left - 6) / 2;
    return `C${middle} ${points[at].y} ${middle} ${y} ${left - 6} ${y} H${at === points.length - 2 ? left : right}`;
  });
  return `M${points[0].right} ${points[0].y} ${curves.join(" ")} ${ARROWHEAD}`;
}
