// The objects of any kind, with the columns of `kubectl get`.

import { get, reason, timestamp } from "./api.js";
import { button, byId, list, make, single } from "./dom.js";
import { allKinds, fromFullName, fullName } from "./kinds.js";
import { link } from "./link.js";
import { idOf } from "./model.js";
import { headings, notes, nothing, Pages } from "./parts.js";
import { Polled } from "./polled.js";
import { matching, sorted } from "./rows.js";
import { amount, RESOURCES, used } from "./usage.js";

/**
 * @import {Table} from "./api.js"
 * @import {Cluster, Kind} from "./model.js"
 * @import {View} from "./parts.js"
 * @typedef {{name: string, of: (row: Table["rows"][number]) => unknown}} Column
 */

/** The larger read is for a filter or an order, and for who has paged to the end of the smaller one. */
const READS = { small: { limit: 500, every: 5000 }, large: { limit: 5000, every: 30000 } };
const MAX_CELL = 1024;
const EVENTS = ["events", "events.events.k8s.io"];
/** These come first, in this order. Custom kinds follow, and then the other built-in ones, each under its API group. */
const SECTIONS = {
  Workloads: ["pods", "deployments.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch", "cronjobs.batch"],
  Network: ["services", "ingresses.networking.k8s.io", "networkpolicies.networking.k8s.io"],
  "Configuration and storage": ["configmaps", "secrets", "persistentvolumeclaims", "persistentvolumes"],
  Cluster: ["nodes", "namespaces", "events"],
};

const search = /** @type {HTMLInputElement} */ (byId("kind-search"));
const pages = new Pages("more-rows", 100);
/** @type {Polled<Table & {limit: number}>} */
const table = new Polled();
let shownKind = "";

/** @param {Kind[]} kinds @returns {[string, Kind[]][]} */
function sections(kinds) {
  const common = Object.values(SECTIONS).flat();
  const others = kinds.filter((it) => !common.includes(fullName(it))).sort((left, right) => left.kind.localeCompare(right.kind));
  const isBuiltIn = (/** @type {string} */ group) => Number(!group.includes(".") || group.endsWith(".k8s.io"));
  const groups = [...Map.groupBy(others, (it) => it.group || "core")];
  groups.sort(([left], [right]) => isBuiltIn(left) - isBuiltIn(right) || left.localeCompare(right));
  /** @type {[string, Kind[]][]} */
  const first = Object.entries(SECTIONS).map(([name, own]) => [name, own.flatMap((name) => kinds.filter((it) => fullName(it) === name))]);
  return [...first, ...groups].filter(([, own]) => own.length > 0);
}

/** @param {View} view */
function menu({ go }) {
  const found = sections(matching(allKinds(), search.value, (it) => `${it.kind} ${fullName(it)}`));
  const items = found.map(([id, kinds]) => ({ id, kinds, chosen: kinds.map(fullName).indexOf(link.kind) }));
  list(byId("kinds"), items, ({ id, kinds, chosen }) => {
    const entry = (/** @type {Kind} */ it, /** @type {number} */ index) =>
      Object.assign(
        button("", () => go({ kind: fullName(it), filter: "", sort: "" }), it.kind),
        { title: fullName(it), ariaCurrent: String(index === chosen) },
      );
    return make("div", "", make("h3", "", id), ...kinds.map(entry));
  });
}

/** @param {unknown} cell */
function text(cell) {
  return (typeof cell === "object" && cell ? JSON.stringify(cell) : String(cell ?? "")).slice(0, MAX_CELL);
}

/** Adds names to the server's columns, and what the page itself knows of pods and nodes. @param {string[]} served @param {boolean} hasNamespace @param {Cluster} cluster */
function columnsOf(served, hasNamespace, { items }) {
  /** @type {Column[]} */
  const columns = served.map((name, index) => ({ name, of: (row) => row.cells[index] }));
  // The name of an event says nothing, and its message needs the room.
  if (!EVENTS.includes(link.kind)) columns.unshift({ name: "Name", of: (row) => row.name });
  if (hasNamespace) columns.splice(1, 0, { name: "Namespace", of: (row) => row.namespace });
  if (link.kind !== "pods" && link.kind !== "nodes") return columns;
  const kind = link.kind === "pods" ? "Pod" : "Node";
  const itemOf = (/** @type {Table["rows"][number]} */ { namespace, name }) => items.get(idOf({ kind, namespace, name }));
  for (const [resource, name] of RESOURCES) {
    /** @type {Column["of"]} */
    const of = (row) => {
      const use = used([itemOf(row) ?? []].flat(), resource);
      return use === null ? "" : amount(resource, use);
    };
    columns.push({ name, of });
  }
  if (kind === "Pod") columns.push({ name: "Node", of: (row) => itemOf(row)?.node });
  columns.push({ name: "Address", of: (row) => itemOf(row)?.address });
  return columns;
}

