//! `keelson why` names the faults of a machine that no condition shows: those of its disk for
//! volumes, and its limit on threads.

use keelson_harness::{Disk, FileSystem, Network, Result, Shape, eventually, run as execute};
use serde_json::json;

use super::{World, items, life_cycle, report};

pub fn run() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    let volumes = world
        .cluster
        .root()
        .join("var/lib/keelson/nodes/node-1/agent/volumes");
    let disk = Disk::format(FileSystem::Ext4, 256 << 20, &volumes)?;
    disk.mount()?;
    life_cycle::up(&mut world)?;
    start_writer(&world)?;

    let cgroup = format!("keelson{}", world.cluster.slot()?);
    let shell = |script: &str| {
        let variables =
            format!("c=/sys/fs/cgroup/pids/{cgroup}; [ -d $c ] || c=/sys/fs/cgroup/{cgroup}");
        let script = format!(
            "{variables}; cd '{}'; mountpoint -q .; {script}",
            volumes.display()
        );
        let output = execute("sh", &["-ec", &script], None)?;
        Result::Ok(output.succeeded().then_some(()).ok_or(output.stderr)?)
    };
    for (fault, repair, object, words) in [
        (
            "! fallocate -l 1G other",
            "rm other",
            "pvc/data",
            "agent/volumes on node/node-1 is full",
        ),
        (
            "mount -o remount,ro .",
            "mount -o remount,rw .",
            "pod/writer",
            "on node/node-1 has turned read-only",
        ),
        (
            "fsfreeze --freeze .",
            "fsfreeze --unfreeze .",
            "pod/writer",
            "is blocked in the kernel of node/node-1",
        ),
        (
            "echo 9 >$c/pids.max",
            "echo max >$c/pids.max",
            "node/node-1",
            "can start no more processes",
        ),
    ] {
        until_causes(&world, object, &[])?;
        // A remount fails while the pod has its file open.
        eventually(fault, || shell(fault))?;
        let found = until_causes(&world, object, &[words]);
        shell(repair).and(found)?;
    }
    Ok(())
}

fn start_writer(world: &World) -> Result<()> {
    let claim = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } } });
    let container = json!({ "name": "c", "image": world.image("busybox:1")?,
        "command": ["sh", "-c", "while sleep 1; do touch /data/file 2>/dev/null; done"],
        "volumeMounts": [{ "name": "data", "mountPath": "/data" }] });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "writer" }, "spec": { "containers": [container],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }] } });
    let kubectl = world.namespace("strained")?;
    kubectl.feed("create --filename=-", &format!("{claim}{pod}"))?;
    kubectl
        .run("wait --for=condition=Ready pod/writer --timeout=120s")
        .map(drop)
}

fn until_causes(world: &World, object: &str, expected: &[&str]) -> Result<()> {
    eventually(&format!("the causes of {object} are {expected:?}"), || {
        let report = report(world, &format!("why -n strained {object}"), None)?;
        let causes = items(&report, "causes");
        let has_words = causes
            .iter()
            .zip(expected)
            .all(|(cause, words)| cause["message"].to_string().contains(words));
        if has_words && causes.len() == expected.len() {
            Ok(())
        } else {
            Err(report.to_string().into())
        }
    })
}
