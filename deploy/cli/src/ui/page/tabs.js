// What the tabs of an object show: summary, why, trace, history, pods, events and YAML.

import { get, reason, request, timestamp } from "./api.js";
import { button, clock, counted, fill, make, placed } from "./dom.js";
import { collection, fullName, named } from "./kinds.js";
import { status, title } from "./parts.js";
import { summaryOf } from "./summary.js";
import { amount, RESOURCES, used } from "./usage.js";
import { linesOf, parse } from "./yaml.js";

/**
 * @import {Change, Field, History, Ref, Span, Why} from "./api.js"
 * @import {Item, Raw} from "./model.js"
 * @typedef {{ref: Ref, pods: Item[], moment: number | null, signal: AbortSignal, open: import("./parts.js").Open,
 *   go: import("./link.js").Go, travel: (time: number) => void}} Subject
 */

const MAX_FACTS = 100;
const MAX_SPANS = 300;
const MAX_FIELDS = 14;
const MAX_PODS = 200;
const MAX_EVENTS = 200;
const PODS_WITH_EVENTS = 5;
const MAX_COLOURED_LINES = 5000;

/** Returns a Service's EndpointSlices, or why they cannot be read. @param {Subject} subject @returns {Promise<Raw[] | string>} */
async function slicesOf({ ref, moment, signal }) {
  if (moment !== null) return "Go back to Live for the endpoints.";
  const path = collection("/apis/discovery.k8s.io/v1", ref.namespace, "endpointslices");
  return get(path, { labelSelector: `kubernetes.io/service-name=${ref.name}` }, signal).then((list) => list.items, reason);
}

/** @param {Subject} subject */
export async function summary(subject) {
  const { ref, moment, signal, open, go } = subject;
  const [kind, object] = [fullName(named(ref)), await get("/object", { ...named(ref), at: timestamp(moment) }, signal)];
  const sections = summaryOf(object, kind === "services" ? await slicesOf(subject) : []).map(({ title, facts }) => {
    const rows = facts
      .slice(0, MAX_FACTS)
      .flatMap(({ name, value, ref, health }) => [
        make("dt", "", health ? status(health, name) : name),
        make("dd", "", ref ? button("link", () => open(ref), value) : value),
      ]);
    const rest = facts.length > MAX_FACTS && make("p", "faint", `And ${facts.length - MAX_FACTS} more.`);
    return make("section", "", title && make("h3", "", title), make("dl", "", ...rows), rest);
  });
  const filters = Object.entries(object.metadata.labels ?? {}).map((pair) => pair.join("="));
  const labels = filters.map((filter) => button("badge", () => go({ view: "resources", kind, filter, sort: "" }), filter));
  return make(
    "div",
    "summary",
    ...sections,
    labels.length > 0 && make("section", "", make("h3", "", "Labels"), make("p", "labels", ...labels)),
  );
}

/** @param {Subject} subject */
export async function why({ ref, signal, open }) {
  /** @type {Why} */
  const report = await get("/keelson/v1/why", named(ref), signal);
  const causes = report.causes.map((cause) => {
    const steps = cause.chain.map(({ object, state }) =>
      make(
        "li",
        "",
        button("link", () => open(object), title(object)),
        make("span", "faint", ` ${state}`),
      ),
    );
    return make(
      "article",
      "cause",
      make(
        "div",
        "verdict",
        make("span", "badge bad", cause.reason),
        make("p", "", cause.message),
        ...cause.details.map((it) => make("p", "faint", it)),
        cause.symptom === true && make("p", "faint", "This is only a symptom: its cause was not found."),
        ...(cause.ruledOut ?? []).map((it) => make("p", "faint", `Ruled out: ${it}`)),
        ...(cause.changes ?? []).map((it) => make("p", "faint", `Changed: ${it}`)),
      ),
      cause.log.length > 0 && make("pre", "", cause.log.join("\n")),
      steps.length > 1 && make("ol", "chain", ...steps),
      make("div", "advice", make("h3", "", "What to do"), make("p", "", cause.next)),
    );
  });
  const warnings = (report.warnings ?? []).flatMap((it) => [
    make("p", "", status("busy", "Warning"), ` ${it.message}`),
    make("p", "faint", it.next),
  ]);
  const verdict = warnings.length ? status("busy", "Data is at risk") : status("good", "Nothing is wrong");
  const well = report.healthy && make("p", "well", verdict, make("span", "faint", report.state));
  return make("div", "", well, ...causes, ...warnings, ...report.notes.map((note) => make("p", "faint", note)));
}

/** Each span below its parent, with its depth. @param {Span[]} spans */
function tree(spans) {
  const known = new Set(spans.map((span) => span.span));
  const children = Map.groupBy(spans, (span) => (span.parent && known.has(span.parent) ? span.parent : ""));
  const stack = (children.get("") ?? []).map((span) => ({ span, depth: 0 })).reverse();
  const ordered = [];
  for (let next = stack.pop(); next && ordered.length < MAX_SPANS; next = stack.pop()) {
    const { span, depth } = next;
    ordered.push(next);
    stack.push(...(children.get(span.span) ?? []).map((span) => ({ span, depth: depth + 1 })).reverse());
  }
  return ordered;
}

