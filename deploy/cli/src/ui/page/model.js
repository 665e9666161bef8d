// What the page keeps of each object, and how pods add up to workloads and nodes. No requests and no elements.

/**
 * @import {Cause, Ref} from "./api.js"
 * @typedef {{group: string, resource: string, kind: string, isNamespaced: boolean}} Kind
 * @typedef {{cpu: number, memory: number}} Amounts
 * @typedef {"bad" | "busy" | "good" | "idle"} Health
 * @typedef {{id: string, kind: string, namespace: string, name: string, created: number, owner: string, health: Health, status: string,
 *   ready: number, wanted: number, images: string[], containers: string[], node: string, restarts: number, cpu: number, memory: number,
 *   limits: Amounts, address: string, crashesUntil: number, labels: Record<string, string>, claims: string[]}} Item
 * @typedef {Item & {pods: Item[]}} Group
 * @typedef {{workloads: Group[], nodes: Group[], pods: Item[], namespaces: string[], items: Map<string, Item>,
 *   troubles: Map<string, {health: Health, status: string}>}} Cluster
 */
/** An object of the API. @typedef {Record<string, any>} Raw */

/** Those of `/live`. @type {Kind[]} */
export const WATCHED = Object.entries({
  "": ["Node", "Pod"],
  apps: ["Deployment", "StatefulSet", "DaemonSet"],
  batch: ["Job", "CronJob"],
}).flatMap(([group, kinds]) => kinds.map((kind) => ({ group, kind, resource: `${kind.toLowerCase()}s`, isNamespaced: kind !== "Node" })));
/** The worst first. @type {Health[]} */
export const HEALTHS = ["bad", "busy", "good", "idle"];
const STARTING = ["ContainerCreating", "PodInitializing"];
/** @type {Record<string, number>} */
const UNITS = { n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40 };

/** A custom kind may have the name of a watched one, and its objects then get other IDs. @param {Ref} ref */
export function idOf({ kind, namespace, name, group }) {
  const isOther = group && WATCHED.some((it) => it.kind === kind && it.group !== group);
  return `${kind}${isOther ? `.${group}` : ""}/${namespace ?? ""}/${name}`;
}

/** @param {string | undefined} text */
export function quantity(text = "0") {
  return Number.parseFloat(text) * (UNITS[text.match(/[A-Za-z]+$/)?.[0] ?? ""] ?? 1);
}

/** @param {Raw} object @param {string} type @returns {Raw} */
function condition(object, type) {
  return object.status?.conditions?.find((/** @type {Raw} */ it) => it.type === type) ?? {};
}

/** @param {Raw} pod @param {Raw[]} statuses @returns {[Health, string]} */
function podState(pod, statuses) {
  if (pod.metadata.deletionTimestamp) return ["idle", "Terminating"];
  if (pod.status?.phase === "Succeeded") return ["idle", "Completed"];
  for (const { state } of statuses) {
    if (state?.waiting?.reason && !STARTING.includes(state.waiting.reason)) return ["bad", state.waiting.reason];
    if (state?.terminated?.exitCode) return ["bad", state.terminated.reason ?? "Error"];
  }
  if (pod.status?.phase === "Failed") return ["bad", pod.status.reason ?? "Failed"];
  if (condition(pod, "PodScheduled").reason === "Unschedulable") return ["bad", "Unschedulable"];
  if (condition(pod, "Ready").status === "True") return ["good", "Running"];
  return ["busy", pod.status?.phase === "Running" ? "Not ready" : pod.spec.nodeName ? "Starting" : "Pending"];
}

/**
 * Until when a pod counts as crashing, even while it is ready. The rule is that of `keelson why`, whose report comes seconds later
 * and has no past: a container has recovered when it has run for twice its last life and a minute, or for ten minutes.
 * @param {Raw} pod
 */
