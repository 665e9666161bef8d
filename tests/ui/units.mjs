// Tests of the page's modules that have neither requests nor elements.

import assert from "node:assert/strict";
import { test } from "node:test";
import { BOX, layout } from "../../deploy/cli/src/ui/page/layout.js";
import { clusterOf, idOf, itemOf, unreachedServer } from "../../deploy/cli/src/ui/page/model.js";
import { matching, sorted } from "../../deploy/cli/src/ui/page/rows.js";
import { activityOf, backupOf, scheduleOf, standbyOf, tunnelOf, verificationOf } from "../../deploy/cli/src/ui/page/safety.js";
import { summaryOf } from "../../deploy/cli/src/ui/page/summary.js";
import { linesOf } from "../../deploy/cli/src/ui/page/yaml.js";

const time = (seconds) => new Date(seconds * 1000).toISOString();
const web = { kind: "Deployment", namespace: "shop", name: "web" };

function pod(container, spec = {}) {
  return itemOf("Pod", {
    metadata: { namespace: "shop", name: "web-1", ownerReferences: [{ ...web, controller: true }] },
    spec: { restartPolicy: "Always", containers: [{ name: "app" }], ...spec },
    status: { phase: "Running", conditions: [{ type: "Ready", status: "True" }], containerStatuses: [{ name: "app", ...container }] },
  });
}

/** Of a Deployment whose own status says that all is well. */
function shown(pod, causes, seconds) {
  const deployment = itemOf("Deployment", { metadata: web, spec: { replicas: 1 }, status: { readyReplicas: 1, updatedReplicas: 1 } });
  const [workload] = clusterOf(new Map([deployment, pod].map((it) => [it.id, it])), causes, seconds * 1000).workloads;
  return `${workload.health} ${workload.status}`;
}

test("a crash loop is not healthy between two crashes", () => {
  const after = (reason) => {
    const terminated = { exitCode: 1, reason, startedAt: time(90), finishedAt: time(95) };
    return pod({ state: { running: { startedAt: time(100) } }, lastState: { terminated } });
  };
  assert.equal(shown(after("Error"), [], 169), "bad Crashed");
  assert.equal(shown(after("Error"), [], 170), "good Healthy");
  assert.equal(shown(after("ContainerStatusUnknown"), [], 101), "good Healthy");
});

const ref = (kind, name) => ({ kind, namespace: "shop", name });
const cause = (reason, object, ...chain) => ({ reason, object, affected: [web], chain: chain.map((object) => ({ object })) });

test("a workload gets the reason of its own fault, and not that of its server's", () => {
  const running = pod({ state: { running: {} } });
  const [own, foreign] = [cause("Throttled", ref("Pod", "web-1")), cause("Crashed", ref("Pod", "cache"), web, ref("Pod", "web-1"))];
  assert.equal(shown(running, [foreign], 0), "busy Affected by cache");
  assert.equal(shown(running, [{ ...foreign, reason: "NameNotResolved" }], 0), "bad NameNotResolved");
  assert.equal(shown(running, [foreign, own], 0), "bad Throttled");
  assert.equal(shown(pod({ state: { waiting: { reason: "CrashLoopBackOff" } } }), [foreign], 0), "bad CrashLoopBackOff");
  assert.equal(shown(running, [cause("Dropped", ref("NetworkPolicy", "closed"))], 0), "bad Dropped");
  assert.notEqual(idOf({ ...web, group: "example.com" }), idOf({ ...web, group: "apps" }));
});

test("a connection fails only if the cause lies beyond the client's pod", () => {
  const [client, service, server] = [ref("Pod", "web-1"), ref("Service", "redis"), ref("Pod", "cache")];
  const found = (...path) => unreachedServer(new Map(), cause("", ...path));
  assert.deepEqual(found(ref("Secret", "missing"), web, client, service, server), server);
  assert.deepEqual(found(service, web, client), service);
  assert.equal(found(client, service, web, client), undefined);
  assert.equal(found(ref("Node", "alpha"), web, client), undefined);
});

test("cells sort by what they mean, and empty ones come last", () => {
  for (const cells of [
    ["9s", "119s", "2m5s", "10m", "3h", "2d1h"],
    ["900 B", "1k", "1Ki", "512Mi", "1.5 GiB"],
    ["0", "2 (5m ago)", "10 (1s ago)"],
    ["10.0.0.9", "10.0.0.10", "web-2", "web-10"],
  ]) {
    const by = (order, all) => sorted(["<none>", ...all], order, (cell) => cell);
    assert.deepEqual(by("A", cells.toReversed()), [...cells, "<none>"]);
    assert.deepEqual(by("-A", cells), [...cells.toReversed(), "<none>"]);
  }
});

test("a filter takes labels and text together", () => {
  const labels = { one: { app: "web", "a.io/tier": "Front" }, two: { app: "web-2" }, three: {} };
  const found = (filter) => matching(Object.keys(labels), filter, String, (name) => labels[name]).join();
  assert.deepEqual(["app=web", "app!=web", "app!=web TW", "app==web,a.io/tier=Front", "app=Web"].map(found), [
    "one",
    "two,three",
    "two",
    "one",
    "",
  ]);
  assert.deepEqual(matching(["x=1", "x=2"], "x=1", String), ["x=1"]);
});

