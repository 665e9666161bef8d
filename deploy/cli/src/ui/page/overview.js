// The main column: summary, problems, nodes, workloads and recent changes. Long lists are drawn a page at a time, the worst first.

import { button, byId, clock, counted, list, make, roughly } from "./dom.js";
import { HEALTHS, idOf } from "./model.js";

/**
 * @import {Change, Ref, Servers, Why} from "./api.js"
 * @import {Cluster, Group, Health, Item} from "./model.js"
 * @typedef {(ref: Ref, tab?: string) => void} Open
 * @typedef {{cluster: Cluster, now: number, filter: string, selected: string, why: Why | null, servers: Servers | null, changes: Change[],
 *   open: Open, redraw: () => void}} View
 */

const PAGE = { nodes: 12, workloads: 60 };
const shown = { ...PAGE };
const DOTS = { node: 110, workload: 12 };

/** @param {Health} health @param {string} text */
export function status(health, text) {
  return make("span", `status ${health}`, text);
}

/** One square for each pod, or a bar of their shares where they are too many. @param {Health[]} healths @param {number} most */
function dots(healths, most) {
  if (healths.length <= most) return make("span", "dots", ...healths.map((health) => make("i", health)));
  return shares(healths);
}

/** @param {Health[]} healths */
function shares(healths) {
  const bar = make("span", "shares");
  for (const health of HEALTHS.filter((it) => healths.includes(it)).reverse()) {
    bar.appendChild(make("i", health)).style.flexGrow = String(healths.filter((it) => it === health).length);
  }
  return bar;
}

/** @param {View} view */
function summary({ cluster, servers }) {
  const tile = (/** @type {string} */ id, /** @type {string} */ word, /** @type {Item[]} */ items) => {
    const healths = items.map((item) => item.health);
    const active = healths.filter((health) => health !== "idle");
    return { id, word, good: active.filter((health) => health === "good").length, all: active.length, healths, lines: [""] };
  };
  const tiles = [tile("Workloads", "healthy", cluster.workloads), tile("Pods", "ready", cluster.pods)];
  if (cluster.nodes.length) tiles.push(tile("Nodes", "ready", cluster.nodes));
  if (servers) {
    /** @type {Health[]} */
    const healths = servers.members.map((it) =>
      it.role === "unreachable" || it.alarms.length ? "bad" : it.role === "learner" ? "busy" : "good",
    );
    const lines = servers.members.map((it) => `${it.name} · ${it.alarms.join(", ") || it.role}`);
    const count = servers.servers.length;
    tiles.push({
      id: "API servers",
      word: "serving",
      good: count,
      all: 0,
      healths: servers.servers.map(() => "good"),
      lines: servers.servers,
    });
    tiles.push({
      id: "Store members",
      word: "voting",
      good: healths.filter((it) => it === "good").length,
      all: healths.length,
      healths,
      lines,
    });
  }
  list(byId("summary"), tiles, ({ id, word, good, all, healths, lines }) => {
    const figure = make("p", "figure", make("strong", "", good.toLocaleString()), all > 0 && ` of ${all.toLocaleString()}`, ` ${word}`);
    const below = lines[0] ? lines.map((line, index) => status(healths[index] ?? "idle", line)) : [shares(healths)];
    return make("div", "card tile", make("h3", "", id), figure, ...below);
  });
}

/** @param {View} view */
function problems({ why, open }) {
  const causes = (why?.causes ?? []).slice(0, 20).map((cause, index) => ({ id: String(index), ...cause }));
  byId("problems-section").hidden = causes.length === 0;
  list(byId("problems"), causes, ({ object, affected, reason, message }) => {
    const subject = affected[0] ?? object;
    const others = affected.length > 1 ? ` and ${affected.length - 1} more` : "";
    const who = make("span", "name", `${subject.kind.toLowerCase()}/${subject.name}${others}`);
    const row = button("row problem", () => open(subject, "Why"), make("span", "badge bad", reason), who, make("span", "message", message));
    return make("li", "", row);
  });
}

