//! A node's room for sized volumes is not overbooked, and what happens when its disk fills up all
//! the same.

use keelson_harness::{FileSystem, Result, eventually};
use serde_json::json;

use super::super::get;
use super::{Server, home, request};

pub fn is_not_overbooked() -> Result<()> {
    let (server, names) = (Server::start(FileSystem::Ext4)?, ["a", "b", "c"]);
    server.machine.kubectl("cordon node-1")?;
    for name in names {
        server.claim(name, "1Gi", json!({}))?;
        server.pod(name)?;
    }
    server.machine.kubectl("uncordon node-1")?;
    server.wait_for_warning("did not have enough free storage")?;
    let (placed, waiting) = eventually("two pods are placed", || {
        let is_placed = |name: &&str| {
            get(&server.machine, &format!("pods/{name}"))
                .is_ok_and(|pod| pod["spec"]["nodeName"].is_string())
        };
        let (placed, waiting): (Vec<_>, Vec<_>) = names.into_iter().partition(is_placed);
        if placed.len() == 2 {
            Ok((placed, waiting[0]))
        } else {
            Err(format!("{placed:?}").into())
        }
    })?;
    placed
        .iter()
        .try_for_each(|name| server.run(name, "touch /data/file").map(drop))?;
    assert_eq!(
        server
            .machine
            .kubectl("get pv --output=name")?
            .lines()
            .count(),
        2
    );

    // The volume of a deleted claim is kept only until another needs its room.
    server
        .machine
        .kubectl(&format!("delete pod,pvc {}", placed[0]))?;
    server.run(waiting, "test ! -e /data/file")?;
    request(&server.machine, waiting, "9Gi")?;
    server.wait_for_warning("VolumeResizeFailed")
}

pub fn is_made_in_order() -> Result<()> {
    let server = Server::start(FileSystem::Xfs)?;
    let kubectl = |words: &str| server.machine.kubectl(words);
    for name in ["db", "deleted"] {
        server.claim(name, "1Mi", json!({}))?;
        server.pod(name)?;
        server.run(name, "echo synced >/data/file; sync /data/file")?;
    }
    kubectl("delete pod,pvc deleted")?;
    server.keelson("volume snapshot db --name=manual")?;
    kubectl("annotate pvc db keelson.dev/snapshot-every=8760h")?;
    let wait_for = |volumes: usize, snapshots: usize| {
        eventually(
            &format!("there are {volumes} volumes and {snapshots} snapshots"),
            || {
                let ready = kubectl("get volumesnapshots --output=jsonpath={..readyToUse}")?
                    .matches("true")
                    .count();
                let found = (kubectl("get pv --output=name")?.lines().count(), ready);
                if found == (volumes, snapshots) {
                    Ok(())
                } else {
                    Err(format!("{found:?}").into())
                }
            },
        )
    };
    wait_for(2, 2)?;

    // That is short, and yet no pod is evicted.
    let root = server.machine.cluster.root().display();
    let leave_13_percent = |file: &str| {
        server.machine.shell(&format!(
            "cd {root}; fallocate -l $(($(stat -f -c '(%a - %b * 13 / 100) * %S' .))) {file}"
        ))
    };
    leave_13_percent("first")?;
    server.wait_for_warning("ErasedForRoom")?;
    wait_for(1, 2)?;
    leave_13_percent("second")?;
    server.wait_for_warning("VolumeRoomShort")?;
    wait_for(1, 1)?;
    kubectl("get volumesnapshot manual")?;

    // XFS does this itself when a full disk refuses a write to its log.
    server.machine.shell(&format!(
        "xfs_io -x -c shutdown {}/mounts/*",
        home(&server.machine)
    ))?;
    assert_eq!(
        server.run("db", "touch /data/new; cat /data/file")?,
        "synced"
    );
    server.wait_for_warning("VolumeShutDown")
}
