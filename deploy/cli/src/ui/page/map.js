// Who talks to whom, and which connections fail: as a drawing, and as a table below it.

import { get, reason } from "./api.js";
import { button, byId, counted, list, make, roughly, shape, single } from "./dom.js";
import { named } from "./kinds.js";
import { BOX, layout } from "./layout.js";
import { link } from "./link.js";
import { idOf, unreachedServer, workloadOf } from "./model.js";
import { headings, nameIn, notes, Pages, status, title } from "./parts.js";
import { Polled } from "./polled.js";
import { matching, sorted } from "./rows.js";

/**
 * @import {Flow, Ref, Why} from "./api.js"
 * @import {Point} from "./layout.js"
 * @import {Cluster, Health} from "./model.js"
 * @import {Open, View} from "./parts.js"
 * @typedef {"allowed" | "dropped" | "failing"} Outcome
 * @typedef {{from: Ref, to: Ref, outcome: Outcome, verdict: string, port?: string, connections?: number, secondsAgo?: number}} Row
 * @typedef {{id: string, from: string, to: string, outcome: Outcome, ports: string[]}} Edge
 * @typedef {{id: string, ref: Ref, health: Health | ""}} Box
 */

/** Each request goes on to every node. */
const ASK_EVERY = 10000;
const MAX = { boxes: 40, edges: 80, addresses: 6, clients: 10 };
/** A drawing shrinks to fit, but only so far that it can be read. */
const MIN_ZOOM = 0.7;
/** The value by which each column sorts. @type {Map<string, (row: Row) => unknown>} */
const COLUMNS = new Map()
  .set("From", (/** @type {Row} */ row) => row.from.name)
  .set("To", (/** @type {Row} */ row) => row.to.name)
  .set("Port", (/** @type {Row} */ row) => row.port)
  .set("Verdict", (/** @type {Row} */ row) => row.verdict)
  .set("Connections", (/** @type {Row} */ row) => row.connections)
  .set("Last", (/** @type {Row} */ row) => row.secondsAgo);

const pages = new Pages("more-flows", 50);
/** @type {Polled<{flows: Flow[], notes: string[], countedSeconds?: number}>} */
const observed = new Polled();
/** @type {Polled<Row[]>} */
const failing = new Polled();

/** @param {Flow} flow @returns {Row} */
function rowOf({ protocol, port, dropped, policies = [], ...flow }) {
  const verdict = dropped ? `Dropped${policies.length ? ` by ${policies.join(", ")}` : ""}` : "Allowed";
  return { ...flow, port: protocol === "TCP" ? String(port) : `${port}/${protocol}`, outcome: dropped ? "dropped" : "allowed", verdict };
}

/** Returns the workloads that suffer from a Service or from the pods of another workload. @param {Cluster} cluster @param {Why | null} why */
function suspectedClients({ items }, why) {
  const causes = (why?.causes ?? []).filter(({ object }) => object.kind !== "NetworkPolicy");
  const refs = causes.flatMap(({ object, affected }) => {
    const mayBeClient = (/** @type {Ref} */ it) => items.has(idOf(it)) && idOf(it) !== idOf(workloadOf(items, object));
    return object.kind === "Service" || object.kind === "Pod" || affected.length > 1 ? affected.filter(mayBeClient) : [];
  });
  return [...new Map(refs.map((ref) => [idOf(ref), ref])).values()];
}

/**
 * Flows have no rejected connections, so these come from `why`. Each client is asked for, since an overview has one chain for a cause.
 * @param {Cluster} cluster @param {Ref[]} clients @param {AbortSignal} signal
 */
async function failures({ items }, clients, signal) {
  /** @type {Map<string, Row>} */
  const rows = new Map();
  for (const from of clients) {
    /** @type {Pick<Why, "causes">} */
    const { causes } = await get("/keelson/v1/why", named(from), signal).catch(() => ({ causes: [] }));
    for (const cause of causes.toReversed()) {
      const to = unreachedServer(items, cause);
      if (to) rows.set(`${idOf(from)} ${idOf(to)}`, { from, to, outcome: "failing", verdict: `Fails at ${to.name}: ${cause.reason}` });
    }
  }
  return [...rows.values()];
}