function crashesUntil({ spec, status }) {
  const restartsAlways = (/** @type {string} */ name) =>
    (spec.initContainers?.find((/** @type {Raw} */ it) => it.name === name) ?? spec).restartPolicy === "Always";
  const ends = [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])].map(({ name, state, lastState }) => {
    const last = state?.terminated ?? lastState?.terminated;
    if (!last || last.reason?.includes("Unknown") || (!last.exitCode && !restartsAlways(name))) return 0;
    if (!state?.running) return Infinity;
    const life = Date.parse(last.finishedAt) - Date.parse(last.startedAt) || 0;
    return Date.parse(state.running.startedAt) + Math.min(2 * life + 60000, 600000) || 0;
  });
  return Math.max(0, ...ends);
}

/** What the scheduler counts for a pod. @param {Raw} spec @param {string} name */
function requested(spec, name) {
  const of = (/** @type {Raw} */ it) => quantity(it.resources?.requests?.[name]);
  let [running, peak] = [0, 0];
  for (const container of spec.initContainers ?? []) {
    peak = Math.max(peak, running + of(container));
    if (container.restartPolicy === "Always") running += of(container);
  }
  for (const container of spec.containers) running += of(container);
  return (of(spec) || Math.max(running, peak)) + quantity(spec.overhead?.[name]);
}

/** Zero if one of the pod's containers has no limit. @param {Raw} spec @param {string} name */
function limit(spec, name) {
  const of = (/** @type {Raw} */ it) => quantity(it.resources?.limits?.[name]);
  const limits = [...spec.containers, ...(spec.initContainers ?? []).filter((/** @type {Raw} */ it) => it.restartPolicy === "Always")].map(
    of,
  );
  return of(spec) || (limits.includes(0) ? 0 : limits.reduce((sum, it) => sum + it, 0));
}

/** @param {string} kind @param {Raw} object @returns {Partial<Item>} */
function particulars(kind, object) {
  const { spec = {}, status = {} } = object;
  if (kind === "Pod") {
    /** @type {Raw[]} */
    const statuses = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
    const [health, state] = podState(object, statuses);
    const holdsRoom = status.phase !== "Succeeded" && status.phase !== "Failed";
    const restarts = statuses.reduce((sum, it) => sum + it.restartCount, 0);
    const common = {
      health,
      status: state,
      ready: Number(health === "good"),
      restarts,
      node: spec.nodeName ?? "",
      address: status.podIP ?? "",
    };
    if (!holdsRoom) return common;
    return {
      ...common,
      wanted: 1,
      cpu: requested(spec, "cpu"),
      memory: requested(spec, "memory"),
      limits: { cpu: limit(spec, "cpu"), memory: limit(spec, "memory") },
      crashesUntil: health === "idle" ? 0 : crashesUntil(object),
    };
  }
  if (kind === "Node") {
    const pressure = ["MemoryPressure", "DiskPressure", "PIDPressure"].find((it) => condition(object, it).status === "True");
    const trouble = condition(object, "Ready").status === "True" ? pressure : "Not ready";
    const health = trouble ? "bad" : spec.unschedulable ? "busy" : "good";
    const room = { cpu: quantity(status.allocatable?.cpu), memory: quantity(status.allocatable?.memory) };
    return {
      health,
      status: trouble ?? (spec.unschedulable ? "Cordoned" : "Ready"),
      address: status.addresses?.[0]?.address ?? "",
      ...room,
    };
  }
  if (kind === "CronJob") return { health: "idle", status: spec.suspend ? "Suspended" : spec.schedule };
  if (kind === "Job") {
    const counts = { ready: status.succeeded ?? 0, wanted: spec.completions ?? 1 };
    if (condition(object, "Failed").status === "True") return { ...counts, health: "bad", status: condition(object, "Failed").reason };
    if (condition(object, "Complete").status === "True") return { ...counts, health: "idle", status: "Complete" };
    return { ...counts, health: spec.suspend ? "idle" : "busy", status: spec.suspend ? "Suspended" : "Running" };
  }
  const counts = { ready: status.readyReplicas ?? status.numberReady ?? 0, wanted: spec.replicas ?? status.desiredNumberScheduled ?? 0 };
  if (condition(object, "ReplicaFailure").status === "True") return { ...counts, health: "bad", status: "Cannot create pods" };
  if (condition(object, "Progressing").status === "False") return { ...counts, health: "bad", status: "Rollout stuck" };
  if (counts.wanted === 0) return { ...counts, health: "idle", status: "Scaled to zero" };
  const isUpdated = (status.updatedReplicas ?? status.updatedNumberScheduled ?? 0) >= counts.wanted;
  if (counts.ready >= counts.wanted && isUpdated) return { ...counts, health: "good", status: "Healthy" };
  return { ...counts, health: "busy", status: isUpdated ? "Starting" : "Rolling out" };
}

