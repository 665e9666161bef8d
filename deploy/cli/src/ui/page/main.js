// The page's state, where it comes from (a watch of the present, or lists of the past), and the keyboard.

import { collection, get, lines, named, reason } from "./api.js";
import * as details from "./details.js";
import { byId, fill, list, make } from "./dom.js";
import { clusterOf, idOf, itemOf, KINDS } from "./model.js";
import * as overview from "./overview.js";
import * as past from "./past.js";

/**
 * @import {Ref, Servers, Why} from "./api.js"
 * @import {Item} from "./model.js"
 */

const DRAW_EVERY = 400;
const RETRY_AFTER = 2000;
/** Causes, servers and changes are asked for so soon after an object has changed, and so often without that. */
const ASK_AFTER = { change: 3000, silence: 15000 };
const search = /** @type {HTMLInputElement} */ (byId("search"));
const namespaces = /** @type {HTMLSelectElement} */ (byId("namespace"));

const state = {
  /** Empty for all. */
  namespace: "",
  /** For a user who may not list all namespaces. */
  fallback: "",
  /** @type {Set<string>} */
  knownNamespaces: new Set(),
  /** Null is the present. @type {number | null} */
  moment: null,
  /** Null until they have come. @type {Map<string, Item> | null} */
  items: null,
  cluster: clusterOf(new Map()),
  /** @type {Why | null} */
  why: null,
  /** @type {Servers | null} */
  servers: null,
  /** The items have changed since they were last drawn, and since the last questions. */
  isStale: false,
  hasNews: false,
  askedAt: 0,
};
let source = new AbortController();

/** @param {string} text */
function notify(text) {
  fill(byId("notice"), text);
  byId("notice").hidden = !text;
}

function draw() {
  if (!state.items) return;
  if (state.isStale) state.cluster = clusterOf(state.items);
  state.isStale = false;
  const { cluster, moment, knownNamespaces } = state;
  for (const name of [...cluster.namespaces, state.namespace, ""]) knownNamespaces.add(name);
  const options = [...knownNamespaces].sort().map((id) => ({ id }));
  list(namespaces, options, ({ id }) => Object.assign(make("option", "", id || "All namespaces"), { value: id }));
  if (document.activeElement !== namespaces) namespaces.value = state.namespace;
  const common = { cluster, now: moment ?? Date.now(), open };
  const [why, servers] = moment === null ? [state.why, state.servers] : [null, null];
  overview.draw({ ...common, why, servers, filter: search.value, selected: details.selectedId(), changes: past.changes, redraw: draw });
  details.draw({ ...common, moment, travel });
}

/** @param {Map<string, Item>} items */
function replace(items) {
  Object.assign(state, { items, isStale: true });
  draw();
}