/** Two boxes have one edge for each outcome. What does not fit is left out, from the end. @param {Row[]} flows */
function graph(flows) {
  const addresses = new Set(flows.flatMap(({ from, to }) => [from, to].filter((it) => it.kind === "Address").map((it) => it.name)));
  const merged = (/** @type {Ref} */ ref, /** @type {string} */ name) =>
    ref.kind === "Address" && addresses.size > MAX.addresses ? { kind: ref.kind, name } : ref;
  const [refs, edges] = [/** @type {Map<string, Ref>} */ (new Map()), /** @type {Map<string, Edge>} */ (new Map())];
  let omitted = 0;
  for (const flow of flows) {
    const [caller, callee] = [merged(flow.from, "Other clients"), merged(flow.to, "Other servers")];
    const [from, to] = [idOf(caller), idOf(callee)];
    const id = `${from} ${to} ${flow.outcome}`;
    if (!edges.has(id) && (edges.size >= MAX.edges || new Set([...refs.keys(), from, to]).size > MAX.boxes)) {
      omitted++;
      continue;
    }
    refs.set(from, caller).set(to, callee);
    const ports = [...new Set([...(edges.get(id)?.ports ?? []), flow.port ? `:${flow.port}` : "fails"])].sort();
    edges.set(id, { id, from, to, outcome: flow.outcome, ports });
  }
  // In an order that does not depend on counts, or the boxes would jump.
  const byName = (/** @type {{id: string}} */ left, /** @type {{id: string}} */ right) => left.id.localeCompare(right.id);
  return { boxes: [...refs].map(([id, ref]) => ({ id, ref })).sort(byName), edges: [...edges.values()].sort(byName), omitted };
}

/** A curve that is level at each point, and its arrowhead. @param {Point[]} points */
function arrow(points) {
  const [before, tip] = /** @type {[Point, Point]} */ (points.slice(-2));
  const base = tip.x - 7 * Math.sign(tip.x - before.x);
  const curve = points.with(-1, { x: base, y: tip.y }).map(({ x, y }, index, all) => {
    const last = all[index - 1];
    return last ? `C${(last.x + x) / 2} ${last.y} ${(last.x + x) / 2} ${y} ${x} ${y}` : `M${x} ${y}`;
  });
  return [
    shape("path", { d: curve.join("") }),
    shape("polygon", { points: `${tip.x},${tip.y} ${base},${tip.y - 4} ${base},${tip.y + 4}` }),
  ];
}

/** @param {HTMLElement} element @param {Point} centre */
function at(element, { x, y }) {
  Object.assign(element.style, { left: `${x}px`, top: `${y}px` });
  return element;
}

/** @param {{boxes: Box[], edges: Edge[], selected: string, room: number}} graph @param {Open} open */
function drawing({ boxes, edges, selected, room }, open) {
  const placed = layout(edges);
  const routes = placed.routes.map(({ edge, points, label }) => {
    const ports = edge.ports.length > 2 ? `${edge.ports[0]} +${edge.ports.length - 1}` : edge.ports.join(", ");
    const text = at(make("span", `port ${edge.outcome}`, ports), label);
    return { edge, line: shape("g", { class: edge.outcome }, ...arrow(points)), text };
  });
  const highlight = (/** @type {string} */ id) => {
    for (const { edge, line, text } of routes) {
      for (const element of [line, text]) element.classList.toggle("aside", placed.boxes.has(id) && edge.from !== id && edge.to !== id);
    }
  };
  highlight(selected);
  const cards = boxes.map(({ id, ref, health }) => {
    const name = make("span", `name${health && ` status ${health}`}`, ref.name);
    const content = [name, make("span", "faint", ref.namespace ? `${ref.namespace} · ${ref.kind}` : ref.kind)];
    const classes = `card box${id === selected ? " selected" : ""}`;
    const card = ref.kind === "Address" ? make("div", `${classes} outside`, ...content) : button(classes, () => open(ref), ...content);
    Object.assign(card.style, { width: `${BOX.width}px`, height: `${BOX.height}px` });
    card.title = id;
    card.addEventListener("pointerenter", () => highlight(id));
    card.addEventListener("pointerleave", () => highlight(selected));
    return at(card, placed.boxes.get(id) ?? { x: 0, y: 0 });
  });
  const lines = shape("svg", { width: placed.width, height: placed.height, "aria-hidden": "true" }, ...routes.map((it) => it.line));
  const whole = make("div", "drawing", lines, ...routes.map((it) => it.text), ...cards);
  whole.style.zoom = String(Math.max(MIN_ZOOM, Math.min(1, room / placed.width)));
  return whole;
}

