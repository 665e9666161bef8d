//! A restore harms nothing on a small disk, and no lost or damaged image shows as usable.

use keelson_harness::{FileSystem, Result};
use serde_json::json;

use super::super::backups::{assert_fails, assert_says};
use super::super::start;
use super::{Server, home};

pub fn is_shown_and_restored() -> Result<()> {
    let server = Server::start(FileSystem::Ext4)?;
    let (machine, root) = (&server.machine, server.machine.cluster.root().display());
    let shell = |line: &str| machine.shell(&format!("cd {}; {line}", home(machine)));
    let until_ready = |value: bool| {
        machine.kubectl(&format!(
            "wait volumesnapshot/s --for=jsonpath={{.status.readyToUse}}={value} --timeout=120s"
        ))
    };
    server.claim("db", "250Mi", json!({}))?;
    server.claim("plain", "1Mi", json!({ "storageClassName": "standard" }))?;
    for name in ["db", "plain"] {
        server.pod(name)?;
        server.run(name, "yes rows | head -c 50000000 >/data/f")?;
    }
    server.keelson("volume snapshot db --name=s")?;
    server.keelson("backup $SAFE/one --volumes --max-pause=5m --unencrypted")?;

    // This leaves 20 MB above the node's reserve of 17 %.
    shell(&format!(
        "fallocate -l $(($(stat -fc '(%a - %b * 17 / 100) * %S' .) - 20000000)) {root}/filler"
    ))?;
    for part in [
        "--claim=default/plain --as=copy",
        "--namespace=default --as=copy",
        &format!("--claim=default/plain --to={root}/copy"),
    ] {
        assert_fails(
            server.keelson(&format!("restore $SAFE/one {part}")),
            "has room for",
        );
    }
    let objects = machine.kubectl("get pv,pvc,namespaces --output=name")?;
    assert!(
        !objects.contains("copy") && !objects.contains("restored"),
        "{objects}"
    );
    shell(&format!("rm {root}/filler"))?;

    shell("mv pool/.snapshots pool/.away")?;
    until_ready(false)?;
    shell("mv pool/.away pool/.snapshots")?;
    until_ready(true)?;

    let restart_after = |line: &str| {
        server
            .keelson("down")
            .and_then(|_| shell(line))
            .and_then(|_| start(machine, "up"))
    };
    restart_after(
        "mkdir m; mount -o loop,nouuid pool.xfs m; echo junk 1<>$(ls m/*/filesystem); umount m",
    )?;
    assert_fails(
        server.keelson("restore $SAFE/one --volumes"),
        "its image on node-1 is damaged",
    );
    assert_fails(server.keelson("doctor"), "filesystem is damaged");

    restart_after("mv pool.xfs pool.damaged")?;
    until_ready(false)?;
    assert_says(
        &server.keelson("restore $SAFE/one --volumes")?,
        "default/db: restored",
    );
    assert_eq!(server.run("db", "wc -c </data/f")?, "50000000");
    Ok(())
}
