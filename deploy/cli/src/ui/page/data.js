// Is the data safe? Each claim with its use, backup, verification and standby, the worst first, below the servers' schedules.

import { get } from "./api.js";
import { button, byId, clock, list, make, roughly } from "./dom.js";
import { link } from "./link.js";
import { HEALTHS, idOf, quantity } from "./model.js";
import { absence, headings, nameIn, notes, nothing, Pages, status } from "./parts.js";
import { Polled } from "./polled.js";
import { matching, sorted } from "./rows.js";
import { activityOf, backupOf, scheduleOf, standbyOf, verificationOf } from "./safety.js";
import { drawTiles, tile } from "./tiles.js";
import { amount, meter } from "./usage.js";

/**
 * @import {Claim, Schedule} from "./api.js"
 * @import {View} from "./parts.js"
 * @import {Verdict} from "./safety.js"
 * @typedef {ReturnType<typeof rowOf>} Row
 */

/** Each request goes on to the volumes' nodes, so it is made often only while a volume moves. */
const ASK_EVERY = { moving: 2000, resting: 10000 };
/** The value by which each column sorts. @type {Record<string, (row: Row) => unknown>} */
const COLUMNS = {
  Claim: (row) => row.claim.name,
  Node: (row) => row.claim.node,
  Use: (row) => row.claim.usedBytes,
  "Last backup": (row) => row.backup.since,
  Verified: (row) => row.verification?.since,
  Standby: (row) => row.standby?.text,
};

const pages = new Pages("more-claims", 50);
/** @type {Polled<{claims: Claim[], schedules: Schedule[] | null} | null>} */
const report = new Polled();

/** Puts a verdict's time into words. @template {Verdict | null} Given @param {Given} verdict @param {number} now @returns {Given} */
function aged(verdict, now) {
  if (verdict?.since === undefined) return verdict;
  return { ...verdict, text: [verdict.text, `${roughly(now - verdict.since)} ago`].filter(Boolean).join(", ") };
}

/** Says where the backup is, when it was last looked for, and what is wrong with it. @param {Claim} claim @param {number} now */
function remarksOn({ backup }, now) {
  if (!backup?.place) return [];
  const server = backup.place.server ? ` on ${backup.place.server}` : "";
  const seen = backup.seen ? `, checked ${roughly(now - Date.parse(backup.seen))} ago` : "";
  return [`${backup.place.location}${server}${seen}`, ...(backup.detail ? [backup.detail] : [])];
}

/** @param {Verdict | null} verdict */
function shown(verdict) {
  if (!verdict) return make("span", "faint", "–");
  return Object.assign(status(verdict.health, verdict.text), { title: verdict.since === undefined ? "" : clock(verdict.since) });
}

/** @param {Claim} claim @param {number} now */
function rowOf(claim, now) {
  const ref = { kind: "PersistentVolumeClaim", namespace: claim.namespace, name: claim.name };
  const [backup, verification] = [aged(backupOf(claim), now), aged(verificationOf(claim), now)];
  const [standby, activity] = [standbyOf(claim), activityOf(claim)];
  const rank = Math.min(...[backup, verification, standby, activity].map((it) => HEALTHS.indexOf(it?.health ?? "idle")));
  return { id: idOf(ref), ref, claim, backup, remarks: remarksOn(claim, now), verification, standby, activity, rank };
}

/** @param {Claim} claim */
function use({ usedBytes, requested, storageClass }) {
  const share = (usedBytes ?? 0) / (quantity(requested ?? "0") || 1);
  const figure = usedBytes === null ? "?" : amount("memory", usedBytes);
  return meter({ label: storageClass ?? "", used: share, requested: 0, isTight: share > 0.85, figure, beside: ` of ${requested}` });
}

/** @param {Claim} claim */
function place({ node, move }) {
  if (!move) return [node ?? shown(null)];
  const figure = `${Math.round(100 * move.copied)}%`;
  const bar = meter({ label: node ?? "", used: move.copied, requested: 0, isTight: false, figure, beside: "" });
  return [bar, make("span", "faint remark", move.progress)];
}

/** @param {Row & {isSelected: boolean}} row @param {View} view */
function line({ ref, claim, backup, remarks, verification, standby, activity, isSelected }, { open }) {
  const name = button(isSelected ? "selected" : "", () => open(ref, "why"), nameIn(ref.name, ref.namespace));
  const badge = activity && make("span", `badge ${activity.health}`, activity.text);
  const obstacle = claim.standby?.unprotected && make("span", "faint remark", `No failover: ${claim.standby.unprotected}`);
  const cells = [
    [make("span", "who", name, badge)],
    place(claim),
    [use(claim)],
    [shown(backup), ...remarks.map((remark) => make("span", "faint remark", remark))],
    [shown(verification)],
    [shown(standby), obstacle],
  ];
  return make("tr", "", ...cells.map((children) => make("td", "", ...children)));
}

/** @param {Row[]} rows */
function summary(rows) {
  const healths = (/** @type {"backup" | "verification" | "standby"} */ name) => rows.flatMap((row) => row[name]?.health ?? []);
  const tiles = [
    tile("Claims", "backed up to another disk", healths("backup")),
    tile("Backups of claims", "verified", healths("verification")),
    tile("Standby copies", "would take over", healths("standby")),
  ];
  drawTiles(
    "data-summary",
    tiles.filter((it) => it.all > 0),
  );
}

/** @param {Schedule[] | null} known @param {number} now */
function schedules(known, now) {
  byId("schedules-section").hidden = !known;
  const rows = (known ?? []).map((it) => ({
    id: it.name,
    name: it.kind === "local" ? `Local backups on ${it.server}` : `Scheduled backups by ${it.server}`,
    verdict: aged(scheduleOf(it, now), now),
  }));
  if (!known?.some((it) => it.kind === "scheduled")) {
    const text = "None, so no backup leaves the servers. See keelson backup --help.";
    rows.push({ id: "", name: "Scheduled backups", verdict: { health: "busy", text } });
  }
  list(byId("schedules"), rows, ({ name, verdict }) => make("li", "", make("div", "row fact", make("span", "name", name), shown(verdict))));
}

/** @param {View} view */
export function draw(view) {
  const { moment, now, selected, go, redraw } = view;
  const every = report.value?.claims.some((claim) => claim.move) ? ASK_EVERY.moving : ASK_EVERY.resting;
  const load = async (/** @type {AbortSignal} */ signal) => (moment === null ? get("/data", { namespace: link.namespace }, signal) : null);
  report.poll(`${link.namespace} ${moment}`, every, load, redraw);
  const rows = (report.value?.claims ?? []).map((claim) => rowOf(claim, now)).sort((left, right) => left.rank - right.rank);
  summary(rows);
  schedules(report.value?.schedules ?? null, now);

  const text = (/** @type {Row} */ it) => [it.id, it.claim.node, it.claim.status, it.backup.text, it.standby?.text].join(" ");
  const found = sorted(matching(rows, link.filter, text), link.sort, (row, column) => COLUMNS[column]?.(row));
  const page = pages.first(found, absence(moment, report) || nothing(link.filter), redraw);
  byId("claim-table").hidden = page.length === 0;
  headings("claim-columns", Object.keys(COLUMNS), link.sort, go);
  const items = page.map((row) => ({ ...row, isSelected: row.id === selected }));
  list(byId("claims"), items, (row) => line(row, view));
  const isHidden = rows.some(({ claim }) => claim.volume && !claim.isVolumeKnown);
  notes("data-notes", isHidden ? ["Nodes and standby copies are known only to those who may list PersistentVolumes."] : []);
}
