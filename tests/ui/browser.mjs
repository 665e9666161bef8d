// Drives `keelson ui` in headless Chromium against the cluster of KUBECONFIG, as tests/ui/run starts it.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chromium } from "playwright-core";

const { KEELSON, KUBECTL, CHROMIUM, IMAGE, SCREENSHOTS, NAMESPACE = "clients" } = process.env;
const MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>";
const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

const kubectl = (words, input) => execFileSync(KUBECTL, ["-n", NAMESPACE, ...words.split(" ")], { input, encoding: "utf8" });

function workload(kind, name, replicas, more = {}) {
  const command = ["sh", "-c", `echo listening on :8080; echo '${MARKUP}'; exec sleep 9999`];
  const container = { name, image: IMAGE, command, resources: { requests: { cpu: "60m", memory: "200Mi" } }, ...more };
  const template = { metadata: { labels: { app: name } }, spec: { terminationGracePeriodSeconds: 0, containers: [container] } };
  const spec = { replicas, selector: { matchLabels: { app: name } }, template };
  kubectl("apply -f -", JSON.stringify({ apiVersion: "apps/v1", kind, metadata: { name }, spec }));
}

const servers = [];
async function serve(...flags) {
  const server = spawn(KEELSON, ["ui", "--no-browser", "-o", "json", ...flags], { stdio: ["ignore", "pipe", "inherit"] });
  servers.push(server);
  return new URL(JSON.parse((await once(server.stdout, "data"))[0]).url);
}

async function onlyThePageGetsData(url) {
  const code = async (path, init) => (await fetch(new URL(path, url), init)).status;
  const headers = { Authorization: `Bearer ${url.hash.slice(1)}` };
  assert.equal(await code("/api/v1/pods", { headers }), 200);
  assert.equal(await code("/api/v1/pods"), 401);
  assert.equal(await code("/live"), 401);
  assert.equal(await code("/api/v1/pods", { headers: { ...headers, Origin: "http://127.0.0.1:1" } }), 403);
  assert.equal(await code("/api/v1/secrets", { headers }), 404);
  assert.equal(await code("/api/v1/pods", { headers, method: "DELETE" }), 405);
}

async function asAdministrator(page, url) {
  const shoot = (name) => page.screenshot({ path: `${SCREENSHOTS}/${name}.png` });
  const row = (name) => page.locator(".workload", { hasText: name });
  const tab = page.locator("#tab");
  await page.goto(url.href);
  await row("storefront").getByText("4/4").waitFor();
  assert.equal(page.url(), `${url.origin}/`, "the token has left the address bar");
  await page.locator(".tile", { hasText: "Store members" }).getByText("leader").waitFor();
  kubectl("--as=annika scale deployment storefront --replicas=5");
  await row("storefront").getByText("5/5").waitFor();
  await page.locator(".problem", { hasText: "checkout" }).waitFor();
  await shoot("overview");

  await page.keyboard.press("/");
  await page.keyboard.type("checkout");
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await tab.getByText("What to do").waitFor();
  assert.match(await tab.textContent(), /payment-settings/);
  await page.fill("#search", "");
  await page.locator("#title").focus();
  await shoot("why");

  await row("cart").click();
  await page.keyboard.press("2");
  await tab.locator(".span").first().waitFor();
  await shoot("trace");
  await row("storefront").click();
  await page.keyboard.press("4");
  await tab.getByText(MARKUP).waitFor();
  await shoot("logs");
  await page.keyboard.press("3");
  await tab.locator(".entry", { hasText: "annika" }).getByText("spec.replicas").first().waitFor();
  assert.equal(await page.locator("main img, aside img, body script").count(), 0, "text stays text");

  await page.locator(".change", { hasText: "by annika" }).first().waitFor();
  await page.keyboard.press("t");
  await page.keyboard.press("[");
  await row("storefront").getByText("4/4").waitFor();
  await tab.locator(".entry.later").first().waitFor();
  await shoot("past");
  await page.locator("#slider").press("Home");
  await row("storefront").waitFor({ state: "detached" });
  await page.keyboard.press("l");
  await row("storefront").getByText("5/5").waitFor();
  await page.keyboard.press("Escape");
  assert.ok(await page.locator("#details").isHidden());
}