/** @param {Row} flow @param {Open} open */
function row(flow, open) {
  const end = (/** @type {Ref} */ ref) =>
    ref.kind === "Address" ? nameIn(ref.name, "") : button("", () => open(ref), nameIn(title(ref), ref.namespace));
  const cells = [end(flow.from), end(flow.to), flow.port, status(flow.outcome === "allowed" ? "good" : "bad", flow.verdict)];
  const figures = [flow.connections?.toLocaleString(), flow.secondsAgo !== undefined && `${roughly(flow.secondsAgo * 1000)} ago`];
  return make("tr", "", ...cells.map((cell) => make("td", "", cell)), ...figures.map((it) => make("td", "faint number", it)));
}

/** @param {View} view */
function absence({ moment }) {
  if (moment !== null) return "Connections are of the present: go back to Live for them.";
  if (observed.error?.cause === 404) return "This cluster does not report connections. Run keelson upgrade.";
  if (observed.error) return reason(observed.error);
  if (!observed.value) return "Asking the nodes…";
  return observed.value.flows.length ? "Nothing matches the filter." : "No connections were seen.";
}

/** @param {View & {why: Why | null}} view */
export function draw(view) {
  const { cluster, moment, selected, why, open, go, redraw } = view;
  const { namespace, filter } = link;
  if (moment === null) observed.poll(namespace, ASK_EVERY, (signal) => get("/keelson/v1/flows", { namespace }, signal), redraw);
  const report = moment === null ? observed.value : null;
  const clients = suspectedClients(cluster, why);
  const asked = clients.slice(0, MAX.clients);
  failing.poll(asked.map(idOf).sort().join(), ASK_EVERY, (signal) => failures(cluster, asked, signal), redraw);
  const rows = [...(failing.value ?? []), ...(report?.flows ?? []).map(rowOf)];
  const described = rows.map((it) => ({ ...it, id: [idOf(it.from), idOf(it.to), it.port, it.verdict].join(" ") }));
  const labels = (/** @type {Ref} */ end) => cluster.items.get(idOf(end))?.labels ?? {};
  const flows = described.filter(({ id, from, to }) => matching([from, to], filter, () => id, labels).length > 0);
  flows.sort((left, right) => Number(left.outcome === "allowed") - Number(right.outcome === "allowed") || (left.id < right.id ? -1 : 1));
  const { boxes, edges, omitted } = graph(flows);
  const healths = new Map([...cluster.workloads, ...cluster.nodes].map((it) => [it.id, it.health]));
  /** @type {Box[]} */
  const marked = boxes.map((box) => ({ ...box, health: healths.get(box.id) ?? cluster.troubles.get(box.id)?.health ?? "" }));
  const room = byId("map").clientWidth - 16;
  single(byId("drawing"), edges.length > 0 && { boxes: marked, edges, selected, room }, (graph) => drawing(graph, open));
  byId("flow-table").hidden = flows.length === 0;
  headings("flow-columns", [...COLUMNS.keys()], link.sort, go);
  const ordered = sorted(flows, link.sort, (flow, name) => COLUMNS.get(name)?.(flow));
  list(byId("flows"), pages.first(ordered, absence(view), redraw), (flow) => row(flow, open));
  const cut = omitted ? [`The drawing leaves out ${counted(omitted, "row")} of the table. Filter, or choose a namespace.`] : [];
  if (clients.length > asked.length) cut.push(`Only ${MAX.clients} workloads were checked for failing connections.`);
  if (report?.countedSeconds) cut.push(`Connections of the last ${roughly(report.countedSeconds * 1000)}.`);
  notes("map-notes", [...cut, ...(report?.notes ?? [])]);
}
