// Places a directed graph in columns, from left to right (Sugiyama's method). No requests and no elements.
//
// Boxes stand in the even columns. An edge has a slot of its own in each column that it crosses, so it passes behind no box, and its
// label, which stands in its last slot, covers no other.

/**
 * @typedef {{x: number, y: number}} Point
 * @typedef {Point & {column: number, height: number, neighbours: Slot[]}} Slot
 * @typedef {{from: string, to: string}} Edge
 */

export const BOX = { width: 164, height: 50 };
const GAP = 132;
const HEIGHTS = { box: BOX.height + 22, edge: 28 };
const MARGIN = 22;
/** Sweeps that follow one side untangle the edges, and those that follow both straighten them. */
const SWEEPS = [-1, 1, -1, 1, -1, 0, 0, 0];

/** The column of each box. An edge that would close a cycle runs backwards. @param {Edge[]} edges */
function columnsOf(edges) {
  const outgoing = Map.groupBy(edges, (edge) => edge.from);
  const [seen, order] = [new Set(), /** @type {string[]} */ ([])];
  const visit = (/** @type {string} */ id) => {
    if (seen.has(id)) return;
    seen.add(id);
    for (const { to } of outgoing.get(id) ?? []) visit(to);
    order.unshift(id);
  };
  const callers = [...outgoing.keys()];
  for (const id of [...callers.filter((id) => !edges.some((edge) => edge.to === id)), ...callers]) visit(id);
  const columns = new Map(order.map((id) => [id, 0]));
  for (const [index, id] of order.entries()) {
    for (const { to } of outgoing.get(id) ?? []) {
      const [left, right] = order.indexOf(to) > index ? [id, to] : [];
      if (left && right) columns.set(right, Math.max(columns.get(right) ?? 0, (columns.get(left) ?? 0) + 2));
    }
  }
  return columns;
}

/**
 * Moves the slots of a column as near to their neighbours as they can come without overlapping.
 * @param {Slot[]} slots
 * @param {number} side The neighbours that count: -1 for those on the left, 1 for those on the right, 0 for all.
 */
function settle(slots, side) {
  for (const slot of slots) {
    const near = slot.neighbours.filter((it) => it.column - slot.column !== -side);
    if (near.length) slot.y = near.reduce((sum, it) => sum + it.y, 0) / near.length;
  }
  slots.sort((left, right) => left.y - right.y);
  /** Slots that touch move as one. @type {{slots: Slot[], top: number, height: number}[]} */
  const runs = [];
  for (const slot of slots) {
    let run = { slots: [slot], top: slot.y - slot.height / 2, height: slot.height };
    for (let above = runs.at(-1); above && above.top + above.height > run.top; above = runs.at(-1)) {
      runs.pop();
      const both = [...above.slots, ...run.slots];
      const top = (above.top * above.slots.length + (run.top - above.height) * run.slots.length) / both.length;
      run = { slots: both, top, height: above.height + run.height };
    }
    runs.push(run);
  }
  for (let { slots, top } of runs) {
    for (const slot of slots) [slot.y, top] = [top + slot.height / 2, top + slot.height];
  }
}

/**
 * The centre of each box, and for each edge its points from caller to callee and the place of its label.
 * @template {Edge} Given
 * @param {Given[]} edges
 */
export function layout(edges) {
  /** @type {Slot[]} */
  const slots = [];
  const slot = (/** @type {number} */ column, /** @type {number} */ height) => {
    const x = MARGIN + BOX.width / 2 + (column * (BOX.width + GAP)) / 2;
    /** @type {Slot} */
    const made = { x, y: slots.length, column, height, neighbours: [] };
    slots.push(made);
    return made;
  };
  const boxes = new Map([...columnsOf(edges)].map(([id, column]) => [id, slot(column, HEIGHTS.box)]));
  const chains = edges.map((edge) => {
    const [from, to] = /** @type {[Slot, Slot]} */ ([boxes.get(edge.from), boxes.get(edge.to)]);
    const [step, between] = [from.column > to.column ? -1 : 1, Math.max(1, Math.abs(to.column - from.column) - 1)];
    const chain = [from, ...Array.from({ length: between }, (_, index) => slot(from.column + step * (index + 1), HEIGHTS.edge)), to];
    for (const [index, it] of chain.entries()) it.neighbours.push(...[chain[index - 1] ?? [], chain[index + 1] ?? []].flat());
    return { edge, chain };
  });
  const columns = [...Map.groupBy(slots, (it) => it.column)].sort(([left], [right]) => left - right).map(([, own]) => own);
  for (const side of SWEEPS) for (const column of side > 0 ? columns.toReversed() : columns) settle(column, side);
  const top = slots.reduce((top, it) => Math.min(top, it.y - it.height / 2), Infinity);
  for (const it of slots) it.y = Math.round(it.y + MARGIN / 2 - top);

  /** The edges at one side of a box are spread over it, in the order of where they go. @param {Slot} box @param {Slot} next @param {number} shift */
  const anchor = (box, next, shift) => {
    const side = Math.sign(next.x - box.x);
    const all = box.neighbours.filter((it) => Math.sign(it.x - box.x) === side).sort((left, right) => left.y - right.y);
    const offset = (all.indexOf(next) + shift - (all.length - 1) / 2) * Math.min(12, (BOX.height - 12) / all.length);
    return { x: box.x + (side * BOX.width) / 2, y: box.y + offset };
  };
  const routes = chains.map(({ edge, chain }) => {
    const [from, first, last, to] = /** @type {[Slot, Slot, Slot, Slot]} */ ([chain[0], chain[1], chain.at(-2), chain.at(-1)]);
    const side = Math.sign(first.x - from.x);
    // Beside a box, an edge runs level for the box's whole width.
    const through = (/** @type {Slot} */ it) =>
      (it.column % 2 ? [0] : [-side, side]).map((end) => ({ x: it.x + (end * BOX.width) / 2, y: it.y }));
    /** @type {Point[]} */
    const points = [anchor(from, first, 0), ...chain.slice(1, -1).flatMap(through), anchor(to, last, Number(from === to))];
    return { edge, points, label: { x: last.x, y: last.y } };
  });
  const width = slots.reduce((width, it) => Math.max(width, it.x + (it.column % 2 ? GAP : BOX.width) / 2 + MARGIN), 0);
  return { boxes, routes, width, height: slots.reduce((height, it) => Math.max(height, it.y + (it.height + MARGIN) / 2), 0) };
}
