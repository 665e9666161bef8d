//! What a StorageClass and a claim may ask of any storage driver.

use keelson_harness::{FileSystem, Result, eventually};
use serde_json::json;

use super::super::super::operations::call;
use super::super::backups::assert_fails;
use super::super::{create, get, pod};
use super::Server;

pub fn are_obeyed() -> Result<()> {
    let server = Server::start(FileSystem::Xfs)?;
    let class = json!({ "metadata": { "name": "early" }, "provisioner": "keelson.dev/sized", "volumeBindingMode": "Immediate",
        "mountOptions": ["noexec", "discard"] });
    call(
        &server.machine,
        "POST",
        "/apis/storage.k8s.io/v1/storageclasses",
        Some(class),
    )?;
    server.claim(
        "first",
        "208Mi",
        json!({ "storageClassName": "early", "accessModes": ["ReadWriteOncePod"] }),
    )?;
    let volume = eventually("the claim is bound without a pod", || {
        Ok(
            get(&server.machine, "persistentvolumeclaims/first")?["spec"]["volumeName"]
                .as_str()
                .ok_or("it is not")?
                .to_owned(),
        )
    })?;
    server.wait_for_warning("no effect on this volume: discard")?;
    server.pod("first")?;
    server.run("first", "grep ' /data .*noexec' /proc/mounts")?;

    let mut second = pod("first", &server.image, "node-1");
    (second["metadata"]["name"], second["spec"]["nodeName"]) = ("second".into(), "node-1".into());
    create(&server.machine, "pods", &second)?;
    server.wait_for_warning("already in use by another pod")?;
    server.machine.kubectl("delete pod first")?;
    server.run("second", "true")?;

    let annotate = |annotation: &str| {
        server
            .machine
            .kubectl(&format!("annotate pv {volume} {annotation}"))
    };
    annotate("keelson.dev/operation=garbled")?;
    assert_fails(
        annotate(r#"keelson.dev/move={"id":"1","to":"b"}"#),
        "in an unknown state",
    );
    Ok(())
}
