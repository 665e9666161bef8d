// The kinds that the cluster serves, and the ways in which an object is named.

import { get } from "./api.js";
import { WATCHED } from "./model.js";
import { Polled } from "./polled.js";

/**
 * @import {Ref} from "./api.js"
 * @import {Kind} from "./model.js"
 */

const DISCOVER_EVERY = 30000;

/** @type {Polled<Kind[]>} */
const discovery = new Polled();

/** @param {() => void} done */
export function discover(done) {
  discovery.poll("", DISCOVER_EVERY, (signal) => get("/kinds", {}, signal), done);
}

export function allKinds() {
  return discovery.value ?? WATCHED;
}

/** As kubectl takes it: `pods`, `deployments.apps`. @param {{group: string, resource: string}} kind */
export function fullName({ group, resource }) {
  return group ? `${resource}.${group}` : resource;
}

/** @param {string} name */
export function fromFullName(name) {
  const [resource = "", ...group] = name.split(".");
  return { group: group.join("."), resource };
}

/** `why` names only the kind, and a link only the resource. Of two kinds with one name, the built-in one is meant. @param {Ref} ref */
export function resolved({ kind, namespace = "", name, group = "", resource }) {
  const isMeant = (/** @type {Kind} */ it) => (resource ? it.resource === resource && it.group === group : it.kind === kind);
  const known = WATCHED.find(isMeant) ?? allKinds().find(isMeant);
  return { kind: known?.kind ?? kind, group: known?.group ?? group, resource: known?.resource ?? resource ?? kind, namespace, name };
}

/** An object as the routes take it. @param {Ref} ref */
export function named(ref) {
  const { group, resource, namespace, name } = resolved(ref);
  return { group, resource, namespace, name };
}

/** @param {string} root @param {string | undefined} namespace @param {string} resource */
export function collection(root, namespace, resource) {
  return `${root}${namespace ? `/namespaces/${encodeURIComponent(namespace)}` : ""}/${resource}`;
}
