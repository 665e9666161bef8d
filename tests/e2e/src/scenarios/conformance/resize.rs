//! Running containers get other resources: the spec, the status and the kernel all say so, and
//! nothing restarts.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::collection::{STRATEGIC, condition, each, is_true, merged};
use super::stage::{Spec, Stage};

/// A container's requests and limits, in millicores and MiB. Zero means none.
#[derive(Clone, Copy)]
struct Size {
    requests: (u64, u64),
    limits: (u64, u64),
}

const fn exactly(cpu: u64, memory: u64) -> Size {
    Size {
        requests: (cpu, memory),
        limits: (cpu, memory),
    }
}

const fn at_least(cpu: u64, memory: u64) -> Size {
    Size {
        requests: (cpu, memory),
        limits: (0, 0),
    }
}

const THREE: &[Size] = &[exactly(20, 35), exactly(22, 37), exactly(24, 39)];

pub const SPECS: &[Spec] = &[
    (
        "increase cpu & mem on c1, c2, decrease cpu & mem on c3 - net increase",
        |stage| {
            is_patched(
                stage,
                &[
                    THREE,
                    &[exactly(25, 40), exactly(27, 42), exactly(19, 34)],
                    THREE,
                ],
            )
        },
    ),
    (
        "increase cpu & mem on c1, decrease cpu & mem on c2, c3 - net decrease",
        |stage| {
            is_patched(
                stage,
                &[
                    THREE,
                    &[exactly(25, 40), exactly(17, 32), exactly(19, 34)],
                    THREE,
                ],
            )
        },
    ),
    (
        "increase: CPU (c1,c3), memory (c2, c3) ; decrease: CPU (c2)",
        |stage| {
            is_patched(
                stage,
                &[
                    THREE,
                    &[exactly(25, 35), exactly(17, 42), exactly(29, 44)],
                    THREE,
                ],
            )
        },
    ),
    // It has five.
    ("6 containers - various operations performed", |stage| {
        let before = [
            at_least(20, 0),
            at_least(0, 35),
            at_least(20, 35),
            at_least(20, 0),
            at_least(0, 35),
        ];
        let limited = [
            Size {
                requests: (25, 0),
                limits: (35, 0),
            },
            Size {
                requests: (0, 30),
                limits: (0, 50),
            },
        ];
        is_patched(
            stage,
            &[
                &before,
                &[
                    limited[0],
                    limited[1],
                    at_least(20, 30),
                    at_least(15, 35),
                    at_least(20, 40),
                ],
            ],
        )
    }),
    // Both are the least that the kernel takes.
    ("resize with equivalents", |stage| {
        let little = [Size {
            requests: (2, 0),
            limits: (10, 0),
        }];
        is_patched(
            stage,
            &[
                &little,
                &[Size {
                    requests: (1, 0),
                    limits: (5, 0),
                }],
                &little,
            ],
        )
    }),
    ("resize pod via the replace endpoint", is_replaced),
];

const POD: &str = "growing";

impl Size {
    fn resources(self) -> Value {
        let amounts = |(cpu, memory): (u64, u64)| -> Value {
            let named = [("cpu", cpu, "m"), ("memory", memory, "Mi")]
                .into_iter()
                .filter(|(_, amount, _)| *amount > 0);
            named
                .map(|(name, amount, unit)| (name, format!("{amount}{unit}")))
                .collect()
        };
        let both = [("requests", self.requests), ("limits", self.limits)].into_iter();
        both.filter(|(_, both)| *both != (0, 0))
            .map(|(name, both)| (name, amounts(both)))
            .collect()
    }

    /// Asks the kernel, from inside and in either version of cgroups.
    fn is_enforced(self, stage: &Stage, container: &str) -> Result<()> {
        const SCRIPT: &str = "cd /sys/fs/cgroup
            if mount -t cgroup2 | grep -q /sys/fs/cgroup; then cat memory.max cpu.weight cpu.max
            else cat memory/memory.limit_in_bytes cpu/cpu.shares cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us; fi";
        const MIN_QUOTA: u64 = 1_000;
        let said = eventually("the container is asked", || {
            stage.shell(POD, container, SCRIPT)
        })?;
        // No limit is `max`, -1, or a number that is larger than any machine.
        let number = |word: &str| word.parse::<u64>().ok().filter(|number| *number < 1 << 60);
        let numbers: Vec<_> = said.split_whitespace().map(number).collect();
        let (cpu, memory) = self.limits;
        let wanted = (
            (memory > 0).then_some(memory << 20),
            (cpu > 0).then_some((cpu * 100).max(MIN_QUOTA)),
        );
        let holds = matches!(numbers[..], [memory, Some(1..), quota, Some(100_000)] if (memory, quota) == wanted);
        assert!(holds, "{container} has {said:?}, not the limits {wanted:?}");
        Ok(())
    }
}