/** @param {View} view */
export function draw(view) {
  const { cluster, moment, selected, open, go, redraw } = view;
  menu(view);
  const wanted = fromFullName(link.kind);
  const { kind = link.kind, isNamespaced = true } = allKinds().find((it) => fullName(it) === link.kind) ?? {};
  if (shownKind !== link.kind) [shownKind, pages.shown] = [link.kind, pages.size];
  const isOfEvents = EVENTS.includes(link.kind);
  const order = link.sort || (isOfEvents ? "Last Seen" : "");
  const isLarge =
    (link.filter || order || pages.shown >= READS.small.limit) &&
    (table.value?.hasMore || Number(table.value?.rows.length) > READS.small.limit);
  const { limit, every } = isLarge ? READS.large : READS.small;
  const query = { ...wanted, namespace: link.namespace, at: timestamp(moment) };
  const load = async (/** @type {AbortSignal} */ signal) => ({
    ...(await get("/table", { ...query, limit: String(limit) }, signal)),
    limit,
  });
  table.poll(JSON.stringify(query), limit > (table.value?.limit ?? limit) ? 0 : moment === null ? every : Infinity, load, redraw);

  const { columns: served = [], rows = [], hasMore = false } = table.value ?? {};
  const columns = columnsOf(served, isNamespaced && !link.namespace, cluster);
  const cellsOf = (/** @type {Table["rows"][number]} */ row) => columns.map((column) => text(column.of(row)));
  const kept = matching(rows, link.filter, (row) => cellsOf(row).join(" "), isOfEvents ? undefined : (row) => row.labels ?? {});
  // Ages are rounded, so among events of one age the last write comes first.
  const before = isOfEvents ? sorted(kept, "-revision", (row) => row.revision) : kept;
  const found = sorted(before, order, (row, name) => text(columns.find((it) => it.name === name)?.of(row)));
  const note = table.error ? reason(table.error) : table.value ? nothing(link.filter) : "Loading…";
  const items = pages.first(found, note, redraw).map((row) => {
    const ref = { kind, ...wanted, namespace: row.namespace, name: row.name };
    const id = idOf(ref);
    const failure = cluster.items.get(id)?.health === "bad" && cluster.items.get(id)?.status;
    return { id, ref, failure, cells: cellsOf(row), trouble: cluster.troubles.get(id), isSelected: id === selected };
  });
  const count = table.value && `${rows.length.toLocaleString()}${hasMore ? "+" : ""}`;
  single(byId("kind-title"), [kind, link.kind, count], () =>
    make("h2", "", kind, make("span", "faint", [link.kind, count].filter(Boolean).join(" · "))),
  );
  byId("table").hidden = items.length === 0;
  byId("table").classList.toggle("events", isOfEvents);
  headings(
    "columns",
    columns.map((column) => column.name),
    order,
    go,
  );
  list(byId("rows"), items, ({ ref, failure, cells: [first, ...cells], trouble, isSelected }) => {
    const name = button(
      `name${isSelected ? " selected" : ""}`,
      () => open(ref, link.object ? link.tab : trouble || failure ? "why" : "summary"),
      first,
    );
    const badge = trouble && make("span", `badge ${trouble.health}`, trouble.status);
    const others = cells.map((cell) => make("td", cell === failure ? "failed" : isOfEvents && cell === "Warning" ? "warning" : "", cell));
    return make("tr", "", make("td", "", make("span", "who", name, badge)), ...others);
  });
  notes("rows-notes", hasMore ? [`Only the first ${rows.length.toLocaleString()} by name were read, filtered and sorted.`] : []);
}
