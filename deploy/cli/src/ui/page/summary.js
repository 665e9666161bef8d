// What matters most about an object, as sections of named values. No requests and no elements.

/**
 * @import {Ref} from "./api.js"
 * @import {Health, Raw} from "./model.js"
 * @typedef {{name: string, value: string, ref?: Ref, health?: Health}} Fact The value is a link if there is a `ref`.
 * @typedef {{title: string, facts: Fact[]}} Section
 */

const MAX_VALUE = 1024;

/** A custom resource can have anything where a list is usual. @param {unknown} list @returns {Raw[]} */
function each(list) {
  return Array.isArray(list) ? list.filter(Boolean) : [];
}

/** Joins the parts that are there. @param {string} name @param {unknown[]} parts @returns {Fact} */
function fact(name, ...parts) {
  const value = parts.filter((part) => (part || part === 0) && typeof part !== "object").join(" · ");
  return { name, value: value.length > MAX_VALUE ? `${value.slice(0, MAX_VALUE)}…` : value };
}

/** @param {string} name @param {string} kind @param {string | undefined} namespace @param {string} target @returns {Fact} */
function linked(name, kind, namespace, target) {
  return { ...fact(name, target && `${kind.toLowerCase()}/${target}`), ref: { kind, namespace, name: target } };
}

/** @param {string} title @param {Fact[]} facts @returns {Section} */
function section(title, ...facts) {
  return { title, facts: facts.filter((it) => it.value) };
}

/** @param {Raw | undefined} map */
function pairs(map, separator = "=") {
  return Object.entries(map ?? {}).map((pair) => pair.join(separator));
}

/** @param {Raw | undefined} selector */
function selection(selector) {
  const expressions = each(selector?.matchExpressions).map((it) => `${it.key} ${it.operator}${it.values ? ` (${it.values})` : ""}`);
  return [...pairs(selector?.matchLabels), ...expressions].join(", ");
}

/** Lists the fields that are no lists or objects. @param {unknown} fields */
function scalars(fields) {
  const entries = typeof fields === "object" ? Object.entries(fields ?? {}) : [];
  return entries.map(([name, value]) => fact(name, typeof value !== "object" && String(value)));
}

/** @param {Raw} object */
function addresses({ status }) {
  return each(status?.loadBalancer?.ingress).map((it) => it.ip ?? it.hostname);
}

/** @param {Raw} spec @param {string} namespace @param {Raw} status */
function containersAndVolumes(spec, namespace, status = {}) {
  const statuses = [...each(status.initContainerStatuses), ...each(status.containerStatuses)];
  const stateOf = (/** @type {Raw} */ state = {}) =>
    Object.entries(state).flatMap(([name, it]) => [it.reason ?? name, "exitCode" in it && `exit code ${it.exitCode}`]);
  const containers = [...each(spec.initContainers), ...each(spec.containers)].map((it) => {
    const own = statuses.find(({ name }) => name === it.name);
    return section(
      `${spec.containers.includes(it) ? "Container" : "Init container"} ${it.name}`,
      fact("Image", it.image),
      fact("State", ...stateOf(own?.state)),
      fact("Previous run", ...stateOf(own?.lastState)),
      fact("Ports", ...each(it.ports).map((port) => `${port.containerPort}/${port.protocol}`)),
      fact("Requests", ...pairs(it.resources?.requests, " ")),
      fact("Limits", ...pairs(it.resources?.limits, " ")),
    );
  });
  const volumes = each(spec.volumes).map(({ name, ...source }) => {
    if (source.persistentVolumeClaim) return linked(name, "PersistentVolumeClaim", namespace, source.persistentVolumeClaim.claimName);
    if (source.configMap) return linked(name, "ConfigMap", namespace, source.configMap.name);
    if (source.secret) return linked(name, "Secret", namespace, source.secret.secretName);
    return fact(name, ...Object.keys(source), source.hostPath?.path);
  });
  return [...containers, section("Volumes", ...volumes)];
}

/** @param {Raw} object */
function workload({ metadata, spec, status }) {
  const general = section(
    "",
    fact("Replicas", spec.replicas),
    fact("Selector", selection(spec.selector)),
    fact("Strategy", (spec.strategy ?? spec.updateStrategy)?.type),
    fact("Completions", spec.completions),
    fact("Schedule", spec.schedule, spec.timeZone),
    fact("Last run", status?.lastScheduleTime),
    fact("Last success", status?.lastSuccessfulTime),
  );
  return [general, ...containersAndVolumes((spec.jobTemplate?.spec ?? spec).template.spec, metadata.namespace)];
}

