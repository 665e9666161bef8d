// The slider for the past. Its scale is finer towards the present, so that both the last minute and the last week can be hit.

import { get } from "./api.js";
import { byId, clock, fill, make, placed, roughly } from "./dom.js";

/** @import {Change, History} from "./api.js" */

const CURVE = 2.5;
const KEPT_CHANGES = 500;
const LABELS = [10, 60, 600, 3600, 6 * 3600, 86400, 3 * 86400, 7 * 86400].map((seconds) => seconds * 1000);
const slider = /** @type {HTMLInputElement} */ (byId("slider"));

/** What people and tools have changed, the oldest first. @type {Change[]} */
export let changes = [];
/** @type {History["gaps"]} */
let gaps = [];
/** In the server's time. The end stands still while the past is shown, or the handle would drift. */
let range = { begin: 0, end: 0 };
let asked = { namespace: "", until: "" };

/** Gets the changes since the last call. @param {string} namespace @param {number | null} moment */
export async function refresh(namespace, moment) {
  const since = asked.namespace === namespace ? asked.until : "";
  /** @type {History} */
  const history = await get("/keelson/v1/history", { namespace, since: since && new Date(Date.parse(since) - 15000).toISOString() });
  if (!history.since || !history.until) return;
  const earlier = since ? changes.filter((change) => change.revision < (history.changes[0]?.revision ?? Infinity)) : [];
  changes = [...earlier, ...history.changes].slice(-KEPT_CHANGES);
  gaps = [...(since ? gaps.filter((gap) => !history.gaps.some((it) => it.to === gap.to)) : []), ...history.gaps];
  asked = { namespace, until: history.until };
  const isFirst = range.end === 0;
  if (moment === null || isFirst) range = { begin: Date.parse(history.since) + 1, end: Date.parse(history.until) };
  // A link may name a moment, whose place is known only now.
  if (moment !== null && isFirst) show(moment);
  byId("past").hidden = false;
  const labels = LABELS.filter((ago) => position(range.end - ago) > 0.03 && position(range.end - ago) < 0.96);
  fill(
    byId("marks"),
    ...gaps.map(({ from, to }) => placed(make("i", "hole"), position(Date.parse(from)), position(Date.parse(to)))),
    ...changes.map((change) => placed(make("i", change.action), position(Date.parse(change.time)))),
    ...labels.map((ago) => placed(make("span", "", roughly(ago)), position(range.end - ago))),
  );
}

/** From 0 at the history's beginning to 1 at the present. @param {number} time */
function position(time) {
  return 1 - Math.min(1, Math.max(0, (range.end - time) / Math.max(1, range.end - range.begin))) ** (1 / CURVE);
}

/** The time at the handle, or null for the present. */
export function chosen() {
  const back = 1 - slider.valueAsNumber / Number(slider.max);
  return back === 0 ? null : Math.round(range.end - (range.end - range.begin) * back ** CURVE);
}

/** Just before the previous or the next change; null is the present. @param {number | null} moment @param {-1 | 1} direction */
export function step(moment, direction) {
  const [times, from] = [changes.map((change) => Date.parse(change.time) - 1), moment ?? Infinity];
  return direction < 0
    ? (times.findLast((time) => time < from && time >= range.begin) ?? moment)
    : (times.find((time) => time > from) ?? null);
}

/** @param {number | null} moment */
export function show(moment) {
  document.body.classList.toggle("in-past", moment !== null);
  if (chosen() !== moment) slider.valueAsNumber = Number(slider.max) * (moment === null ? 1 : Math.min(0.998, position(moment)));
  slider.ariaValueText = moment === null ? "Now" : clock(moment);
  const note = moment === null ? "Drag to go back" : `${roughly(Date.now() - moment)} ago`;
  fill(byId("moment"), make("strong", "", slider.ariaValueText), make("span", "faint", note));
  byId("live").ariaPressed = String(moment === null);
}