async function asTenant(page, url) {
  await page.goto(url.href);
  await page.locator(".workload", { hasText: "storefront" }).waitFor();
  assert.equal(await page.locator(".node").count(), 0);
}

/** Copies of a real pod take the place of the watch: this is about the page alone. */
async function withManyPods(page, url) {
  const [pod, deployment, node] = ["pods -l app=cart", "deployments -l !none", "nodes"].map(
    (what) => JSON.parse(kubectl(`get ${what} -o json --show-managed-fields`)).items[0],
  );
  const copy = (object, metadata, spec) => ({
    ...object,
    metadata: { ...object.metadata, ...metadata },
    spec: { ...object.spec, ...spec },
  });
  const many = (count, make) => Array.from({ length: count }, (_, index) => ({ type: "ADDED", object: make(index) }));
  const owners = (index) => [{ kind: "Deployment", name: `app-${index % 500}`, controller: true }];
  const events = [
    ...many(100, (index) => copy(node, { name: `node-${index}` })),
    ...many(500, (index) => copy(deployment, { name: `app-${index}` })),
    ...many(5000, (index) => copy(pod, { name: `pod-${index}`, ownerReferences: owners(index) }, { nodeName: `node-${index % 100}` })),
    ...["Node", "Pod", "Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob"].map((kind) => ({ type: "BOOKMARK", object: { kind } })),
  ];
  const body = `${events.map((event) => JSON.stringify(event)).join("\n")}\n`;
  await page.route("**/live?*", (route) => route.fulfill({ body }), { times: 1 });
  await page.route("**/keelson/v1/why?*", (route) => route.fulfill({ status: 403 }));
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  await page.goto(url.href);
  await page.getByText("of 5,000 ready").waitFor();
  const { metrics } = await session.send("Performance.getMetrics");
  const { TaskDuration, Nodes } = Object.fromEntries(metrics.map(({ name, value }) => [name, value]));
  console.log(
    `5,000 pods in ${(body.length / 1e6).toFixed(0)} MB: ${(TaskDuration * 1000).toFixed(0)} ms of the page's CPU time, ${Nodes} DOM nodes`,
  );
  assert.ok(Nodes < 10000);
}

kubectl("create rolebinding annika --clusterrole=edit --user=annika");
workload("Deployment", "storefront", 4);
workload("Deployment", "cart", 2);
workload("StatefulSet", "orders-db", 1);
workload("Deployment", "checkout", 2, { envFrom: [{ configMapRef: { name: "payment-settings" } }] });
kubectl(`create cronjob nightly-report --image=${IMAGE} --schedule=@yearly`);

const browser = await chromium.launch({ executablePath: CHROMIUM, args: FLAGS });
try {
  const url = await serve();
  await onlyThePageGetsData(url);
  for (const [story, address] of [
    [asAdministrator, url],
    [asTenant, await serve("--as=annika", "-n", NAMESPACE)],
    [withManyPods, url],
  ]) {
    const [page, complaints] = [await browser.newPage({ viewport: { width: 1440, height: 900 } }), []];
    page.setDefaultTimeout(120000);
    page.on("pageerror", (error) => complaints.push(error.stack));
    page.on("dialog", (dialog) => complaints.push(dialog.message()));
    page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && complaints.push(message.text()));
    page.on("request", (request) => request.url().startsWith(address.origin) || complaints.push(request.url()));
    await story(page, address).catch(async (error) => {
      await page.screenshot({ path: `${SCREENSHOTS}/failure.png` });
      complaints.push(error.stack);
    });
    assert.deepEqual(complaints, []);
    await page.close();
    console.log(`PASS ${story.name}`);
  }
} finally {
  await browser.close();
  for (const server of servers) server.kill();
}
