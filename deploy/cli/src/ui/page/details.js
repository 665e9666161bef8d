// The panel of one object.

import { reason, timestamp } from "./api.js";
import { button, byId, counted, fill, list, make, roughly, single } from "./dom.js";
import { link, selectedObject } from "./link.js";
import { logs } from "./logs.js";
import { groupOf, idOf } from "./model.js";
import { events, history, pods, summary, trace, why, yaml } from "./tabs.js";
import { diskMeter, measureDisks, meter, nodeMeters, podMeters } from "./usage.js";

/**
 * @import {Group} from "./model.js"
 * @import {View} from "./parts.js"
 * @import {Subject} from "./tabs.js"
 * @typedef {{id: string, name: string, load: (subject: Subject) => Promise<HTMLElement>, hasPast?: boolean, needsPods?: boolean}} Tab
 */

/** In the order of their keys. @type {[Tab, ...Tab[]]} */
export const TABS = [
  { id: "summary", name: "Summary", load: summary, hasPast: true },
  { id: "why", name: "Why", load: why },
  { id: "trace", name: "Trace", load: trace },
  { id: "history", name: "History", load: history, hasPast: true },
  { id: "logs", name: "Logs", load: logs, needsPods: true },
  { id: "pods", name: "Pods", load: pods, hasPast: true, needsPods: true },
  { id: "events", name: "Events", load: events },
  { id: "yaml", name: "YAML", load: yaml, hasPast: true },
];
/** A tab is loaded again when its object changes, but not more often than this. */
const RELOAD_AFTER = 2000;
const MAX_CLAIMS = 4;

let loading = new AbortController();
/** What the tab was loaded for, and when. */
let loaded = { subject: "", state: "", time: 0 };

/** Ends the tab's requests. It is loaded anew when it is next drawn. */
export function unload() {
  loading.abort();
  loaded = { subject: "", state: "", time: 0 };
}

/** @param {Tab} tab @param {Omit<Subject, "signal">} subject @param {boolean} isNew */
async function load(tab, subject, isNew) {
  loading.abort();
  loading = new AbortController();
  const [{ signal }, panel] = [loading, byId("tab")];
  // While the slider moves, what is shown stays until its successor is there.
  if (panel.dataset.of !== `${link.object} ${tab.id}`) fill(panel);
  panel.dataset.of = `${link.object} ${tab.id}`;
  const content =
    subject.moment !== null && !tab.hasPast
      ? make(
          "p",
          "faint",
          "The history has the objects as they were. Causes, traces, logs and events are of the present: go back to Live for them.",
        )
      : await tab.load({ ...subject, signal }).catch((error) => make("p", "faint", reason(error)));
  // Each call for a log makes a new view of it, and has ended the old one.
  if (signal.aborted || !(isNew || tab.id === "logs" || content.textContent !== panel.textContent)) return;
  const { scrollLeft = 0, scrollTop = 0 } = panel.querySelector(".yaml") ?? {};
  fill(panel, content);
  panel.querySelector(".yaml")?.scrollTo(scrollLeft, scrollTop);
}

/** Measures the disk of a node or a pod, and the volumes of a pod, a workload or a claim. @param {Group | undefined} item @param {View} view */
function diskMeters(item, { cluster, selected, moment }) {
  const kind = "PersistentVolumeClaim";
  const pods = selected.startsWith(`${kind}/`) ? cluster.pods : item && item.kind !== "Node" ? item.pods : [];
  const mounts = pods.flatMap(({ namespace, node, claims }) => claims.map((name) => ({ id: idOf({ kind, namespace, name }), name, node })));
  const claims = [...new Map(mounts.filter((it) => item || it.id === selected).map((it) => [it.id, it])).values()].slice(0, MAX_CLAIMS);
  const nodes = [item?.kind === "Node" ? item.name : (item?.node ?? ""), ...claims.map((it) => it.node)];
  measureDisks("details", moment === null ? nodes : []);
  // The summary of a volume that is a directory has the sizes of the whole disk.
  return [
    ...diskMeter("details", "Disk", item?.id ?? ""),
    ...claims.flatMap((it) => diskMeter("details", `Disk that holds ${it.name}`, it.id)),
  ];
}

/** @param {Group | undefined} item @param {View} view */
function facts(item, view) {
  const { cluster, selected, now } = view;
  const words = item && [
    item.wanted > 0 && item.kind !== "Pod" && `${item.ready} of ${item.wanted} ready`,
    item.restarts > 0 && counted(item.restarts, "restart"),
    item.node,
    item.address,
    `${roughly(now - item.created)} old`,
    ...new Set(item.images),
  ];
  const { health, status: state } = item ?? cluster.troubles.get(selected) ?? {};
  single(byId("facts"), state !== undefined && { health, state, words }, () =>
    make("p", "", make("span", `badge ${health}`, state), ...(words ?? []).map((word) => word && make("span", "badge", word))),
  );
  const meters = item?.kind === "Node" ? nodeMeters(item, item.pods) : podMeters(item?.pods ?? []);
  meters.push(...diskMeters(item, view));
  single(byId("usage"), meters.length > 0 && meters, () => make("p", "", ...meters.map(meter)));
}

/** @param {View} view */
export function draw(view) {
  const { cluster, now, moment, selected, open, go } = view;
  const ref = selectedObject();
  byId("details").hidden = !ref;
  if (!ref) return unload();
  const item = groupOf(cluster, selected);
  fill(byId("subtitle"), ref.kind || ref.resource, ref.namespace && ` in ${ref.namespace}`);
  if (byId("title").textContent !== ref.name) fill(byId("title"), ref.name);
  facts(item, view);
  const tabs = TABS.filter((it) => item || !it.needsPods);
  const tab = tabs.find((it) => it.id === link.tab) ?? TABS[0];
  const entries = tabs.map(({ id, name }) => ({ id, name, isSelected: id === tab.id }));
  list(byId("tabs"), entries, ({ id, name, isSelected }) =>
    Object.assign(
      button("", () => go({ tab: id }), name),
      { role: "tab", ariaSelected: String(isSelected) },
    ),
  );
  const subject = JSON.stringify([ref, tab.id, moment]);
  // A log follows by itself, once there is a pod.
  const state = tab.id === "logs" ? String(!item?.pods.length) : JSON.stringify([item, Math.floor(now / 10000)]);
  const isInUse = byId("tab").querySelector(":focus") !== null;
  if (subject !== loaded.subject || (state !== loaded.state && Date.now() - loaded.time > RELOAD_AFTER && !isInUse)) {
    const travel = (/** @type {number} */ time) => go({ at: timestamp(time) });
    load(tab, { ref, pods: item?.pods ?? [], moment, open, go, travel }, subject !== loaded.subject);
    loaded = { subject, state, time: Date.now() };
  }
}
