// Requests to `keelson ui`, which passes them on to the API server, and the forms of their responses.

/**
 * @typedef {{kind: string, namespace?: string, name: string, group?: string, resource?: string}} Ref
 * @typedef {{reason: string, object: Ref, message: string, details: string[], log: string[], next: string,
 *   chain: {object: Ref, state: string}[], affected: Ref[]}} Cause
 * @typedef {{state: string, healthy: boolean, causes: Cause[], notes: string[]}} Why
 * @typedef {{span: string, parent?: string, process: string, name: string, start: number, end: number,
 *   attributes?: Record<string, string>, error?: string}} Span
 * @typedef {{path: string, old?: unknown, new?: unknown}} Field
 * @typedef {Ref & {revision: number, time: string, action: string, user: string, client: string, manager: string,
 *   subresource: string, fields: Field[], forgotten: boolean}} Change
 * @typedef {{since: string | null, until: string | null, gaps: {from: string, to: string}[], changes: Change[], truncated: boolean}} History
 * @typedef {{servers: string[], members: {name: string, role: string, bytes: number, alarms: string[]}[]}} Servers
 */

// The token leaves the address bar and the browser's history, and outlasts a reload of this tab only.
if (location.hash.length > 1) {
  sessionStorage.setItem("token", location.hash.slice(1));
  history.replaceState(null, "", "/");
}
addEventListener("hashchange", () => location.reload());
const headers = { Authorization: `Bearer ${sessionStorage.getItem("token")}` };

/** @param {string} path @param {Record<string, string | undefined>} query @param {AbortSignal} [signal] */
async function request(path, query, signal) {
  const given = Object.entries(query).flatMap(([name, value]) => (value ? [[name, value]] : []));
  const response = await fetch(`${path}?${new URLSearchParams(given)}`, { headers, signal: signal ?? null });
  if (response.ok) return response;
  const status = await response.json().catch(() => ({}));
  throw new Error(status.message ?? `${path}: ${response.status} ${response.statusText}`, { cause: response.status });
}

/** @param {string} path @param {Record<string, string | undefined>} query @param {AbortSignal} [signal] */
export async function get(path, query = {}, signal = undefined) {
  return (await request(path, query, signal)).json();
}

/** The lines of a response, as many at a time as have come. @param {string} path @param {Record<string, string>} query @param {AbortSignal} signal */
export async function* lines(path, query, signal) {
  const reader = (await request(path, query, signal)).body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    const whole = (rest + chunk.value).split("\n");
    rest = whole.pop() ?? "";
    // A container may write without ever ending a line. No object is this long.
    if (rest.length > 1 << 23) rest = "";
    yield whole;
  }
  if (rest) yield [rest];
}

/** @param {unknown} error */
export function reason(error) {
  if (error instanceof TypeError) return "keelson ui cannot be reached. Is it still running?";
  return error instanceof Error ? error.message : String(error);
}

/** The groups of the kinds that `why` names. @type {Record<string, string>} */
const GROUPS = {
  CronJob: "batch",
  DaemonSet: "apps",
  Deployment: "apps",
  HorizontalPodAutoscaler: "autoscaling",
  Ingress: "networking.k8s.io",
  Job: "batch",
  NetworkPolicy: "networking.k8s.io",
  PodDisruptionBudget: "policy",
  ReplicaSet: "apps",
  StatefulSet: "apps",
  StorageClass: "storage.k8s.io",
};

/** An object as the routes below /keelson/v1/ take it. @param {Ref} ref */
export function named({ kind, namespace, name, group, resource }) {
  const plural = `${kind.toLowerCase().replace(/s$/, "se").replace(/y$/, "ie")}s`;
  return { group: group ?? GROUPS[kind] ?? "", resource: resource ?? plural, namespace, name };
}

/** @param {string} kind @param {string} namespace */
export function collection(kind, namespace) {
  const { group, resource } = named({ kind, name: "" });
  const within = namespace && kind !== "Node" ? `/namespaces/${namespace}` : "";
  return `${group ? `/apis/${group}/v1` : "/api/v1"}${within}/${resource}`;
}