/** @param {string} kind @param {Raw} object @returns {Item} */
export function itemOf(kind, object) {
  const { namespace = "", name, creationTimestamp, ownerReferences, labels } = object.metadata;
  let owner = ownerReferences?.find((/** @type {Raw} */ it) => it.controller);
  // A Deployment names its ReplicaSets by itself and this hash, so these need not be watched.
  const suffix = `-${labels?.["pod-template-hash"]}`;
  if (owner?.kind === "ReplicaSet" && owner.name.endsWith(suffix))
    owner = { kind: "Deployment", name: owner.name.slice(0, -suffix.length) };
  const spec = (object.spec?.jobTemplate?.spec ?? object.spec)?.template?.spec ?? object.spec ?? {};
  /** @type {Raw[]} */
  const containers = [...(spec.containers ?? []), ...(spec.initContainers ?? [])];
  return {
    id: idOf({ kind, namespace, name }),
    kind,
    namespace,
    name,
    // A workload often has no labels but those of its pods.
    labels: { ...(object.spec?.jobTemplate?.spec ?? object.spec)?.template?.metadata?.labels, ...labels },
    created: Date.parse(creationTimestamp),
    owner: owner ? idOf({ kind: owner.kind, namespace, name: owner.name }) : "",
    images: containers.map((it) => it.image ?? ""),
    claims: (spec.volumes ?? []).flatMap((/** @type {Raw} */ it) => it.persistentVolumeClaim?.claimName ?? []),
    containers: containers.map((it) => it.name),
    ...{ health: "idle", status: "", ready: 0, wanted: 0, node: "", restarts: 0, cpu: 0, memory: 0, address: "" },
    limits: { cpu: 0, memory: 0 },
    crashesUntil: 0,
    ...particulars(kind, object),
  };
}

/** @param {Item} left @param {Item} right */
function worstFirst(left, right) {
  const [first, second] = [`${left.namespace} ${left.name}`, `${right.namespace} ${right.name}`];
  return HEALTHS.indexOf(left.health) - HEALTHS.indexOf(right.health) || (first < second ? -1 : Number(first > second));
}

/** Returns the workload of a pod or a Job, and any other item itself. @param {Map<string, Item>} items @param {Item} item */
function rootOf(items, item) {
  const owner = items.get(item.owner);
  return owner && owner.kind !== "Node" ? (items.get(owner.owner) ?? owner) : item;
}

/** The same for any object that a report names. @param {Map<string, Item>} items @param {Ref} ref @returns {Ref} */
export function workloadOf(items, ref) {
  const deployment = { ...ref, kind: "Deployment", name: ref.name.replace(/-[^-]*$/, "") };
  const item = items.get(idOf(ref.kind === "ReplicaSet" ? deployment : ref));
  const { kind, namespace, name } = item ? rootOf(items, item) : ref;
  return { kind, namespace, name };
}

/** A cause with one of these reasons names the first of the pods that have it, and that pod is not to blame for the others. */
const SHARED_REASONS = new Set([
  "ImagePullFailed",
  "NameNotResolved",
  "NoEndpoints",
  "NoResponse",
  "NoScheduler",
  "NodeSilent",
  "NotStopped",
  "PodAddressGone",
  "PortClosed",
  "SchedulingGated",
]);

/**
 * Says by ID how each object that has one of the causes is shown. A reason such as Crashed describes the workload or node that has the
 * fault, so the others are only marked as affected by it.
 * @param {Map<string, Item>} items @param {Cause[]} causes @returns {Cluster["troubles"]}
 */
