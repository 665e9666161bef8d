// Requests to `keelson ui`, which passes them on to the API server, and the forms of their responses.

/**
 * @typedef {{kind: string, namespace?: string, name: string, group?: string, resource?: string}} Ref
 * @typedef {{reason: string, object: Ref, message: string, details: string[], log: string[], next: string,
 *   symptom?: boolean, ruledOut?: string[], changes?: string[], chain: {object: Ref, state: string}[], affected: Ref[]}} Cause
 * @typedef {{state: string, healthy: boolean, causes: Cause[], warnings?: {message: string, next: string}[], notes: string[]}} Why
 * @typedef {{span: string, parent?: string, process: string, name: string, start: number, end: number,
 *   attributes?: Record<string, string>, error?: string}} Span
 * @typedef {{path: string, old?: unknown, new?: unknown}} Field
 * @typedef {Ref & {revision: number, time: string, action: string, user: string, client: string, manager: string,
 *   subresource: string, fields: Field[], forgotten: boolean}} Change
 * @typedef {{since: string | null, until: string | null, gaps: {from: string, to: string}[], changes: Change[], truncated: boolean}} History
 * @typedef {{servers: string[], members: {name: string, role: string, bytes: number, alarms: string[]}[]}} Servers
 * @typedef {{from: Ref, to: Ref, protocol: string, port: number, connections: number, dropped: boolean,
 *   policies?: string[], secondsAgo: number}} Flow
 * @typedef {{columns: string[], rows: {namespace: string, name: string, labels: Record<string, string> | null, revision: string,
 *   cells: unknown[]}[], hasMore: boolean}} Table
 * @typedef {{namespace: string, name: string, status: string, storageClass: string | null, volume: string | null,
 *   requested: string | null, node: string | null, usedBytes: number | null, lastBackup: string | null, readBack: string | null,
 *   standby?: {node: string | null, isCurrent: boolean, state: string, unprotected: string | null},
 *   move?: {progress: string, copied: number}, isVolumeKnown: boolean, backup: Backup | null}} Claim
 * @typedef {{state: string, severity: "none" | "good" | "warning" | "error", place: {location: string, server?: string} | null,
 *   seen: string | null, detail: string | null}} Backup
 * @typedef {{name: string, server: string, kind: string, lastGood: string | null, problem: string}} Schedule
 * @typedef {{state: "off" | "starting" | "unknown"} | {state: "up", inKernel: boolean, direct: number, relayed: number, broken: number}} Tunnel
 * @typedef {{name: string, role: string, address: string, version: string | null, state: string, tunnel?: Tunnel | null}} Machine
 * @typedef {{machines: Machine[], differences: string[], rollouts: string[], problems: string[],
 *   progress?: {subject: string, isBack: boolean, machines: [string, string][]}[]}} Fleet
 */

/** Whether this is the address that `keelson ui` has printed. */
export const isFirstVisit = location.hash.length > 1;
// The token leaves the address bar and the browser's history. It stays with this port, so that a link opens in any tab.
if (isFirstVisit) {
  localStorage.setItem("token", location.hash.slice(1));
  history.replaceState(null, "", `/${location.search}`);
}
addEventListener("hashchange", () => location.reload());
const headers = { Authorization: `Bearer ${localStorage.getItem("token")}` };

/** @param {string} path @param {Record<string, string | undefined>} query @param {AbortSignal} [signal] */
export async function request(path, query, signal) {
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

/** As the routes take a moment; nothing for the present. @param {number | null} moment */
export function timestamp(moment) {
  return moment === null ? undefined : new Date(moment).toISOString();
}

/** @param {unknown} error */
export function reason(error) {
  if (error instanceof TypeError) return "keelson ui cannot be reached. Is it still running?";
  return error instanceof Error ? error.message : String(error);
}
