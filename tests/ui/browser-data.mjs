// Drives the views Data and Cluster against a cluster of two nodes, with real backups, a standby copy, a move and a rollout.

import assert from "node:assert/strict";
import { execFile, execSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { promisify } from "node:util";
import { apply, drive, IMAGE, KEELSON, kubectl, NAMESPACE, serve, shoot } from "./driver.mjs";

const { KEELSON_ROOT } = process.env;
const PASSPHRASE = `--passphrase-file=${KEELSON_ROOT}/passphrase`;
/** A file system on a loop device, because a backup on the volumes' own disk is not green. */
const OTHER_DISK = `${KEELSON_ROOT}/other-disk`;
const BACKUPS = `${OTHER_DISK}/backups`;
const keelson = (words) => promisify(execFile)(KEELSON, words.split(" "));

/** Creates a claim, and a pod on node-1 that has written so many MiB to it. */
function claim(name, storageClassName, mebibytes) {
  const resources = { requests: { storage: "400Mi" } };
  apply("v1", "PersistentVolumeClaim", name, { spec: { storageClassName, accessModes: ["ReadWriteOnce"], resources } });
  kubectl(`annotate pvc ${name} volume.kubernetes.io/selected-node=node-1`);
  const command = ["sh", "-c", `[ -e /data/file ] || head -c ${mebibytes}m /dev/urandom >/data/file; touch /data/done; exec sleep 9999`];
  const readinessProbe = { exec: { command: ["ls", "/data/done"] }, periodSeconds: 2 };
  const containers = [{ name, image: IMAGE, command, readinessProbe, volumeMounts: [{ name, mountPath: "/data" }] }];
  const spec = { terminationGracePeriodSeconds: 0, containers, volumes: [{ name, persistentVolumeClaim: { claimName: name } }] };
  const template = { metadata: { labels: { app: name } }, spec };
  apply("apps/v1", "StatefulSet", name, { spec: { selector: { matchLabels: { app: name } }, template } });
  kubectl(`rollout status statefulset/${name} --timeout=120s`);
}

async function withData(page, url) {
  const cell = (name, column) => page.locator("#claims tr", { hasText: name }).locator("td").nth(column);
  const [place, use, backup, verified, standby] = [1, 2, 3, 4, 5].map((column) => (name) => cell(name, column));
  await page.goto(url.href);
  await page.getByText("Store members").waitFor();
  await page.keyboard.press("d");
  await backup("orders").locator(".busy", { hasText: "Never" }).waitFor();
  await backup("cache").getByText("Opted out").waitFor();
  await use("uploads").getByText("24Mi of 400Mi").waitFor();
  await page.locator("#schedules .busy", { hasText: "no backup leaves" }).waitFor();

  await keelson(`backup ${BACKUPS} --volumes --every=6h ${PASSPHRASE}`);
  await backup("orders").locator(".good", { hasText: "ago" }).waitFor();
  await verified("orders").locator(".good", { hasText: "ago" }).waitFor();
  await page.locator("#schedules li", { hasText: "Scheduled backups by node-1" }).locator(".good").waitFor();
  claim("invoices", "standard", 3);
  kubectl("annotate pvc orders keelson.dev/standby=true");
  await standby("orders").getByText("node-2, <15s behind").waitFor();
  await standby("orders").getByText("No failover").waitFor();
  await page.locator(".tile", { hasText: "2 of 3 backed up" }).waitFor();
  assert.match(await page.locator("#claims tr").first().textContent(), /^invoices/, "the worst comes first");

  // The budget keeps the pod, and so the move waits with all of its data copied.
  apply("policy/v1", "PodDisruptionBudget", "uploads", { spec: { minAvailable: 1, selector: { matchLabels: { app: "uploads" } } } });
  kubectl(`annotate pv ${kubectl("get pvc uploads -o jsonpath={.spec.volumeName}")} keelson.dev/move-to=node-2`);
  await place("uploads").getByText("100%").waitFor();
  await page.setViewportSize({ width: 1200, height: 690 });
  await shoot(page, "data");
  await page.keyboard.press("t");
  await page.setViewportSize({ width: 800, height: 700 });
  await shoot(page, "data-narrow");
  kubectl("delete pdb uploads");
  await place("uploads").getByText("node-2", { exact: true }).waitFor();
  await page.getByRole("button", { name: "invoices" }).click();
  await page.locator("#title", { hasText: "invoices" }).waitFor();
}

async function withLostBackups(page, url) {
  const row = (name) => page.locator("#claims tr", { has: page.getByRole("button", { name }) });
  const backup = (name) => row(name).locator("td").nth(3);
  const newest = () => execSync(`ls ${BACKUPS}/keelson_* | tail -1`, { encoding: "utf8" }).trim();
  await keelson("backup --now");
  await page.goto(`${url.origin}/?view=data&namespace=${NAMESPACE}${url.hash}`);
  await backup("invoices").locator(".good").waitFor();

  execSync(
    `for pack in $(find ${BACKUPS} -path '*_invoices_*' -size +1M); do echo damage | dd of=$pack bs=1 seek=5000 conv=notrunc status=none; done`,
  );
  await assert.rejects(keelson(`backup verify ${newest()} ${PASSPHRASE}`));
  await backup("invoices").locator(".bad", { hasText: "Damaged" }).waitFor();
  assert.equal(await row("invoices").locator(".good").count(), 0, "a damaged backup is not verified");
  await backup("orders").locator(".good").waitFor();

  execSync(`rm ${BACKUPS}/keelson_*`);
  await assert.rejects(keelson("backup"));
  await backup("orders").locator(".bad", { hasText: "Missing" }).waitFor();
  await backup("orders").getByText(BACKUPS).waitFor();
  await shoot(page, "data-lost");
}

async function withMachines(page, url) {
  await page.goto(`${url.origin}/?view=cluster${url.hash}`);
  const version = (await keelson("--version")).stdout.split(" ")[1].trim();
  await page.locator("#machines tr", { hasText: new RegExp(`^node-1server.*${version}.*Not encryptedhealthy`) }).waitFor();
  mkdirSync(`${KEELSON_ROOT}/settings`);
  writeFileSync(`${KEELSON_ROOT}/settings/config.yaml`, "nodeagent: {max-pods: 50}");
  const rollout = keelson(`config apply ${KEELSON_ROOT}/settings`);
  await new Promise((resolve) => rollout.child.stdout.on("data", (text) => /is changing/.test(text) && resolve()));
  await page.reload();
  await page.locator("#rollouts", { hasText: "0 of 1 machines are done · now node-1" }).waitFor();
  await shoot(page, "cluster");
  await rollout;
  await page.locator("#rollouts-section").waitFor({ state: "hidden" });
}

async function asTenant(page, url) {
  await page.goto(`${url.origin}/?view=data&namespace=${NAMESPACE}${url.hash}`);
  await page.locator("#claims tr", { hasText: "orders" }).locator(".bad", { hasText: "Missing" }).waitFor();
  assert.doesNotMatch(await page.locator("#claims").textContent(), /keelson_/, "a team learns no file's name");
  await page.keyboard.press("c");
  await page.getByText("Only an administrator").waitFor();
}

writeFileSync(`${KEELSON_ROOT}/passphrase`, "sesame");
kubectl("create rolebinding annika --clusterrole=edit --user=annika");
claim("orders", "sized", 40);
claim("uploads", "standard", 24);
claim("cache", "standard", 1);
kubectl("annotate pvc cache keelson.dev/backup=false");

execSync(`mkdir ${OTHER_DISK} && mkfs.ext4 -q ${OTHER_DISK}.img 300M && mount -o loop ${OTHER_DISK}.img ${OTHER_DISK}`);

await drive(async (play) => {
  const url = await serve();
  await play(withData, url);
  await play(withLostBackups, url);
  await play(asTenant, await serve("--as=annika", "-n", NAMESPACE));
  await keelson("backup --now");
  await play(withMachines, url);
}).finally(() => execSync(`umount --lazy ${OTHER_DISK}`));