fn containers(sizes: &[Size]) -> impl Iterator<Item = Value> {
    sizes
        .iter()
        .enumerate()
        .map(|(index, size)| json!({ "name": format!("c{index}"), "resources": size.resources() }))
}

/// The pod may do no more than the `restricted` standard allows.
fn start(stage: &Stage, sizes: &[Size]) -> Result<()> {
    let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    stage.all("Namespace").patch(
        &stage.name,
        STRATEGIC,
        &json!({ "metadata": { "labels": labels } }),
    )?;
    let pod = stage.pod("exec sleep 3600")?;
    let confined = json!({ "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } } });
    let usual = merged(pod["spec"]["containers"][0].clone(), confined);
    let spec = json!({
        "os": { "name": "linux" },
        "restartPolicy": "OnFailure",
        "securityContext": { "runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": { "type": "RuntimeDefault" } },
        "containers": containers(sizes).map(|container| merged(usual.clone(), container)).collect::<Value>(),
    });
    let pod = stage.start(POD, merged(pod, json!({ "spec": spec })))?;
    assert_eq!(pod["metadata"]["generation"], 1);
    has_sizes(stage, &pod, sizes)
}

fn has_sizes(stage: &Stage, pod: &Value, sizes: &[Size]) -> Result<()> {
    assert!(pod["spec"]["resources"].is_null(), "{pod}");
    assert_eq!(
        each(&pod["status"]["containerStatuses"]).count(),
        sizes.len()
    );
    for (index, size) in sizes.iter().enumerate() {
        let (name, resources) = (format!("c{index}"), size.resources());
        let (spec, status) = (
            &pod["spec"]["containers"][index],
            &pod["status"]["containerStatuses"][index],
        );
        assert_eq!(
            (&spec["resources"], &spec["resizePolicy"]),
            (&resources, &Value::Null)
        );
        let told =
            ["name", "resources", "allocatedResources", "restartCount"].map(|field| &status[field]);
        assert_eq!(
            told,
            [&json!(name), &resources, &resources["requests"], &json!(0)]
        );
        size.is_enforced(stage, &name)?;
    }
    Ok(())
}

/// Makes a change, and checks the first state in which the pod says that it is carried out.
fn resize(stage: &Stage, sizes: &[Size], change: impl FnOnce() -> Result<Value>) -> Result<()> {
    let mut watch = stage.all("Pod").watch("?")?;
    let generation = change()?["metadata"]["generation"].take();
    let pod = watch.until(|_, pod| {
        let is_busy = ["PodResizePending", "PodResizeInProgress"]
            .iter()
            .any(|name| condition(pod, name).is_some());
        pod["status"]["observedGeneration"] == generation && !is_busy && is_true(pod, "Ready")
    })?;
    has_sizes(stage, &pod, sizes)
}

/// The pod starts with the first sizes, and gets the others in turn.
fn is_patched(stage: &Stage, steps: &[&[Size]]) -> Result<()> {
    start(stage, steps[0])?;
    for sizes in &steps[1..] {
        let order: Value = containers(sizes)
            .map(|container| json!({ "name": container["name"] }))
            .collect();
        let spec = json!({ "$setElementOrder/containers": order, "containers": containers(sizes).collect::<Value>() });
        resize(stage, sizes, || {
            stage.all("Pod").patch(
                &format!("{POD}/resize"),
                STRATEGIC,
                &json!({ "spec": spec }),
            )
        })?;
    }
    Ok(())
}

fn is_replaced(stage: &Stage) -> Result<()> {
    let (pods, target, larger) = (stage.all("Pod"), format!("{POD}/resize"), at_least(25, 40));
    start(stage, &[at_least(20, 35)])?;
    let mut typed = pods.clone();
    typed.in_protobuf = true;
    resize(stage, &[larger], || {
        typed.update(&target, |pod| {
            pod["spec"]["containers"][0]["resources"] = larger.resources()
        })
    })?;
    assert_eq!(pods.get(POD)?["metadata"]["generation"], 2);
    eventually("the subresource is the pod", || {
        match (pods.get(POD)?, pods.get(&target)?) {
            (pod, resized) if pod == resized => Ok(()),
            (pod, resized) => Err(format!("{resized} is not {pod}").into()),
        }
    })
}