/** @param {"nodes" | "workloads"} name @param {Group[]} groups @param {View} view */
function page(name, groups, { filter, redraw }) {
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const has = (/** @type {Item} */ it, /** @type {string} */ word) => `${it.id} ${it.status}`.toLowerCase().includes(word);
  const found = groups.filter((group) => words.every((word) => has(group, word) || group.pods.some((pod) => has(pod, word))));
  const rest = found.length - shown[name];
  const note = found.length === 0 ? (filter ? "Nothing matches the filter." : "There are none.") : "";
  list(byId(`more-${name}`), rest > 0 || note ? [{ id: "more", rest, note }] : [], () => {
    const more = () => {
      shown[name] += PAGE[name] * 4;
      redraw();
    };
    return note ? make("p", "faint", note) : button("more", more, `Show more (${rest.toLocaleString()})`);
  });
  return found.slice(0, shown[name]);
}

/** @param {string} label @param {number} percent */
function meter(label, percent) {
  const bar = make("i", percent > 90 ? "busy" : "");
  bar.style.width = `${Math.min(100, percent)}%`;
  const element = make("span", "meter", label, make("span", "", bar), `${percent}%`);
  element.title = `${label} that its pods request`;
  return element;
}

/** @param {View} view */
function nodes(view) {
  byId("nodes-section").hidden = view.cluster.nodes.length === 0;
  const cards = page("nodes", view.cluster.nodes, view).map(({ pods, ...node }) => {
    const percent = (/** @type {"cpu" | "memory"} */ name) =>
      Math.round((100 * pods.reduce((sum, pod) => sum + pod[name], 0)) / node[name]) || 0;
    return {
      ...node,
      healths: pods.map((pod) => pod.health),
      cpu: percent("cpu"),
      memory: percent("memory"),
      isSelected: node.id === view.selected,
    };
  });
  list(byId("nodes"), cards, (node) =>
    button(
      `card node${node.isSelected ? " selected" : ""}`,
      () => view.open(node),
      make("span", "between", make("span", "name", node.name), status(node.health, node.status)),
      make("span", "between faint", make("span", "", node.address), counted(node.healths.length, "pod")),
      dots(node.healths, DOTS.node),
      meter("CPU", node.cpu),
      meter("Memory", node.memory),
    ),
  );
}

/** @param {View} view */
function workloads(view) {
  const rows = page("workloads", view.cluster.workloads, view).map(({ pods, ...workload }) => {
    const age = roughly(view.now - workload.created);
    return { ...workload, age, healths: pods.map((pod) => pod.health), isSelected: workload.id === view.selected };
  });
  list(byId("workloads"), rows, (it) => {
    const row = button(
      `row workload${it.isSelected ? " selected" : ""}`,
      () => view.open(it),
      make("span", "name", it.name, make("span", "faint", ` ${it.namespace}`)),
      make("span", "faint kind", it.kind),
      status(it.health, it.status),
      make("span", "number", it.wanted > 0 && `${it.ready}/${it.wanted}`),
      dots(it.healths, DOTS.workload),
      make("span", "faint code image", it.images[0]?.split("/").pop()),
      make("span", "faint number age", it.age),
    );
    return make("li", "", row);
  });
}

/** @param {View} view */
function changes({ changes, now, open }) {
  const latest = changes.filter((change) => Date.parse(change.time) <= now).slice(-12);
  byId("changes-section").hidden = latest.length === 0;
  const rows = latest.reverse().map((change) => ({ id: `${change.revision} ${idOf(change)}`, ...change }));
  list(byId("changes"), rows, (change) => {
    const paths = change.action === "updated" ? change.fields.map((field) => field.path).join(", ") : "";
    const row = button(
      "row change",
      () => open(change, "History"),
      make("span", "faint number", clock(change.time)),
      make("span", "name", `${change.kind.toLowerCase() || change.resource}/${change.name}`, make("span", "faint", ` ${change.namespace}`)),
      make("span", "", `${change.action} by ${change.user}`),
      make("span", "faint code", paths),
    );
    return make("li", "", row);
  });
}

/** @param {View} view */
export function draw(view) {
  for (const section of [summary, problems, nodes, workloads, changes]) section(view);
}