/** @param {number} nanoseconds */
function took(nanoseconds) {
  return nanoseconds < 1e9 ? `${(nanoseconds / 1e6).toFixed(1)} ms` : `${(nanoseconds / 1e9).toFixed(2)} s`;
}

/** @param {Subject} subject */
export async function trace({ ref, signal }) {
  /** @type {{trace: string, spans: Span[], notes: string[]}} */
  const { trace, spans, notes } = await get("/keelson/v1/trace", named(ref), signal);
  if (spans.length === 0) return make("p", "faint", "The server no longer has the spans of this object's last change.");
  const begin = Math.min(...spans.map((span) => span.start));
  const total = Math.max(1, ...spans.map((span) => span.end - begin));
  const processes = [...new Set(spans.map((span) => span.process))];
  const colour = (/** @type {string} */ process) => `hue-${processes.indexOf(process) % 6}`;
  const rows = tree(spans).map(({ span, depth }) => {
    const { verb, resource, subresource } = span.attributes ?? {};
    const name = make("span", "", verb ? `${verb} ${resource}${subresource ? `/${subresource}` : ""}` : span.name);
    name.style.paddingLeft = `${Math.min(depth, 12) * 7}px`;
    const bar = placed(make("i", span.error ? "bad" : colour(span.process)), (span.start - begin) / total, (span.end - begin) / total);
    const row = make("li", "span", name, make("span", "lane", bar), make("span", "faint number", took(span.end - span.start)));
    row.title = [span.process, ...Object.entries(span.attributes ?? {}).map((pair) => pair.join("="))].join("\n");
    if (span.error) row.append(make("span", "failure", span.error));
    return row;
  });
  const legend = make("p", "legend", ...processes.map((process) => make("span", `status ${colour(process)}`, process)));
  const cut = spans.length > rows.length ? `, of which the first ${rows.length} are shown` : "";
  return make(
    "div",
    "",
    legend,
    make("ol", "", ...rows),
    make("p", "faint", `${counted(spans.length, "span")} in ${took(total)}${cut}. Trace ${trace}`),
    ...notes.map((note) => make("p", "faint", note)),
  );
}

/** Of a text of several lines, only those between what is unchanged. @param {Field} field */
function difference(field) {
  const split = (/** @type {unknown} */ value) =>
    value === undefined ? [] : (typeof value === "string" ? value : JSON.stringify(value)).split("\n");
  const [old, now] = [split(field.old), split(field.new)];
  const isLong = old.length > 1 || now.length > 1;
  let [head, tail] = [0, 0];
  const common = isLong ? Math.min(old.length, now.length) : 0;
  while (head < common && old[head] === now[head]) head++;
  while (head + tail < common && old.at(-1 - tail) === now.at(-1 - tail)) tail++;
  const side = (/** @type {"del" | "ins"} */ tag, /** @type {string[]} */ all) => {
    const changed = all.slice(head, all.length - tail);
    return changed.length > 0 && make(tag, "", changed.join("\n").slice(0, 4000) || '""');
  };
  return make("li", isLong ? "long" : "", make("span", "faint", field.path), side("del", old), side("ins", now));
}

/** @type {Record<string, string>} */
const ACTIONS = { deleting: "marked for deletion", existed: "already there", absent: "deleted during the gap" };

/** @param {Change} change @param {Subject} subject */
function entry(change, { moment, travel }) {
  const time = Date.parse(change.time) + 1;
  const fields = make("ul", "fields", ...change.fields.slice(0, change.action === "updated" ? MAX_FIELDS : 0).map(difference));
  const rest = change.fields.slice(fields.childElementCount);
  const more = button(
    "link",
    () => more.replaceWith(make("ul", "fields", ...rest.map(difference))),
    `Show ${counted(rest.length, "field")}`,
  );
  const when = button("link", () => travel(time), clock(time));
  when.title = "Show the cluster as it was then";
  const action = `${ACTIONS[change.action] ?? change.action}${change.subresource ? ` ${change.subresource}` : ""}`;
  const author = change.user && make("span", "", " by ", make("strong", "", change.user));
  return make(
    "li",
    `entry ${change.action}${moment !== null && time > moment ? " later" : ""}`,
    make("p", "between", make("span", "", action, author), when),
    make("p", "faint", [`revision ${change.revision}`, change.manager, change.client].filter(Boolean).join(" · ")),
    fields,
    rest.length > 0 && more,
    change.forgotten && make("p", "faint", "Its values were forgotten."),
  );
}

let showsStatus = false;

