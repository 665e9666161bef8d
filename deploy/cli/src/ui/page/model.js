// What the page keeps of each object, and how pods add up to workloads and nodes. No requests and no elements.

/**
 * @typedef {"bad" | "busy" | "good" | "idle"} Health
 * @typedef {{id: string, kind: string, namespace: string, name: string, created: number, owner: string, health: Health, status: string,
 *   ready: number, wanted: number, images: string[], containers: string[], node: string, restarts: number, cpu: number, memory: number,
 *   address: string}} Item
 * @typedef {Item & {pods: Item[]}} Group
 * @typedef {{workloads: Group[], nodes: Group[], pods: Item[], namespaces: string[]}} Cluster
 */
/** An object of the API. @typedef {Record<string, any>} Raw */

export const KINDS = ["Node", "Pod", "Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob"];
/** The worst first. @type {Health[]} */
export const HEALTHS = ["bad", "busy", "good", "idle"];
const STARTING = ["ContainerCreating", "PodInitializing"];
/** @type {Record<string, number>} */
const UNITS = { m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40 };

/** @param {{kind: string, namespace?: string | undefined, name: string}} object */
export function idOf({ kind, namespace, name }) {
  return `${kind}/${namespace ?? ""}/${name}`;
}

/** @param {string | undefined} text */
function quantity(text = "0") {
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

/** @param {string} kind @param {Raw} object @returns {Partial<Item>} */
function particulars(kind, object) {
  const { spec = {}, status = {} } = object;
  if (kind === "Pod") {
    /** @type {Raw[]} */
    const statuses = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
    const [health, state] = podState(object, statuses);
    const holdsRoom = status.phase !== "Succeeded" && status.phase !== "Failed";
    /** @type {Raw[]} */
    const containers = holdsRoom ? spec.containers : [];
    const requested = (/** @type {string} */ name) => containers.reduce((sum, it) => sum + quantity(it.resources?.requests?.[name]), 0);
    const restarts = statuses.reduce((sum, it) => sum + it.restartCount, 0);
    const room = { cpu: requested("cpu"), memory: requested("memory"), node: spec.nodeName ?? "", address: status.podIP ?? "" };
    return { health, status: state, ready: Number(health === "good"), wanted: Number(holdsRoom), restarts, ...room };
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
    created: Date.parse(creationTimestamp),
    owner: owner ? idOf({ kind: owner.kind, namespace, name: owner.name }) : "",
    images: containers.map((it) => it.image ?? ""),
    containers: containers.map((it) => it.name),
    ...{ health: "idle", status: "", ready: 0, wanted: 0, node: "", restarts: 0, cpu: 0, memory: 0, address: "" },
    ...particulars(kind, object),
  };
}

/** @param {Item} left @param {Item} right */
function worstFirst(left, right) {
  const [first, second] = [`${left.namespace} ${left.name}`, `${right.namespace} ${right.name}`];
  return HEALTHS.indexOf(left.health) - HEALTHS.indexOf(right.health) || (first < second ? -1 : Number(first > second));
}

/** @param {Map<string, Item>} items @returns {Cluster} */
export function clusterOf(items) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  const rootOf = (/** @type {Item} */ item) => {
    const owner = items.get(item.owner);
    return owner && owner.kind !== "Node" ? (items.get(owner.owner) ?? owner) : item;
  };
  const all = [...items.values()];
  for (const item of all) if (rootOf(item) === item) groups.set(item.id, { ...item, pods: [] });
  const pods = all.filter((item) => item.kind === "Pod").sort(worstFirst);
  for (const pod of pods) {
    const workload = groups.get(rootOf(pod).id);
    workload?.pods.push(pod);
    groups.get(idOf({ kind: "Node", name: pod.node }))?.pods.push(pod);
    if (workload && workload.kind !== "Pod") workload.restarts += pod.restarts;
    if (workload?.health === "busy" && pod.health === "bad") Object.assign(workload, { health: "bad", status: pod.status });
  }
  // A CronJob is as well as its newest Job.
  for (const job of all.filter((item) => item.kind === "Job").sort((left, right) => left.created - right.created)) {
    const [cronJob, own] = [groups.get(job.owner), items.get(job.owner)];
    if (cronJob && own) Object.assign(cronJob, { health: job.health, status: job.health === "idle" ? own.status : job.status });
  }
  const sorted = [...groups.values()].sort(worstFirst);
  const workloads = sorted.filter((group) => group.kind !== "Node");
  const namespaces = [...new Set(workloads.map((workload) => workload.namespace))];
  return { workloads, nodes: sorted.filter((group) => group.kind === "Node"), pods, namespaces };
}
