// Tests of the page's modules that have neither requests nor elements.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

// Node 20 lacks this, and takes a file that ends in .js for no module.
Map.groupBy ??= (items, key) => items.reduce((all, it) => all.set(key(it), [...(all.get(key(it)) ?? []), it]), new Map());
const load = (name) => {
  const source = readFileSync(new URL(`../../deploy/cli/src/ui/page/${name}.js`, import.meta.url));
  return import(`data:text/javascript;base64,${source.toString("base64")}`);
};
const [{ clusterOf, idOf, itemOf }, { BOX, layout }, { linesOf }] = await Promise.all(["model", "layout", "yaml"].map(load));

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

test("what has a cause is not healthy, and what is only named by it is", () => {
  const [running, other] = [pod({ state: { running: {} } }), { ...web, name: "other" }];
  assert.equal(shown(running, [{ reason: "Dropped", object: other, affected: [web], chain: [] }], 0), "bad Dropped");
  assert.equal(shown(running, [{ reason: "Dropped", object: web, affected: [other], chain: [] }], 0), "good Healthy");
  assert.notEqual(idOf({ ...web, group: "example.com" }), idOf({ ...web, group: "apps" }));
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
