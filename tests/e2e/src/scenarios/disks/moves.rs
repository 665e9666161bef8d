//! A machine's data is copied to another disk, a disk of containerd's is mounted late, and
//! containerd's directory is deleted.

use keelson_harness::{Machine, Result, eventually};
use serde_json::json;

use super::{Site, claim, create, in_pod, pod, prepare, start, warnings};

pub fn copied_unmounted_and_deleted() -> Result<()> {
    let site = Site::new()?;
    let machine = site.fleet.machine("server")?;
    let root = machine.cluster.root().display().to_string();
    let shell = |line: &str| machine.shell(&format!("cd {root}; {line}"));
    start(&machine, "up")?;
    prepare(&machine)?;
    create(&machine, "persistentvolumeclaims", &claim("db"))?;
    let image = site.push("1")?;
    let mut db = pod("db", &image, "node-1");
    db["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!("part");
    create(&machine, "pods", &db)?;
    eventually("the pod writes", || {
        in_pod(&machine, "db", "echo rows >/data/table")
    })?;

    // The first pass goes through the pod's mounts, and meets files that change.
    let copy = "tar -C var/lib/keelson -c . 2>/dev/null | tar -C big -x";
    shell(&format!("mkdir big; {copy}"))?;
    machine.keelson("down", &["--grace-period=0"])?;
    assert_eq!(
        shell(&format!(
            "grep ' {root}/.*/keelson/' /proc/self/mounts || true"
        ))?,
        ""
    );
    shell(&format!(
        "{copy}; rm -r var/lib/keelson; ln -s {root}/big var/lib/keelson"
    ))?;

    let snapshotter = "big/nodes/node-1/containerd/io.containerd.snapshotter.v1.overlayfs";
    shell(&format!("mv {snapshotter} late; mkdir {snapshotter}"))?;
    std::thread::scope(|scope| {
        let up = scope.spawn(|| start(&machine, "up").map_err(|error| error.to_string()));
        let waits = eventually("the supervisor waits", || {
            shell("grep 'waits for the disk' var/log/keelson/supervisor.log")
        });
        let status = machine.keelson("status", &[]);
        shell(&format!("mount --bind late {snapshotter}"))?;
        waits?;
        assert!(status.is_err_and(|error| error.to_string().contains("waits for the disk")));
        Result::Ok(up.join().expect("`up` does not panic")?)
    })?;
    assert_eq!(
        eventually("the pod has its data", || in_pod(
            &machine,
            "db",
            "cat /data/table"
        ))?,
        "rows"
    );
    assert!(!was_reset(&machine)?);
    assert!(
        machine
            .keelson("down", &["--grace-period=0"])?
            .contains(snapshotter),
        "a disk stays, and is named"
    );
    shell(&format!(
        "umount {snapshotter}; rmdir {snapshotter}; mv late {snapshotter}"
    ))?;

    start(&machine, "up")?;
    eventually("the pod runs", || in_pod(&machine, "db", "true"))?;
    let content = "big/nodes/node-1/containerd/io.containerd.content.v1.content";
    shell(&format!("mv {content} blobs"))?;
    eventually("containerd can write blobs again", || {
        shell(&format!("test -d {content}/ingest"))
    })?;
    shell("mv big/nodes/node-1/containerd deleted; rm -r deleted")?;
    eventually("containerd is reset", || {
        if was_reset(&machine)? {
            Ok(())
        } else {
            Err("no such event".into())
        }
    })?;
    assert_eq!(
        eventually("the pod runs again", || in_pod(
            &machine,
            "db",
            "cat /data/table"
        ))?,
        "rows"
    );
    Ok(())
}

fn was_reset(machine: &Machine) -> Result<bool> {
    Ok(warnings(machine)?
        .iter()
        .any(|warning| warning.starts_with("ContainerRuntimeReset")))
}
