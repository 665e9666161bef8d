// What the tabs of an object show: why, trace, history and logs.

import { collection, get, lines, named, reason } from "./api.js";
import { button, clock, counted, fill, make, placed } from "./dom.js";
import { status } from "./overview.js";

/**
 * @import {Change, Field, History, Ref, Span, Why} from "./api.js"
 * @import {Item} from "./model.js"
 * @typedef {{ref: Ref, pods: Item[], moment: number | null, signal: AbortSignal, open: import("./overview.js").Open,
 *   travel: (time: number) => void}} Subject
 */

const MOST_SPANS = 300;
const MOST_FIELDS = 14;
const MOST_LOG_LINES = 2000;

/** @param {Subject} subject */
export async function why({ ref, signal, open }) {
  /** @type {Why} */
  const report = await get("/keelson/v1/why", named(ref), signal);
  const causes = report.causes.map((cause) => {
    const steps = cause.chain.map(({ object, state }) =>
      make(
        "li",
        "",
        button("link", () => open(object), `${object.kind.toLowerCase()}/${object.name}`),
        make("span", "faint", ` ${state}`),
      ),
    );
    return make(
      "article",
      "cause",
      steps.length > 1 && make("ol", "chain", ...steps),
      make(
        "div",
        "verdict",
        make("span", "badge bad", cause.reason),
        make("p", "", cause.message),
        ...cause.details.map((it) => make("p", "faint", it)),
      ),
      cause.log.length > 0 && make("pre", "", cause.log.join("\n")),
      make("div", "advice", make("h3", "", "What to do"), make("p", "", cause.next)),
    );
  });
  const well = report.healthy && make("p", "well", status("good", "Nothing is wrong"), make("span", "faint", report.state));
  return make("div", "", well, ...causes, ...report.notes.map((note) => make("p", "faint", note)));
}

/** Each span below its parent, with its depth. @param {Span[]} spans */
function tree(spans) {
  const known = new Set(spans.map((span) => span.span));
  const children = Map.groupBy(spans, (span) => (span.parent && known.has(span.parent) ? span.parent : ""));
  const stack = (children.get("") ?? []).map((span) => ({ span, depth: 0 })).reverse();
  const ordered = [];
  for (let next = stack.pop(); next && ordered.length < MOST_SPANS; next = stack.pop()) {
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
  const fields = make("ul", "fields", ...change.fields.slice(0, change.action === "updated" ? MOST_FIELDS : 0).map(difference));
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
export async function logs({ pods, signal }) {
  if (pods.length === 0) return make("p", "faint", "It has no pods.");
  const choices = pods.slice(0, 100).flatMap((pod) => pod.containers.map((container) => ({ pod, container })));
  const select = make("select", "", ...choices.map(({ pod, container }) => make("option", "", `${pod.name} · ${container}`)));
  const [previous, text] = [make("input"), make("pre", "log")];
  [select.ariaLabel, previous.type, text.tabIndex] = ["Pod and container", "checkbox", 0];
  let following = new AbortController();
  const follow = async () => {
    following.abort();
    following = new AbortController();
    const [choice, stop] = [choices[select.selectedIndex], AbortSignal.any([signal, following.signal])];
    if (!choice) return;
    const query = { container: choice.container, tailLines: "500", follow: String(!previous.checked), previous: String(previous.checked) };
    fill(text);
    try {
      for await (const batch of lines(`${collection("Pod", choice.pod.namespace)}/${choice.pod.name}/log`, query, stop)) {
        const isAtEnd = text.scrollHeight - text.scrollTop - text.clientHeight < 40;
        // biome-ignore lint/suspicious/noControlCharactersInRegex: these are a terminal's colours
        const plain = (/** @type {string} */ line) => line.slice(0, 10000).replace(/\u001b\[[0-9;]*m/g, "");
        text.append(...batch.slice(-MOST_LOG_LINES).map((line) => make("span", "", `${plain(line)}\n`)));
        while (text.childElementCount > MOST_LOG_LINES) text.firstChild?.remove();
        if (isAtEnd) text.scrollTop = text.scrollHeight;
      }
      text.append(make("span", "faint", "The log ends here."));
    } catch (error) {
      if (!stop.aborted) text.append(make("span", "faint", reason(error)));
    }
  };
  for (const control of [select, previous]) control.addEventListener("change", follow);
  follow();
  return make("div", "logs", make("p", "controls", select, make("label", "", previous, "Previous run")), text);
}