/** Follows the present until the signal ends it. What is shown stays until a new watch has brought everything. @param {AbortSignal} signal */
async function follow(signal) {
  while (!signal.aborted) {
    const [items, awaited] = [new Map(), new Set(KINDS.map((kind) => named({ kind, name: "" }).resource))];
    try {
      for await (const batch of lines("/live", { namespace: state.namespace }, signal)) {
        for (const { type, object, resource } of batch.map((line) => JSON.parse(line))) {
          if (type === "FORBIDDEN" && resource === "pods" && !state.namespace) return show(state.fallback, null);
          if (type === "FORBIDDEN" || type === "BOOKMARK") awaited.delete(resource ?? named({ kind: object.kind, name: "" }).resource);
          else if (type === "DELETED") items.delete(idOf({ kind: object.kind, ...object.metadata }));
          else if (type !== "ERROR") items.set(idOf({ kind: object.kind, ...object.metadata }), itemOf(object.kind, object));
          if (type === "FORBIDDEN" && resource === "pods")
            notify(`You may not watch the pods of ${state.namespace}. Name another namespace with -n.`);
        }
        state.isStale = state.hasNews = true;
        if (awaited.size === 0 && state.items !== items) replace(items);
        if (awaited.size === 0 && byId("notice").dataset.lost) {
          delete byId("notice").dataset.lost;
          notify("");
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      byId("notice").dataset.lost = "true";
      notify(`Not live: ${reason(error)}`);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_AFTER));
  }
}

/** @param {number} moment @param {AbortSignal} signal */
async function recall(moment, signal) {
  const unlessForbidden = (/** @type {Error} */ error) => (error.cause === 403 ? { items: [] } : Promise.reject(error));
  const of = async (/** @type {string} */ kind) => {
    const path = `/keelson/v1/at/${new Date(moment).toISOString()}${collection(kind, state.namespace)}`;
    /** @type {{items: import("./model.js").Raw[]}} */
    const { items } = await get(path, { pretty: "false" }, signal).catch(unlessForbidden);
    return items.map((object) => itemOf(kind, object));
  };
  try {
    const items = (await Promise.all(KINDS.map(of))).flat();
    if (!signal.aborted) replace(new Map(items.map((item) => [item.id, item])));
  } catch (error) {
    if (signal.aborted) return;
    notify(`That moment cannot be shown: ${reason(error)}`);
    replace(new Map());
  }
}

/** @param {string} namespace @param {number | null} moment */
function show(namespace, moment) {
  source.abort();
  source = new AbortController();
  // The last picture stays until the next one is whole.
  Object.assign(state, { namespace, moment, items: null, askedAt: 0 });
  notify("");
  past.show(moment);
  if (moment === null) follow(source.signal);
  else recall(moment, source.signal);
}

/** @param {number | null} moment */
function travel(moment) {
  if (moment !== state.moment) show(state.namespace, moment);
}

/** @param {Ref} ref @param {string} [tab] */
function open(ref, tab) {
  const isOther = idOf(ref) !== details.selectedId();
  details.select(ref, tab);
  draw();
  // Stepping on through a list keeps the focus there.
  if (isOther && !byId("details").previousElementSibling?.contains(document.activeElement)) byId("title").focus();
}

function close() {
  const row = document.querySelector("main .selected");
  if (row instanceof HTMLElement) row.focus();
  details.select(null);
  draw();
}

/** What a user may not ask is left out. */
async function ask() {
  Object.assign(state, { askedAt: Infinity, hasNews: false });
  const [{ namespace }, nothing] = [state, () => null];
  const asked = [get("/keelson/v1/why", { namespace }), get("/keelson/v1/servers"), past.refresh(namespace, state.moment === null)];
  [state.why, state.servers] = await Promise.all(asked.map((question) => question.catch(nothing)));
  state.askedAt = namespace === state.namespace ? Date.now() : 0;
  draw();
}

function tick() {
  if (document.hidden || !state.items) return;
  if (Date.now() - state.askedAt > (state.hasNews ? ASK_AFTER.change : ASK_AFTER.silence)) ask();
  draw();
}

function switchTheme() {
  const root = document.documentElement;
  const isDark = (root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light")) === "dark";
  root.dataset.theme = isDark ? "light" : "dark";
}

/** @param {number} direction */
function moveFocus(direction) {
  const rows = [...document.querySelectorAll("main button")].filter((row) => row instanceof HTMLElement);
  const current = rows.indexOf(/** @type {HTMLElement} */ (document.activeElement));
  rows[current < 0 ? 0 : current + direction]?.focus();
}

/** @type {Record<string, () => void>} */
const KEYS = {
  "/": () => search.focus(),
  j: () => moveFocus(1),
  k: () => moveFocus(-1),
  "[": () => travel(past.step(state.moment, -1)),
  "]": () => travel(past.step(state.moment, 1)),
  l: () => travel(null),
  t: switchTheme,
  "?": () => byId("help").togglePopover(),
};
for (const [index, name] of details.TABS.entries()) {
  KEYS[index + 1] = () => {
    details.selectTab(name);
    draw();
  };
}

addEventListener("keydown", (event) => {
  if (event.ctrlKey && !event.altKey) return;
  if (event.target === search && (event.key === "Enter" || event.key === "ArrowDown")) {
    event.preventDefault();
    byId("workloads").querySelector("button")?.focus();
  } else if (event.key === "Escape") {
    if (event.target === search) search.blur();
    else close();
  } else if (KEYS[event.key] && !event.metaKey && event.target !== search && !(event.target instanceof HTMLSelectElement)) {
    event.preventDefault();
    KEYS[event.key]?.();
  }
});
search.addEventListener("input", draw);
namespaces.addEventListener("change", () => show(namespaces.value, state.moment));
byId("theme").addEventListener("click", switchTheme);
byId("close").addEventListener("click", close);
byId("live").addEventListener("click", () => travel(null));
let dragging = 0;
byId("slider").addEventListener("input", () => {
  const moment = past.chosen();
  past.show(moment);
  clearTimeout(dragging);
  dragging = setTimeout(() => travel(moment), 120);
});

try {
  const { version, chosen, fallback } = await get("/context");
  fill(byId("version"), version);
  state.fallback = fallback;
  show(chosen ?? "", null);
  setInterval(tick, DRAW_EVERY);
} catch (error) {
  notify(reason(error));
}
