// How well a claim's data is protected, and how a machine is doing, as colours and words. No requests and no elements.

/**
 * @import {Backup, Claim, Schedule, Tunnel} from "./api.js"
 * @import {Health} from "./model.js"
 * @typedef {{health: Health, text: string, since?: number}} Verdict The age of `since` follows the text.
 */

/** A daily schedule has missed a backup after this many milliseconds. */
const OLD_AFTER = 2 * 86400000;

/** @param {string} time @param {number} now @returns {Verdict} */
function taken(time, now) {
  const since = Date.parse(time);
  return { health: now - since < OLD_AFTER ? "good" : "busy", text: "", since };
}

/** @type {Record<Backup["severity"], Health>} */
const BACKUP_HEALTHS = { none: "idle", good: "good", warning: "busy", error: "bad" };
/** The states whose names are not shown as they are. A good backup shows only its age. @type {Record<string, string>} */
const BACKUP_WORDS = {
  NoData: "No data yet",
  OptedOut: "Opted out",
  StandbyOnly: "Standby only",
  SameDisk: "Same disk",
  Verified: "",
  Saved: "",
};

/** The API server decides the state, and this only words it. @param {Claim} claim @returns {Verdict} */
export function backupOf({ backup, lastBackup }) {
  if (!backup) return { health: "idle", text: "Unknown" };
  const verdict = { health: BACKUP_HEALTHS[backup.severity], text: BACKUP_WORDS[backup.state] ?? backup.state };
  return lastBackup && backup.state !== "Failed" ? { ...verdict, since: Date.parse(lastBackup) } : verdict;
}

/** A verification is green only while the backup is good. @param {Claim} claim @returns {Verdict | null} */
export function verificationOf({ backup, lastBackup, readBack }) {
  if (!lastBackup) return null;
  if (!readBack) return { health: "busy", text: "Never" };
  return { health: backup?.severity === "good" ? "good" : "busy", text: "", since: Date.parse(readBack) };
}

/** @param {Claim} claim @returns {Verdict | null} */
export function standbyOf({ standby }) {
  if (!standby) return null;
  const text = standby.node ? `${standby.node}, ${standby.state}` : "No node";
  return { health: standby.unprotected === null ? "good" : standby.isCurrent ? "busy" : "bad", text };
}

/** Returns nothing for a claim that is simply bound. @param {Claim} claim @returns {Verdict | null} */
export function activityOf({ status }) {
  if (status === "Bound") return null;
  return { health: ["Lost", "Behind", "Unconfirmed", "Unknown"].includes(status) ? "bad" : "busy", text: status };
}

/**
 * Local backups are taken only after a change, so an old one is still good.
 * @param {Schedule} schedule @param {number} now @returns {Verdict}
 */
export function scheduleOf({ kind, lastGood, problem }, now) {
  if (problem) return { health: "bad", text: `They ${problem}` };
  if (!lastGood) return { health: "busy", text: "None yet" };
  return kind === "local" ? { ...taken(lastGood, now), health: "good" } : taken(lastGood, now);
}

/** Returns nothing for a machine that has reported no tunnel. @param {Tunnel | null | undefined} tunnel @returns {Verdict | null} */
export function tunnelOf(tunnel) {
  if (tunnel?.state === "off") return { health: "idle", text: "Not encrypted" };
  if (tunnel?.state === "starting") return { health: "busy", text: "Starting" };
  if (tunnel?.state !== "up") return null;
  const { direct, relayed, broken, inKernel } = tunnel;
  const paths = Object.entries({ direct, relayed, broken }).flatMap(([word, count]) => (count ? `${count} ${word}` : []));
  return { health: broken ? "bad" : "good", text: `WireGuard${inKernel ? "" : " (userspace)"}: ${paths.join(", ") || "no peers"}` };
}