test("a Service's summary has its ports and endpoints", () => {
  const spec = { ports: [{ port: 80, protocol: "TCP", targetPort: "http" }] };
  const lines = (slices) =>
    summaryOf({ apiVersion: "v1", kind: "Service", metadata: {}, spec }, slices).flatMap((it) =>
      it.facts.map((it) => `${it.name} ${it.value}`),
    );
  const endpoints = [{ addresses: ["fd00::1"], conditions: { ready: false }, targetRef: ref("Pod", "web-1") }, { addresses: ["fd00::2"] }];
  assert.deepEqual(lines([{ ports: [{ port: 8080 }], endpoints }]), [
    "80/TCP target port http",
    "[fd00::1]:8080 web-1 · not ready",
    "[fd00::2]:8080 ready",
  ]);
  assert.match(lines([{ endpoints: null }])[1], /^None/);
  assert.equal(lines("forbidden")[1], "Unknown forbidden");
});

test("a custom resource of any shape has a summary", () => {
  for (const status of [null, "up", { conditions: "none" }, { conditions: [null, 1] }]) {
    const sections = summaryOf({ apiVersion: "example.com/v1", kind: "Service", metadata: {}, spec: { on: false, list: [] }, status });
    assert.deepEqual(sections[0], { title: "Spec", facts: [{ name: "on", value: "false" }] });
  }
});

test("requests count as for the scheduler", () => {
  const asking = (cpu, more) => ({ resources: { requests: { cpu } }, ...more });
  const cpu = (init) =>
    pod({}, { initContainers: [asking("1", { restartPolicy: "Always" }), asking(init)], containers: [asking("2")] }).cpu;
  assert.deepEqual([cpu("500m"), cpu("4")], [3, 5]);
});

test("no two boxes or labels of a map overlap, with cycles and loops", () => {
  const edges = Array.from({ length: 80 }, (_, index) => ({ from: `n${(index * index) % 23}`, to: `n${(index * 7) % 31}` }));
  const { boxes, routes, width, height } = layout(edges);
  const areas = [...[...boxes.values()].map((it) => ({ ...it, ...BOX })), ...routes.map((it) => ({ ...it.label, width: 100, height: 20 }))];
  for (const one of areas) {
    const overlaps = (it) => 2 * Math.abs(it.x - one.x) < it.width + one.width && 2 * Math.abs(it.y - one.y) < it.height + one.height;
    assert.deepEqual(areas.filter(overlaps), [one]);
    assert.ok(one.x > 0 && one.x < width && one.y > 0 && one.y < height);
  }
});

test("YAML quotes what would read back as something else", () => {
  const object = { a: [{ on: "no", b: ["1.0", "a: b", "200Mi", "nginx:1"] }, [1, null]], c: {}, d: "x\n\n y\n", e: "x\n\n", f: "\u202e" };
  const expected = String.raw`a:
- b:
  - "1.0"
  - "a: b"
  - 200Mi
  - nginx:1
  "on": "no"
- - 1
  - null
c: {}
d: |
  x

   y
e: "x\n\n"
f: "\u202e"`;
  assert.equal([...linesOf(object)].map((line) => line.join("")).join("\n"), expected);
});

test("a backup has the colour of its state, and what is unknown is never called good or bad", () => {
  for (const [state, severity, health, text] of [
    ["Never", "warning", "busy", "Never"],
    ["Missing", "error", "bad", "Missing"],
    ["Damaged", "error", "bad", "Damaged"],
    ["OptedOut", "none", "idle", "Opted out"],
  ]) {
    assert.deepEqual(backupOf({ backup: { state, severity } }), { health, text });
  }
  assert.deepEqual(backupOf({ backup: null }), { health: "idle", text: "Unknown" });
  const good = { backup: { state: "Verified", severity: "good" }, lastBackup: time(2), readBack: time(1) };
  assert.deepEqual(backupOf(good), { health: "good", text: "", since: 2000 });
  assert.deepEqual(verificationOf(good), { health: "good", text: "", since: 1000 });
  assert.equal(verificationOf({}), null);
  assert.equal(verificationOf({ ...good, readBack: null }).health, "busy");
  assert.equal(verificationOf({ ...good, backup: { state: "Failed", severity: "error" } }).health, "busy");
});

test("a standby is good only if it would take over, and a lost volume is bad", () => {
  const health = (isCurrent, unprotected) => standbyOf({ standby: { node: "b", isCurrent, unprotected } }).health;
  assert.deepEqual([health(true, null), health(true, "no quorum"), health(false, "node down")], ["good", "busy", "bad"]);
  assert.deepEqual(
    ["Bound", "Moving", "Lost"].map((status) => activityOf({ status })?.health),
    [undefined, "busy", "bad"],
  );
});

test("a failing schedule is bad however recent its last backup is, and only local backups may be old", () => {
  const health = (kind, problem, now) => scheduleOf({ kind, problem, lastGood: time(0) }, now).health;
  assert.deepEqual(
    [health("scheduled", "are failing", 1), health("scheduled", "", 1e9), health("local", "", 1e9)],
    ["bad", "busy", "good"],
  );
});

test("a tunnel with one broken path is bad, and one that was not reported has no verdict", () => {
  const up = { state: "up", inKernel: true, direct: 2, relayed: 0, broken: 1 };
  assert.deepEqual(tunnelOf(up), { health: "bad", text: "WireGuard: 2 direct, 1 broken" });
  assert.deepEqual([undefined, null, { state: "unknown" }].map(tunnelOf), [null, null, null]);
});
