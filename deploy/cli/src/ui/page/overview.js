// The main column: summary, problems, nodes, workloads and recent changes. Long lists are drawn a page at a time, the worst first.

import { reason } from "./api.js";
import { button, byId, clock, counted, list, make, roughly } from "./dom.js";
import { link } from "./link.js";
import { HEALTHS, idOf } from "./model.js";
import { matching, nameIn, notes, nothing, Pages, status, title } from "./parts.js";
import { amount, meter, nodeMeters, RESOURCES, requestOf, used } from "./usage.js";

/**
 * @import {Change, Servers, Why} from "./api.js"
 * @import {Group, Health, Item} from "./model.js"
 * @typedef {import("./parts.js").View & {why: Why | null, whyError: Error | null, servers: Servers | null, changes: Change[]}} View
 */

const PAGES = { problems: new Pages("more-problems", 10), nodes: new Pages("more-nodes", 12), workloads: new Pages("more-workloads", 60) };
const DOTS = { node: 110, workload: 12 };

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
  const tiles = [tile("Workloads", "healthy", cluster.workloads), tile("Pods", "healthy", cluster.pods)];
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
function problems({ why, whyError, open, redraw }) {
  const all = (why?.causes ?? []).map(({ reason, message, object, affected }, index) => {
    return { id: String(index), reason, message, subjects: affected.length ? affected : [object] };
  });
  const causes = matching(all, link.filter, (it) => `${it.reason} ${it.message} ${it.subjects.map(idOf).join(" ")}`);
  const failure = whyError && whyError.cause !== 403 && `The causes are unknown: ${reason(whyError)}`;
  byId("problems-section").hidden = causes.length === 0 && !why?.notes.length && !failure;
  list(
    byId("problems"),
    PAGES.problems.first(causes, all.length ? nothing(link.filter) : failure || "No cause was found.", redraw),
    (cause) => {
      const { subjects, reason, message } = cause;
      const who = subjects.slice(0, 3).map((it) => nameIn(title(it), it.namespace));
      const rest = subjects.length > who.length && make("span", "faint", `and ${subjects.length - who.length} more`);
      const heading = make("span", "who", make("span", "badge bad", reason), ...who, rest);
      return make(
        "li",
        "",
        button("row problem", () => subjects[0] && open(subjects[0], "why"), heading, make("span", "message", message)),
      );
    },
  );
  notes("unseen", why?.notes ?? []);
}

/** @param {"nodes" | "workloads"} name @param {Group[]} groups @param {View} view */
function page(name, groups, { redraw }) {
  const found = matching(groups, link.filter, (group) => [group, ...group.pods].map((it) => `${it.id} ${it.status}`).join(" "));
  return PAGES[name].first(found, nothing(link.filter), redraw);
}

/** @param {View} view */
function nodes(view) {
  byId("nodes-section").hidden = view.cluster.nodes.length === 0;
  byId("nodes-scope").hidden = !link.namespace;
  const cards = page("nodes", view.cluster.nodes, view).map(({ pods, ...node }) => {
    return { ...node, healths: pods.map((pod) => pod.health), meters: nodeMeters(node, pods), isSelected: node.id === view.selected };
  });
  list(byId("nodes"), cards, (node) =>
    button(
      `card node${node.isSelected ? " selected" : ""}`,
      () => view.open(node),
      make("span", "between", make("span", "name", node.name), status(node.health, node.status)),
      make("span", "between faint", make("span", "", node.address), counted(node.healths.length, "pod")),
      dots(node.healths, DOTS.node),
      ...node.meters.map(meter),
    ),
  );
}

/** @param {View} view */
function workloads(view) {
  const rows = page("workloads", view.cluster.workloads, view).map(({ pods, ...workload }) => {
    const age = roughly(view.now - workload.created);
    const usage = RESOURCES.map(([name]) => {
      const [use, requested] = [used(pods, name), requestOf(pods, name)];
      return use === null ? [] : [amount(name, use), requested > 0 ? ` / ${amount(name, requested)}` : ""];
    });
    return { ...workload, age, usage, healths: pods.map((pod) => pod.health), isSelected: workload.id === view.selected };
  });
  byId("usage-legend").hidden = !rows.some((row) => row.usage.flat().length);
  list(byId("workloads"), rows, (it) => {
    const row = button(
      `row workload${it.isSelected ? " selected" : ""}`,
      () => view.open(it),
      nameIn(it.name, it.namespace),
      make("span", "faint kind", it.kind),
      status(it.health, it.status),
      make("span", "number", it.wanted > 0 && `${it.ready}/${it.wanted}`),
      dots(it.healths, DOTS.workload),
      ...it.usage.map(([use, requested]) => make("span", "number usage", use, make("span", "faint", requested))),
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
      () => open(change, "history"),
      make("span", "faint number", clock(change.time)),
      nameIn(title(change), change.namespace),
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