/** @param {Raw[]} slices @returns {Fact[]} */
function endpoints(slices) {
  const all = slices.flatMap((slice) =>
    each(slice.endpoints).map(({ addresses: [address], conditions, targetRef: target, nodeName }) => {
      const [ports, isReady] = [each(slice.ports).map((it) => it.port), conditions?.ready !== false];
      const name = `${address.includes(":") ? `[${address}]` : address}${ports.length ? `:${ports}` : ""}`;
      const ref = target?.kind && { kind: target.kind, namespace: target.namespace, name: target.name };
      const health = /** @type {Health} */ (isReady ? "good" : "bad");
      return { ...fact(name, target?.name, nodeName, isReady ? "ready" : "not ready"), ref, health };
    }),
  );
  return all.length ? all : [{ ...fact("None", "No pod is behind this Service"), health: "bad" }];
}

/** @param {Raw} object @param {Raw[] | string} slices */
function service(object, slices) {
  const { spec } = object;
  const port = (/** @type {Raw} */ it) =>
    fact(`${it.port}/${it.protocol}`, it.name, `target port ${it.targetPort}`, it.nodePort && `node port ${it.nodePort}`);
  const behind = typeof slices === "string" ? [fact("Unknown", slices)] : endpoints(slices);
  return [
    section(
      "",
      fact("Type", spec.type),
      fact("Cluster IP", ...each(spec.clusterIPs)),
      fact("External", spec.externalName, ...each(spec.externalIPs), ...addresses(object)),
      fact("Selector", pairs(spec.selector).join(", ")),
    ),
    section("Ports", ...each(spec.ports).map(port)),
    section("Endpoints", ...(spec.type === "ExternalName" ? [] : behind)),
  ];
}

/** @param {Raw} object */
function ingress(object) {
  const { metadata, spec } = object;
  const route = (/** @type {string} */ name, /** @type {Raw} */ { service } = {}) => ({
    ...linked(name, "Service", metadata.namespace, service?.name),
    value: service ? `service/${service.name}:${service.port.number ?? service.port.name}` : "",
  });
  const rules = each(spec.rules).flatMap(({ host = "*", http }) =>
    each(http?.paths).map((it) => route(host + (it.path ?? ""), it.backend)),
  );
  return [
    section("", fact("Class", spec.ingressClassName), fact("Address", ...addresses(object))),
    section("Rules", ...rules, route("Default", spec.defaultBackend)),
    section("TLS", ...each(spec.tls).map((it) => linked(each(it.hosts).join(", "), "Secret", metadata.namespace, it.secretName))),
  ];
}

/** @param {Raw} object */
function networkPolicy({ spec }) {
  const peer = (/** @type {Raw} */ { ipBlock, podSelector, namespaceSelector }) => {
    if (ipBlock) return [ipBlock.cidr, ...each(ipBlock.except)].join(" except ");
    const namespaces = selection(namespaceSelector) ? `namespaces with ${selection(namespaceSelector)}` : "all namespaces";
    return `${selection(podSelector) || "all pods"} in ${namespaceSelector ? namespaces : "this namespace"}`;
  };
  const rule = (/** @type {Raw} */ { ports, from, to }) => {
    const names = each(ports).map((it) => `${it.port ?? "all"}${it.endPort ? `-${it.endPort}` : ""}/${it.protocol}`);
    return fact(
      names.join(", ") || "All ports",
      each(from ?? to)
        .map(peer)
        .join(" · ") || "anywhere",
    );
  };
  const directions = each(spec.policyTypes).map((type) => {
    const rules = each(spec[type.toLowerCase()]).map(rule);
    return section(`${type} that it allows`, ...(rules.length ? rules : [fact("All ports", "none")]));
  });
  return [section("", fact("Pods", selection(spec.podSelector) || "all")), ...directions];
}

/** @param {Raw} object */
function volume({ spec, status }) {
  const general = section(
    "",
    fact("Status", status?.phase),
    fact("Requested", spec.resources?.requests?.storage),
    fact("Capacity", (spec.capacity ?? status?.capacity)?.storage),
    fact("Access modes", ...each(spec.accessModes)),
    fact("Reclaim policy", spec.persistentVolumeReclaimPolicy),
    linked("Class", "StorageClass", "", spec.storageClassName),
    linked("Volume", "PersistentVolume", "", spec.volumeName),
    linked("Claim", "PersistentVolumeClaim", spec.claimRef?.namespace, spec.claimRef?.name),
  );
  return [general];
}

