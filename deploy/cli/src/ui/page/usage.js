// What nodes and pods really use, from the metrics API and the nodes' summaries, beside what they request.

import { get } from "./api.js";
import { make, placed } from "./dom.js";
import { collection } from "./kinds.js";
import { idOf, quantity } from "./model.js";
import { Polled } from "./polled.js";

/** @import {Amounts, Cluster, Item, Raw} from "./model.js" */

const ROOT = "/apis/metrics.k8s.io/v1beta1";
const MEASURE_EVERY = 10000;
const MEASURE_DISKS_EVERY = 60000;
/** `keelson ui` asks no more nodes at once. */
const MAX_NODES = 64;
/** Where there are more, only the pods of the selected object's namespace are measured, if these are fewer. */
const MAX_PODS = 2000;
export const RESOURCES = /** @type {const} */ ([
  ["cpu", "CPU"],
  ["memory", "Memory"],
]);

/** By ID. @type {{Node: Polled<Map<string, Amounts>>, Pod: Polled<Map<string, Amounts>>}} */
const measured = { Node: new Polled(), Pod: new Polled() };

/** @param {string} kind @param {string} path @param {AbortSignal} signal */
async function read(kind, path, signal) {
  /** @type {{items: Raw[]}} */
  const { items } = await get(path, { pretty: "false" }, signal);
  const sum = (/** @type {Raw[]} */ parts, /** @type {string} */ name) => parts.reduce((sum, it) => sum + quantity(it.usage?.[name]), 0);
  const amounts = (/** @type {Raw[]} */ parts) => ({ cpu: sum(parts, "cpu"), memory: sum(parts, "memory") });
  return new Map(items.map((it) => [idOf({ kind, ...it.metadata }), amounts(it.containers ?? [it])]));
}

/** @param {Cluster} cluster @param {string} namespace @param {string} ofSelected @param {boolean} isLive */
export function measure({ nodes, pods }, namespace, ofSelected, isLive) {
  const isSmall = (/** @type {string} */ scope) => pods.filter((pod) => !scope || pod.namespace === scope).length <= MAX_PODS;
  const scope = [namespace, ofSelected].find(isSmall);
  const paths = { Node: nodes.length > 0 && `${ROOT}/nodes`, Pod: scope !== undefined && collection(ROOT, scope, "pods") };
  for (const kind of /** @type {const} */ (["Node", "Pod"])) {
    const path = (isLive && paths[kind]) || "";
    measured[kind].poll(path, MEASURE_EVERY, async (signal) => (path ? read(kind, path, signal) : new Map()));
  }
}

/** Of a node, or of pods together. Null if none of them was measured. @param {Item[]} items @param {keyof Amounts} name */
export function used(items, name) {
  const known = items.flatMap(({ kind, id }) => measured[kind === "Node" ? "Node" : "Pod"].value?.get(id)?.[name] ?? []);
  return known.length ? known.reduce((sum, it) => sum + it) : null;
}

/** By ID. @type {Record<"overview" | "details", Polled<Map<string, {used: number, available: number}>>>} */
const disks = { overview: new Polled(), details: new Polled() };

/** A node walks its pods' directories for this, so only the nodes that a part of the page shows are asked. @param {keyof typeof disks} part @param {string[]} names */
export function measureDisks(part, names) {
  const nodes = [...new Set(names.filter(Boolean))].slice(0, MAX_NODES).sort().join(" ");
  disks[part].poll(nodes, MEASURE_DISKS_EVERY, async (signal) => {
    /** @type {(import("./api.js").Ref & {used: number, available: number})[]} */
    const sizes = nodes ? await get("/disks", { nodes }, signal) : [];
    return new Map(sizes.map((it) => [idOf(it), it]));
  });
}

/** Returns no meter if the object was not measured. @param {keyof typeof disks} part @param {string} label @param {string} id @returns {Meter[]} */
export function diskMeter(part, label, id) {
  const disk = disks[part].value?.get(id);
  if (!disk) return [];
  const share = Math.round((100 * disk.used) / (disk.used + disk.available || 1)) / 100;
  const [figure, beside] = [`${amount("memory", disk.used)} used`, ` · ${amount("memory", disk.available)} free`];
  return [{ label, used: share, requested: 0, isTight: share > 0.85, figure, beside }];
}

/** In kubectl's units. @param {keyof Amounts} name @param {number} value */
export function amount(name, value) {
  if (name === "cpu") return `${Math.round(value * 1000)}m`;
  if (value < 2 ** 20) return `${Math.round(value / 2 ** 10)}Ki`;
  return value < 2 ** 30 ? `${Math.round(value / 2 ** 20)}Mi` : `${(value / 2 ** 30).toFixed(1)}Gi`;
}

/**
 * The bar is what is used, and the mark what is requested, both as shares of the whole.
 * @typedef {{label: string, used: number, requested: number, isTight: boolean, figure: string, beside: string}} Meter
 * @param {Meter} meter
 */
export function meter({ label, used, requested, isTight, figure, beside }) {
  const bar = placed(make("i", isTight ? "busy" : ""), 0, Math.min(1, used));
  const track = make("span", "gauge", bar, requested > 0 && placed(make("b"), Math.min(1, requested)));
  return make(
    "span",
    "meter",
    make("span", "between", make("span", "", label), make("span", "", make("strong", "", figure), beside)),
    track,
  );
}

/** @param {Item[]} pods @param {keyof Amounts} name */
export function requestOf(pods, name) {
  return pods.reduce((sum, pod) => sum + pod[name], 0);
}

/** Of what is allocatable. @param {Item} node @param {Item[]} pods @returns {Meter[]} */
export function nodeMeters(node, pods) {
  return RESOURCES.map(([name, label]) => {
    const percent = (/** @type {number} */ value) => (node[name] ? Math.round((100 * value) / node[name]) : 0);
    const [use, requested] = [used([node], name), percent(requestOf(pods, name))];
    const [share, figure] = [percent(use ?? 0) / 100, use === null ? "" : `${percent(use)}% used`];
    return {
      label,
      used: share,
      requested: requested / 100,
      isTight: share > 0.9,
      figure,
      beside: `${figure && " · "}${requested}% requested`,
    };
  });
}

/** Of the limit, or without one of the request. @param {Item[]} all @returns {Meter[]} */
export function podMeters(all) {
  const pods = all.filter((pod) => pod.wanted > 0);
  return RESOURCES.flatMap(([name, label]) => {
    const [use, requested] = [used(pods, name), requestOf(pods, name)];
    if (use === null) return [];
    const limit = pods.every((pod) => pod.limits[name]) ? pods.reduce((sum, pod) => sum + pod.limits[name], 0) : 0;
    const share = (/** @type {number} */ value) =>
      limit || requested ? Math.round((100 * value) / (limit || Math.max(use, requested))) / 100 : 0;
    const beside = ` · ${requested ? `${amount(name, requested)} requested` : "no request"}${limit ? ` · limit ${amount(name, limit)}` : ""}`;
    const isTight = limit > 0 && use > 0.9 * limit;
    return { label, used: share(use), requested: share(requested), isTight, figure: `${amount(name, use)} used`, beside };
  });
}
