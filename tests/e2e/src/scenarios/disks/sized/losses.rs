//! A plan names all that a drain or a deletion would destroy, and a deleted namespace's snapshot
//! comes back.

use keelson_harness::{FileSystem, Result, eventually};
use keelson_volumes::retired::Kind;
use serde_json::json;

use super::super::super::operations::call;
use super::super::backups::{assert_fails, assert_says};
use super::super::{claim, get, pod, retired_copies};
use super::Server;

pub fn are_foreseen_and_undone() -> Result<()> {
    let server = Server::start(FileSystem::Ext4)?;
    let create = |resource: &str, object: &serde_json::Value| {
        let path = format!("/api/v1/namespaces/shop/{resource}");
        eventually("the object is created", || {
            call(&server.machine, "POST", &path, Some(object.clone()))
        })
    };
    let create_namespace = || -> Result<()> {
        server.machine.kubectl("create namespace shop")?;
        for (resource, name) in [("secrets", "pull"), ("configmaps", "settings")] {
            let mut needed = get(&server.machine, &format!("{resource}/{name}"))?;
            needed["metadata"] = json!({ "name": name });
            create(resource, &needed)?;
        }
        Ok(())
    };
    create_namespace()?;
    let (mut sized, mut writer) = (claim("db"), pod("db", &server.image, "node-1"));
    sized["spec"]["storageClassName"] = "sized".into();
    let template = json!({ "spec": claim("cache")["spec"] });
    let volumes = writer["spec"]["volumes"]
        .as_array_mut()
        .ok_or("the pod has volumes")?;
    volumes.push(json!({ "name": "scratch", "emptyDir": {} }));
    volumes.push(json!({ "name": "cache", "ephemeral": { "volumeClaimTemplate": template } }));
    create("persistentvolumeclaims", &sized)?;
    create("pods", &writer)?;
    eventually("the pod writes", || {
        server
            .machine
            .kubectl("exec db --namespace=shop -- touch /data/mark")
    })?;
    server.keelson("volume snapshot shop/db --name=before")?;

    for loss in [
        "data would be lost",
        "its emptyDir scratch",
        "a snapshot with the deletion policy Delete",
        "db-cache",
    ] {
        assert_fails(server.keelson("plan delete namespace/shop"), loss);
    }
    for loss in ["data would be lost", "db-cache"] {
        assert_fails(
            server.keelson("plan drain node-1 --force --delete-emptydir-data"),
            loss,
        );
    }

    server.machine.kubectl("delete namespace shop")?;
    let snapshot = eventually("the snapshot is retired", || {
        let all = retired_copies(&server.machine)?;
        all.iter()
            .find(|copy| copy.kind == Kind::Snapshot)
            .cloned()
            .ok_or_else(|| format!("{all:?}").into())
    })?;
    create_namespace()?;
    assert_says(
        &server.keelson(&format!("volume recover {} --as db", snapshot.id))?,
        "shop/db",
    );
    create("pods", &pod("db", &server.image, "node-1"))?;
    eventually("the data is back", || {
        server
            .machine
            .kubectl("exec db --namespace=shop -- ls /data/mark")
    })
    .map(drop)
}