/** @param {Raw} object */
function keys({ type, data, binaryData }) {
  const texts = Object.entries(data ?? {}).map(([key, value]) => fact(key, value || '""'));
  return [section("", fact("Type", type)), section("Data", ...texts, ...Object.keys(binaryData ?? {}).map((key) => fact(key, "(binary)")))];
}

/** @param {Raw} object */
function role({ rules }) {
  const rule = (/** @type {Raw} */ it) =>
    fact(each(it.resources ?? it.nonResourceURLs).join(", "), it.verbs.join(", "), it.resourceNames && `only ${it.resourceNames}`);
  return [section("Rules", ...each(rules).map(rule))];
}

/** @param {Raw} object */
function binding({ metadata, roleRef: { kind, name }, subjects }) {
  const granted = linked("Role", kind, kind === "Role" ? metadata.namespace : "", name);
  return [section("", granted), section("Subjects", ...each(subjects).map((it) => fact(it.kind, it.name, it.namespace)))];
}

/** @type {Record<string, (object: Raw, slices: Raw[] | string) => Section[]>} */
const KINDS = {
  "v1 Service": service,
  "v1 ConfigMap": keys,
  "v1 Secret": keys,
  "v1 PersistentVolume": volume,
  "v1 PersistentVolumeClaim": volume,
  "apps/v1 Deployment": workload,
  "apps/v1 ReplicaSet": workload,
  "apps/v1 StatefulSet": workload,
  "apps/v1 DaemonSet": workload,
  "batch/v1 Job": workload,
  "batch/v1 CronJob": workload,
  "networking.k8s.io/v1 Ingress": ingress,
  "networking.k8s.io/v1 NetworkPolicy": networkPolicy,
  "rbac.authorization.k8s.io/v1 Role": role,
  "rbac.authorization.k8s.io/v1 RoleBinding": binding,
  "rbac.authorization.k8s.io/v1 ClusterRole": role,
  "rbac.authorization.k8s.io/v1 ClusterRoleBinding": binding,
  "v1 Pod": ({ metadata, spec, status }) => [
    section(
      "",
      linked("Node", "Node", "", spec.nodeName),
      fact("Address", ...each(status?.podIPs).map((it) => it.ip)),
      linked("Service account", "ServiceAccount", metadata.namespace, spec.serviceAccountName),
      fact("QoS class", status?.qosClass),
    ),
    ...containersAndVolumes(spec, metadata.namespace, status),
  ],
  "v1 Node": ({ spec, status }) => [
    section(
      "",
      ...each(status?.addresses).map((it) => fact(it.type, it.address)),
      fact("Pod network", ...each(spec?.podCIDRs)),
      fact("Taints", ...each(spec?.taints).map((it) => `${it.key}${it.value ? `=${it.value}` : ""}:${it.effect}`)),
      fact("System", status?.nodeInfo?.osImage, status?.nodeInfo?.kernelVersion, status?.nodeInfo?.architecture),
    ),
    section("Allocatable", ...scalars(status?.allocatable)),
  ],
};

/** @param {Raw} object */
function anyKind({ apiVersion, kind, spec, status, ...rest }) {
  return [section("", ...scalars(rest)), section("Spec", ...scalars(spec)), section("Status", ...scalars(status))];
}

/** @param {Raw} object @param {Raw[] | string} slices A Service's EndpointSlices, or why they cannot be read. */
export function summaryOf(object, slices = []) {
  const { apiVersion, kind, metadata, status } = object;
  const owner = (/** @type {Raw} */ it) => linked("Owner", it.kind, it.kind === "Node" ? "" : metadata.namespace, it.name);
  const sections = [
    ...(KINDS[`${apiVersion} ${kind}`] ?? anyKind)(object, slices),
    section("Conditions", ...each(status?.conditions).map((it) => fact(it.type, it.status, it.message || it.reason))),
    section(
      "Metadata",
      fact("Created", metadata.creationTimestamp),
      fact("Deleted", metadata.deletionTimestamp),
      ...each(metadata.ownerReferences).map(owner),
    ),
  ];
  return sections.filter((it) => it.facts.length > 0);
}
