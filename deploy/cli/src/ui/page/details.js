// The panel of one object.

import { reason } from "./api.js";
import { button, byId, counted, fill, list, make, roughly } from "./dom.js";
import { idOf } from "./model.js";
import { status } from "./overview.js";
import { history, logs, trace, why } from "./tabs.js";

/**
 * @import {Ref} from "./api.js"
 * @import {Cluster, Group} from "./model.js"
 * @import {Subject} from "./tabs.js"
 * @typedef {{cluster: Cluster, now: number, moment: number | null, open: Subject["open"], travel: Subject["travel"]}} View
 */

export const TABS = ["Why", "Trace", "History", "Logs", "Pods"];
const MOST_PODS = 200;
/** A tab is loaded again when its object changes, but not more often than this. */
const RELOAD_AFTER = 2000;

/** @type {Ref | null} */
let selected = null;
let tab = "Why";
let loading = new AbortController();
/** What the tab was loaded for, and when. */
let loaded = { subject: "", state: "", time: 0 };

export function selectedId() {
  return selected ? idOf(selected) : "";
}

/** @param {Ref | null} ref @param {string} [name] */
export function select(ref, name = tab) {
  [selected, tab] = [ref, name];
  byId("details").hidden = !ref;
  if (ref) return;
  loading.abort();
  loaded = { subject: "", state: "", time: 0 };
}

/** @param {string} name */
export function selectTab(name) {
  tab = name;
}

/** @param {Subject} subject */
async function pods({ pods, open }) {
  const rows = pods.slice(0, MOST_PODS).map((pod) => {
    const notes = [pod.node, pod.restarts > 0 && counted(pod.restarts, "restart")].filter(Boolean).join(" · ");
    return make(
      "li",
      "",
      button(
        "row pod",
        () => open(pod, "Why"),
        make("span", "name", pod.name),
        status(pod.health, pod.status),
        make("span", "faint", notes),
      ),
    );
  });
  const rest = pods.length > MOST_PODS ? `And ${pods.length - MOST_PODS} more.` : pods.length === 0 && "It has no pods.";
  return make("div", "", make("ul", "", ...rows), make("p", "faint", rest));
}

/** @type {Record<string, (subject: Subject) => Promise<HTMLElement>>} */
const LOADERS = { Why: why, Trace: trace, History: history, Logs: logs, Pods: pods };

/** @param {Omit<Subject, "signal">} subject @param {boolean} isNew */
async function load(subject, isNew) {
  loading.abort();
  loading = new AbortController();
  const [{ signal }, panel] = [loading, byId("tab")];
  // While the slider moves, what is shown stays until its successor is there.
  if (panel.dataset.of !== `${selectedId()} ${tab}`) fill(panel);
  panel.dataset.of = `${selectedId()} ${tab}`;
  const isOfPresent = subject.moment !== null && tab !== "History" && tab !== "Pods";
  const failed = (/** @type {unknown} */ error) => make("p", "faint", reason(error));
  const content = isOfPresent
    ? make("p", "faint", "The history has the objects as they were. Causes, traces and logs are of the present: go back to Live for them.")
    : await LOADERS[tab]?.({ ...subject, signal }).catch(failed);
  if (!signal.aborted && (isNew || content?.textContent !== panel.textContent)) fill(panel, content);
}

/** @param {View} view */
export function draw({ cluster, now, moment, open, travel }) {
  if (!selected) return;
  const [ref, id] = [selected, selectedId()];
  const pod = cluster.pods.find((it) => it.id === id);
  /** @type {Group | undefined} */
  const item = pod ? { ...pod, pods: [pod] } : [...cluster.workloads, ...cluster.nodes].find((it) => it.id === id);
  fill(byId("subtitle"), ref.kind || ref.resource, ref.namespace && ` in ${ref.namespace}`);
  if (byId("title").textContent !== ref.name) fill(byId("title"), ref.name);
  const facts = item && [
    item.wanted > 0 && !pod && `${item.ready} of ${item.wanted} ready`,
    item.restarts > 0 && counted(item.restarts, "restart"),
    item.node,
    item.address,
    `${roughly(now - item.created)} old`,
    ...new Set(item.images),
  ];
  list(byId("facts"), item ? [{ id, health: item.health, state: item.status, facts }] : [], ({ health, state, facts = [] }) =>
    make("p", "", make("span", `badge ${health}`, state), ...facts.map((fact) => fact && make("span", "badge", fact))),
  );
  list(
    byId("tabs"),
    TABS.map((name) => ({ id: name, isSelected: name === tab, of: id })),
    ({ id: name, isSelected }) =>
      Object.assign(
        button("", () => open(ref, name), name),
        { role: "tab", ariaSelected: String(isSelected) },
      ),
  );
  const subject = JSON.stringify([id, tab, moment]);
  // A log follows by itself, once there is a pod.
  const state = tab === "Logs" ? String(!item?.pods.length) : JSON.stringify([item, Math.floor(now / 10000)]);
  const isInUse = byId("tab").querySelector(":focus") !== null;
  if (subject !== loaded.subject || (state !== loaded.state && Date.now() - loaded.time > RELOAD_AFTER && !isInUse)) {
    load({ ref, pods: item?.pods ?? [], moment, open, travel }, subject !== loaded.subject);
    loaded = { subject, state, time: Date.now() };
  }
}
