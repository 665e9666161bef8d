//! Disks of the store's own and of a node's own: they fill up, and are emptied.

use keelson_harness::{Fleet, Result, eventually};
use serde_json::json;

use super::{IMAGE, MAPS, POD, call, load_image, path, start_pod};

pub fn full_and_free_again() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let disk = path(&machine, "var/lib/keelson/store");
    machine.shell(&format!(
        "mkdir -p {disk}; mount -t tmpfs -o size=1g none {disk}"
    ))?;
    machine.up()?;
    let write = || {
        call(
            &machine,
            "POST",
            MAPS,
            Some(json!({ "metadata": { "generateName": "note-" } })),
        )
    };
    let spare = write()?["metadata"]["name"].take();
    machine.kubectl("create namespace doomed")?;
    eventually("it has its account", || {
        machine.kubectl("get serviceaccount default --namespace=doomed")
    })?;
    machine.kubectl("create deployment web --namespace=doomed --image=offline:1")?;
    machine.shell(&format!("mount -o remount,size=64m {disk}"))?;
    eventually("writes are refused", || match write() {
        Err(error) if error.to_string().contains("space exceeded") => Ok(()),
        other => Err(format!("{other:?}").into()),
    })?;
    call(
        &machine,
        "DELETE",
        &format!("{MAPS}/{}", spare.as_str().unwrap_or_default()),
        None,
    )?;
    assert!(
        machine
            .keelson("why", &[])?
            .contains("the store is out of space")
    );
    super::assert_refused(machine.keelson("status", &[]), "the store is full");
    // The controllers that empty the namespace have to win their Lease first.
    for process in ["apiserver", "controllers"] {
        machine.keelson("restart", &[process])?;
    }
    machine.kubectl("delete namespace doomed --timeout=170s")?;
    machine.keelson("certs", &["revoke", "--user=ada", "--force"])?;
    assert!(write().is_err());
    machine.shell(&format!("mount -o remount,size=1g {disk}"))?;
    eventually("writes go on", write).map(drop)
}

pub fn emptied_by_a_purge() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let disks = [
        "etc/keelson",
        "var/lib/keelson",
        "var/lib/keelson/store",
        "var/log/keelson",
    ];
    let disks = disks.map(|below| path(&machine, below)).join(" ");
    machine.shell(&format!(
        "for disk in {disks}; do mkdir -p $disk; mount -t tmpfs -o size=1g none $disk; done"
    ))?;
    machine.up()?;
    machine.keelson("down", &["--purge", "--yes"])?;
    assert_eq!(
        machine.shell(&format!(
            "for disk in {disks}; do mountpoint -q $disk; find $disk ! -type d; done"
        ))?,
        ""
    );
    // And it comes up again, though nobody reads what it says.
    let ended = path(&machine, "ended");
    machine
        .shell(&format!(
            "({} && touch {ended}) | true; test -e {ended}",
            machine.starting("up")?
        ))
        .map(drop)
}

/// The machine's `/var` is a link, as on one whose data was moved to a larger disk.
pub fn volumes_outlive_a_purge() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let [link, larger, volume] = ["var", "larger", "volume"].map(|below| path(&machine, below));
    machine.shell(&format!(
        "mkdir {larger} {volume}; ln -s {larger} {link}; echo precious >{volume}/file"
    ))?;
    machine.up()?;
    let mounted = path(&machine, "var/lib/keelson/nodes/node-1/agent/mounted");
    machine.shell(&format!("mkdir {mounted}; mount --bind {volume} {mounted}"))?;
    let purged = machine.keelson("down", &["--purge", "--yes"]);
    assert_eq!(
        machine.shell(&format!("cat {volume}/file; find {larger} ! -type d"))?,
        "precious\n"
    );
    purged.map(drop)
}

pub fn out_of_space() -> Result<()> {
    the_greedy_pod_goes("ephemeral-storage", "dd if=/dev/zero of=big bs=1M count=48")
}

pub fn out_of_inodes() -> Result<()> {
    the_greedy_pod_goes("inodes", "seq 700 | xargs touch")
}

fn the_greedy_pod_goes(resource: &str, filling: &str) -> Result<()> {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let disk = path(&machine, "var/lib/keelson/nodes/node-1/agent");
    machine.shell(&format!(
        "mkdir -p {disk}; mount -t tmpfs -o size=64m,nr_inodes=1000 none {disk}"
    ))?;
    machine.shell(&machine.starting("up")?.replace(
        "nodefs.available<1Mi",
        "nodefs.available<50%,nodefs.inodesFree<50%",
    ))?;
    load_image(&machine)?;
    start_pod(&machine, "node-1")?;
    let container = json!({ "name": "main", "image": IMAGE, "command": ["sh", "-c", format!("touch /greed; cd /scratch; {filling}; sleep 1d")],
        "volumeMounts": [{ "name": "scratch", "mountPath": "/scratch" }] });
    let spec =
        json!({ "containers": [container], "volumes": [{ "name": "scratch", "emptyDir": {} }] });
    call(
        &machine,
        "POST",
        PODS,
        Some(json!({ "metadata": { "name": "greedy" }, "spec": spec })),
    )?;
    eventually("the pod is evicted, and its files are gone", || {
        let status = call(&machine, "GET", &format!("{PODS}/greedy"), None)?["status"].take();
        let is_told = status["message"]
            .to_string()
            .contains(&format!("low on resource: {resource}."));
        let left = machine.shell(&format!(
            "find {disk}/.. -name big -o -name 700 -o -name greed"
        ))?;
        if status["reason"] == "Evicted" && is_told && left.is_empty() {
            Ok(())
        } else {
            Err(format!("{status} {left}").into())
        }
    })?;
    eventually("the node takes no more pods", || {
        let taints =
            call(&machine, "GET", "/api/v1/nodes/node-1", None)?["spec"]["taints"].to_string();
        if taints.contains("disk-pressure") {
            Ok(())
        } else {
            Err(taints.into())
        }
    })?;
    let conditions =
        call(&machine, "GET", "/api/v1/nodes/node-1", None)?["status"]["conditions"].to_string();
    assert_eq!(
        conditions.contains("too few free inodes"),
        resource == "inodes",
        "{conditions}"
    );
    assert_eq!(
        call(&machine, "GET", POD, None)?["status"]["phase"],
        "Running"
    );
    Ok(())
}
