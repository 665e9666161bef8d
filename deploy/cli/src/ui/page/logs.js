// The log of a container as it grows, or those of all of an object's containers together, with a search and a download.

import { lines, reason, request } from "./api.js";
import { button, clock, counted, fill, make } from "./dom.js";
import { collection } from "./kinds.js";
import { link, writeLink } from "./link.js";

/**
 * @import {Item} from "./model.js"
 * @import {Subject} from "./tabs.js"
 * @typedef {{pod: Item, container: string}} Source
 * @typedef {{text: string, source?: string, time?: number}} Line
 */

const MAX = { searched: 5000, drawn: 1000, characters: 10000, marks: 20, pods: 100, together: 20 };
/** A browser reads the file some time after the click. */
const KEEP_DOWNLOAD = 60000;
// biome-ignore lint/suspicious/noControlCharactersInRegex: these are a terminal's colours
const COLOURS = /\u001b\[[0-9;]*m/g;

/** @param {Item} pod */
function pathOf(pod) {
  return `${collection("/api/v1", pod.namespace, "pods")}/${pod.name}/log`;
}

/** @param {string} line @returns {Line} */
function parsed(line) {
  const stamp = line.match(/^\d{4}-\d\d-\d\dT\S+ /)?.[0] ?? "";
  return { text: line.slice(stamp.length, MAX.characters).replace(COLOURS, ""), time: Date.parse(stamp.trim()) };
}

/** @param {Source} source @param {Record<string, string>} query @param {AbortSignal} signal */
async function* read({ pod, container }, query, signal) {
  for await (const batch of lines(pathOf(pod), { container, timestamps: "true", ...query }, signal)) {
    yield batch.slice(-MAX.searched).map(parsed);
  }
}

/** Saves the whole logs, of which the page keeps only the end. @param {string} name @param {Source[]} sources @param {Record<string, string>} query @param {AbortSignal} signal */
async function download(name, sources, query, signal) {
  const parts = [];
  for (const { pod, container } of sources) {
    const log = request(pathOf(pod), { container, ...query }, signal).then((response) => response.blob());
    if (sources.length === 1) parts.push(await log);
    else parts.push(`==> ${pod.name}/${container} <==\n`, await log.catch(reason), "\n");
  }
  signal.throwIfAborted();
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(make("a"), { href, download: `${name}.log` }).click();
  setTimeout(() => URL.revokeObjectURL(href), KEEP_DOWNLOAD);
}

/** In the order of time. They are not followed: a browser opens only six connections to a server. @param {Source[]} sources @param {boolean} isPrevious @param {AbortSignal} signal */
async function together(sources, isPrevious, signal) {
  const query = { tailLines: String(Math.floor(MAX.searched / sources.length)), previous: String(isPrevious) };
  /** @type {Line[]} */
  const all = [];
  for (const it of sources) {
    const source = it.pod.containers.length > 1 ? `${it.pod.name}/${it.container}` : it.pod.name;
    try {
      for await (const batch of read(it, query, signal)) {
        all.push(...batch.map((line) => ({ ...line, source })));
      }
    } catch (error) {
      signal.throwIfAborted();
      all.push({ source, text: reason(error) });
    }
  }
  return all.sort((left, right) => (left.time || 0) - (right.time || 0));
}

/** @param {Line} line @param {RegExp | null} pattern */
function drawn({ text, source, time }, pattern) {
  const parts = pattern ? text.split(pattern) : [text];
  const marked = parts.slice(0, 2 * MAX.marks).map((part, index) => (index % 2 ? make("mark", "", part) : part));
  const when = time && link.times === "true" ? make("time", "faint", `${clock(time)} `) : null;
  return make("span", "", when, source && make("span", "faint", `${source} `), ...marked, parts.slice(marked.length).join(""), "\n");
}

/** @param {Subject} subject */
export async function logs({ ref, pods, signal }) {
  if (pods.length === 0) return make("p", "faint", "It has no pods.");
  const sources = pods.slice(0, MAX.pods).flatMap((pod) => pod.containers.map((container) => ({ pod, container })));
  const option = (/** @type {string} */ value, /** @type {string} */ text) =>
    Object.assign(make("option", "", text), { value, selected: value === link.container });
  const select = make(
    "select",
    "",
    ...sources.map(({ pod, container }) => option(`${pod.name}/${container}`, `${pod.name} · ${container}`)),
    sources.length > 1 && option("all", `${sources.length > MAX.together ? `The first ${MAX.together}` : "All"} containers together`),
  );
  select.ariaLabel = "Pod and container";
  const previous = Object.assign(make("input"), { type: "checkbox", checked: link.previous === "true" });
  const times = Object.assign(make("input"), { type: "checkbox", checked: link.times === "true" });
  const search = Object.assign(make("input"), { id: "find", type: "search", placeholder: "Search the log", value: link.find });
  search.ariaLabel = search.placeholder;
  const [text, count, end] = [Object.assign(make("pre", "log"), { tabIndex: 0 }), make("span", "count"), make("p", "faint")];

  /** @type {Line[]} */
  let kept = [];
  let following = new AbortController();
  const append = (/** @type {Line[]} */ added) => {
    const pattern = search.value ? new RegExp(`(${search.value.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i") : null;
    const found = (/** @type {Line[]} */ all) => all.filter((line) => pattern?.test(line.text) ?? true);
    const [isAtEnd, matches] = [text.scrollHeight - text.scrollTop - text.clientHeight < 40, found(kept).length];
    text.append(
      ...found(added)
        .slice(-MAX.drawn)
        .map((line) => drawn(line, pattern)),
    );
    while (text.childElementCount > Math.min(matches, MAX.drawn)) text.firstChild?.remove();
    if (isAtEnd) text.scrollTop = text.scrollHeight;
    const cut = matches > MAX.drawn && `, the last ${MAX.drawn.toLocaleString()} shown`;
    fill(count, pattern && `${matches.toLocaleString()} of `, counted(kept.length, "line"), cut);
  };
  const receive = (/** @type {Line[]} */ added) => {
    kept = [...kept, ...added].slice(-MAX.searched);
    append(added);
  };
  const follow = async () => {
    following.abort();
    following = new AbortController();
    const [source, stop] = [sources[select.selectedIndex], AbortSignal.any([signal, following.signal])];
    kept = [];
    fill(end);
    append([]);
    try {
      const query = { tailLines: String(MAX.searched), follow: String(!previous.checked), previous: String(previous.checked) };
      if (source) for await (const batch of read(source, query, stop)) receive(batch);
      else receive(await together(sources.slice(0, MAX.together), previous.checked, stop));
      fill(end, source ? "The log ends here." : "Choose one container to follow its log.");
    } catch (error) {
      if (!stop.aborted) fill(end, reason(error));
    }
  };
  for (const control of [select, previous]) {
    control.addEventListener("change", () => {
      writeLink({ container: select.value, previous: previous.checked ? "true" : "" });
      follow();
    });
  }
  for (const control of [search, times]) {
    control.addEventListener("input", () => {
      writeLink({ find: search.value, times: String(times.checked) });
      fill(text);
      append(kept);
    });
  }
  const save = () => {
    const source = sources[select.selectedIndex];
    const [name, chosen] = source ? [`${source.pod.name}-${source.container}`, [source]] : [ref.name, sources.slice(0, MAX.together)];
    const query = { previous: String(previous.checked), timestamps: String(times.checked) };
    download(name, chosen, query, signal).catch((error) => fill(end, reason(error)));
  };
  follow();
  const choice = make("p", "controls", select, make("label", "", previous, "Previous run"), make("label", "", times, "Times"));
  return make("div", "filling", choice, make("p", "controls", search, count, button("link", save, "Download")), text, end);
}
