// What is shown stands in the address, so that each view has a link, and the browser's Back works.

import { fromFullName, fullName, resolved } from "./kinds.js";

/**
 * @import {Ref} from "./api.js"
 * @typedef {typeof DEFAULTS} Link
 * @typedef {(change: Partial<Link>) => void} Go
 */

const DEFAULTS = {
  view: "overview",
  /** Empty for all. */
  namespace: "",
  /** Of the table, as in `deployments.apps`. */
  kind: "services",
  filter: "",
  /** The column by which the rows are sorted, after a `-` for descending order. */
  sort: "",
  /** As in `deployments.apps/shop/web` and `nodes//node-1`. */
  object: "",
  tab: "why",
  /** Of a log: `POD/CONTAINER` or `all`, whether it is of the previous run, and the text that is searched for. */
  container: "",
  previous: "",
  find: "",
  /** Whether the lines of a log have their times. */
  times: "true",
  /** Empty for the present. */
  at: "",
};
/** A change of one of these is a step in the browser's history. */
const STEPS = /** @type {const} */ (["view", "namespace", "kind", "object"]);

export const link = { ...DEFAULTS };
readLink();

export function readLink() {
  const query = new URLSearchParams(location.search);
  Object.assign(link, Object.fromEntries(Object.entries(DEFAULTS).map(([name, value]) => [name, query.get(name) || value])));
}

/** @param {Partial<Link>} change */
export function addressOf(change) {
  const defaults = new Map(Object.entries(DEFAULTS));
  const given = Object.entries({ ...link, ...change }).filter(([name, value]) => value !== defaults.get(name));
  return given.length ? `/?${String(new URLSearchParams(given)).replaceAll("%2F", "/").replaceAll("%3A", ":")}` : "/";
}

/** @param {Partial<Link>} change */
export function writeLink(change, isStep = STEPS.some((name) => name in change && change[name] !== link[name])) {
  Object.assign(link, change);
  history[isStep ? "pushState" : "replaceState"](null, "", addressOf({}));
}

/** The change that selects an object, or none. @param {Ref | null} ref @returns {Partial<Link>} */
export function selecting(ref) {
  const it = ref && resolved(ref);
  const object = it ? `${fullName(it)}/${it.namespace}/${it.name}` : "";
  return object === link.object ? {} : { object, container: "", previous: "", find: "" };
}

export function selectedObject() {
  const [kind = "", namespace = "", name = ""] = link.object.split("/");
  return name ? resolved({ kind: "", ...fromFullName(kind), namespace, name }) : null;
}

/** Null is the present. */
export function shownMoment() {
  return Date.parse(link.at) || null;
}