function troublesOf(items, causes) {
  const [own, indirect] = [new Map(), new Map()];
  for (const { reason, object, affected, chain } of causes.toReversed()) {
    const [origin, having] = [workloadOf(items, object), [...affected, ...chain.map((step) => step.object)]];
    const runs = WATCHED.some((it) => it.kind === origin.kind);
    for (const ref of runs || having.length === 0 ? [...having, object, origin] : having) {
      const culprit = ref.name === origin.name ? `its ${origin.kind}` : origin.name;
      if (runs && !SHARED_REASONS.has(reason) && idOf(workloadOf(items, ref)) !== idOf(origin))
        indirect.set(idOf(ref), { health: "busy", status: `Affected by ${culprit}` });
      else own.set(idOf(ref), { health: "bad", status: reason });
    }
  }
  return new Map([...indirect, ...own]);
}

/**
 * Returns the server that a client cannot reach, if one of the client's own causes leads from its pod on to a Service or another pod.
 * @param {Map<string, Item>} items @param {Cause} cause
 */
export function unreachedServer(items, { chain, object }) {
  const path = [...chain.map((step) => step.object), object];
  const client = path.find((ref) => ref.kind === "Pod");
  if (!client) return undefined;
  const isOther = (/** @type {Ref} */ ref) => idOf(workloadOf(items, ref)) !== idOf(workloadOf(items, client));
  const beyond = path.slice(path.indexOf(client)).filter(isOther);
  const server = beyond.find((ref) => ref.kind === "Pod") ?? beyond.find((ref) => ref.kind === "Service");
  return server && workloadOf(items, server);
}

/** What `why` has a cause for is never healthy. @param {Map<string, Item>} watched @param {Cause[]} causes @param {number} now @returns {Cluster} */
export function clusterOf(watched, causes, now) {
  const [items, troubles] = [new Map(watched), troublesOf(watched, causes)];
  for (const item of watched.values()) {
    const trouble = troubles.get(item.id);
    if (item.health === "bad") continue;
    if (item.crashesUntil > now && trouble?.health !== "bad") items.set(item.id, { ...item, health: "bad", status: "Crashed" });
    else if (trouble) items.set(item.id, { ...item, ...trouble });
  }
  /** @type {Map<string, Group>} */
  const groups = new Map();
  const all = [...items.values()];
  for (const item of all) if (rootOf(items, item) === item) groups.set(item.id, { ...item, pods: [] });
  const pods = all.filter((item) => item.kind === "Pod").sort(worstFirst);
  for (const pod of pods) {
    const workload = groups.get(rootOf(items, pod).id);
    workload?.pods.push(pod);
    groups.get(idOf({ kind: "Node", name: pod.node }))?.pods.push(pod);
    if (workload && workload.kind !== "Pod") workload.restarts += pod.restarts;
    // A pod that has failed for good, and has been replaced, does not trouble its workload.
    const isAffected = workload?.health === "busy" || (workload?.health === "good" && pod.wanted > 0);
    if (workload && isAffected && pod.health === "bad") Object.assign(workload, { health: "bad", status: pod.status });
  }
  // A CronJob is as well as its newest Job.
  for (const job of all.filter((item) => item.kind === "Job").sort((left, right) => left.created - right.created)) {
    const [cronJob, own] = [groups.get(job.owner), items.get(job.owner)];
    if (cronJob && own && !troubles.has(own.id))
      Object.assign(cronJob, { health: job.health, status: job.health === "idle" ? own.status : job.status });
  }
  const sorted = [...groups.values()].sort(worstFirst);
  const workloads = sorted.filter((group) => group.kind !== "Node");
  const namespaces = [...new Set(workloads.map((workload) => workload.namespace))];
  return { workloads, nodes: sorted.filter((group) => group.kind === "Node"), pods, namespaces, items, troubles };
}

/** A watched object with its pods. @param {Cluster} cluster @param {string} id @returns {Group | undefined} */
export function groupOf({ workloads, nodes, pods, items }, id) {
  const item = items.get(id);
  if (!item) return undefined;
  return [...workloads, ...nodes].find((it) => it.id === id) ?? { ...item, pods: pods.filter((pod) => pod.id === id || pod.owner === id) };
}