/** @param {Subject} subject */
export async function history(subject) {
  /** @type {History} */
  const { changes, gaps, truncated } = await get("/keelson/v1/history", named(subject.ref), subject.signal);
  const [entries, box] = [make("ol", "entries"), make("input")];
  const draw = () => {
    const wanted = changes.filter((change) => showsStatus || change.subresource !== "status");
    const timed = [
      ...gaps.map(({ from, to }) => ({
        time: to,
        element: make("li", "entry gap", `Nothing was recorded from ${clock(from)} to ${clock(to)}`),
      })),
      ...wanted.map((change) => ({ time: change.time, element: entry(change, subject) })),
    ];
    fill(
      entries,
      ...timed
        .sort((left, right) => left.time.localeCompare(right.time))
        .map((it) => it.element)
        .reverse(),
    );
  };
  Object.assign(box, { type: "checkbox", checked: showsStatus });
  box.addEventListener("change", () => {
    showsStatus = box.checked;
    draw();
  });
  draw();
  const note = truncated ? "keelson history lists earlier changes." : changes.length === 0 && "The history has nothing of it.";
  return make("div", "", make("p", "controls", make("label", "", box, "Also changes of status")), entries, make("p", "faint", note));
}

/** @param {Subject} subject */
export async function pods({ pods, open }) {
  const rows = pods.slice(0, MAX_PODS).map((pod) => {
    const usage = RESOURCES.map(([name]) => {
      const use = used([pod], name);
      return use !== null && amount(name, use);
    });
    const notes = [pod.node, pod.address, pod.restarts > 0 && counted(pod.restarts, "restart")];
    const faint = [notes, usage].map((words) => make("span", "faint", words.filter(Boolean).join(" · ")));
    return make(
      "li",
      "",
      button("row pod", () => open(pod, "why"), make("span", "name", pod.name), status(pod.health, pod.status), ...faint),
    );
  });
  const rest = pods.length > MAX_PODS ? `And ${pods.length - MAX_PODS} more.` : pods.length === 0 && "It has no pods.";
  return make("div", "", make("ul", "", ...rows), make("p", "faint", rest));
}

/** The newest first, with those of the pods that are worst off. @param {Subject} subject */
export async function events({ ref, pods, signal }) {
  const others = ref.kind === "Pod" || ref.kind === "Node" ? [] : pods;
  const of = async (/** @type {Ref} */ { kind, namespace, name }) => {
    const fieldSelector = `involvedObject.kind=${kind},involvedObject.name=${name.replace(/[\\,=]/g, "\\$&")}`;
    /** @type {{items: Raw[]}} */
    const { items } = await get(collection("/api/v1", namespace, "events"), { fieldSelector, limit: "500" }, signal);
    return items;
  };
  const all = (await Promise.all([ref, ...others.slice(0, PODS_WITH_EVENTS)].map(of))).flat();
  const last = (/** @type {Raw} */ it) =>
    Date.parse(it.series?.lastObservedTime ?? it.lastTimestamp ?? it.eventTime ?? it.metadata.creationTimestamp);
  all.sort((left, right) => last(right) - last(left) || right.metadata.resourceVersion - left.metadata.resourceVersion);
  const entries = all.slice(0, MAX_EVENTS).map((event) => {
    const count = event.series?.count ?? event.count;
    const notes = [
      others.length > 0 && title(event.involvedObject),
      event.source?.component ?? event.reportingComponent,
      count > 1 && `${count} times`,
    ];
    return make(
      "li",
      `entry${event.type === "Warning" ? " warning" : ""}`,
      make("p", "between", make("strong", "", event.reason), make("span", "faint", clock(last(event)))),
      make("p", "", event.message),
      make("p", "faint", notes.filter(Boolean).join(" · ")),
    );
  });
  const notes = [
    all.length === 0 && "It has no recent events.",
    all.length > MAX_EVENTS && `${counted(all.length - MAX_EVENTS, "earlier event")} left out.`,
    others.length > PODS_WITH_EVENTS && `This includes the events of ${PODS_WITH_EVENTS} of its ${counted(others.length, "pod")}.`,
  ];
  return make("div", "", make("ol", "entries", ...entries), make("p", "faint", notes.filter(Boolean).join(" ")));
}

/** @param {Subject} subject */
export async function yaml({ ref, moment, signal }) {
  const response = await request("/object", { ...named(ref), at: timestamp(moment) }, signal);
  const lines = [...linesOf(Object(parse(await response.text())))];
  const plain = (/** @type {string[][]} */ lines) => lines.map((line) => `${line.join("")}\n`).join("");
  const coloured = lines.slice(0, MAX_COLOURED_LINES).flatMap(([start, key, value]) => [start, key && make("b", "", key), `${value}\n`]);
  const copy = button("link", () => navigator.clipboard.writeText(plain(lines)).then(() => fill(copy, "Copied")), "Copy");
  const note = ref.kind === "Secret" ? "The page never gets the values of a Secret." : "Without managed fields.";
  const text = make("pre", "yaml", ...coloured, plain(lines.slice(MAX_COLOURED_LINES)));
  return make("div", "filling", make("p", "controls between", make("span", "", note), copy), text);
}
