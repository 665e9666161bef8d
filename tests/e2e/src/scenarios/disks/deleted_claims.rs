//! The data of deleted claims comes back to its owner and to nobody else, and goes when it is
//! erased or its room is needed.

use keelson_harness::{Machine, Result, eventually};
use serde_json::json;

use super::super::operations::call;
use super::{Site, claim, create, in_pod, pod, prepare, start};

const SHOP: &str = "/api/v1/namespaces/shop";
const WITH_DATA: &str = "it gets its volume back, with the data";

pub fn come_back_with_their_data() -> Result<()> {
    let site = Site::new()?;
    let server = site.fleet.machine("server")?;
    start(&server, "up")?;
    let folder = server
        .cluster
        .root()
        .join("var/lib/keelson/nodes/node-1/agent/volumes")
        .display()
        .to_string();
    server.shell(&format!(
        "mkdir -p {folder}; mount -t tmpfs -o size=32m,mode=700 none {folder}"
    ))?;
    let older = a_namespace_gets_only_its_own(&server, &folder)?;

    prepare(&server)?;
    create(&server, "persistentvolumeclaims", &claim("db"))?;
    create(&server, "pods", &pod("db", &site.push("1")?, "node-1"))?;
    eventually("the pod writes", || {
        in_pod(&server, "db", "echo rows >/data/table")
    })?;
    let volume = bound(&server, "default")?;
    // A volume of an early release names neither a period nor an owner.
    server.kubectl(&format!(
        "annotate pv {volume} keelson.dev/keep-deleted- keelson.dev/owner-"
    ))?;
    server.kubectl(&format!(
        r"wait pv {volume} --for=jsonpath={{.metadata.annotations.keelson\.dev/keep-deleted}} --timeout=120s"
    ))?;
    server.kubectl("create rolebinding ann --clusterrole=admin --user=ann")?;
    server.kubectl("delete pod/db pvc/db")?;
    wait_for_phase(&server, &format!("pv/{volume}"), "Released")?;

    // The older of the two makes room enough.
    server.shell(&format!(
        "fallocate -l 20M {folder}/{older}/large; fallocate -l 11M {folder}/other"
    ))?;
    wait_until_erased(&server, &folder, &older)?;

    // A tenant may not read volumes.
    assert!(undelete(&server, "pvc/db --as=ann")?.contains(WITH_DATA));
    undelete(&server, "pod/db --as=ann")?;
    assert_eq!(
        eventually("the pod runs again", || in_pod(
            &server,
            "db",
            "cat /data/table || true"
        ))?,
        "rows"
    );

    server.kubectl("delete pod/db pvc/db")?;
    server.kubectl(&format!(
        "annotate --overwrite pv {volume} keelson.dev/keep-deleted=2s"
    ))?;
    wait_until_erased(&server, &folder, &volume)?;
    assert!(undelete(&server, "pvc/db --as=ann")?.contains("new, empty volume"));
    Ok(())
}

/// Returns a volume that is left Released.
fn a_namespace_gets_only_its_own(server: &Machine, folder: &str) -> Result<String> {
    let create_claim = |object| {
        call(
            server,
            "POST",
            &format!("{SHOP}/persistentvolumeclaims"),
            Some(object),
        )
    };
    let mut placed = claim("db");
    placed["metadata"]["annotations"] = json!({ "volume.kubernetes.io/selected-node": "node-1" });
    server.kubectl("create namespace shop")?;
    create_claim(placed.clone())?;
    let volume = bound(server, "shop")?;
    eventually("it has a directory", || {
        server.shell(&format!("echo orders >{folder}/{volume}/table"))
    })?;
    for _ in 0..2 {
        server.kubectl("delete namespace shop")?;
        for options in ["--dry-run", ""] {
            let said = undelete(server, &format!("namespace/shop {options}"))?;
            assert!(said.contains(WITH_DATA), "{said}");
        }
        assert_eq!(bound(server, "shop")?, volume);
    }
    assert_eq!(
        server
            .shell(&format!("cat {folder}/{volume}/table"))?
            .trim(),
        "orders"
    );

    // Another team gets the name, and asks for the volume as `undelete` would.
    server.kubectl("delete namespace shop")?;
    server.kubectl("create namespace shop")?;
    placed["metadata"]["annotations"]["keelson.dev/undeleted-from"] = volume.as_str().into();
    create_claim(placed)?;
    let theirs = bound(server, "shop")?;
    assert_ne!(theirs, volume);
    server.kubectl("delete namespace shop")?;
    server.kubectl(&format!("delete pv {theirs}"))?;
    wait_until_erased(server, folder, &theirs)?;
    wait_for_phase(server, &format!("pv/{volume}"), "Released").map(|()| volume)
}

/// Returns what the command prints, on one line.
fn undelete(server: &Machine, words: &str) -> Result<String> {
    let said = server.keelson("undelete", &Vec::from_iter(words.split_whitespace()))?;
    Ok(Vec::from_iter(said.split_whitespace()).join(" "))
}

fn wait_for_phase(server: &Machine, object: &str, phase: &str) -> Result<()> {
    server
        .kubectl(&format!(
            "wait {object} --for=jsonpath={{.status.phase}}={phase} --timeout=120s"
        ))
        .map(drop)
}

/// Returns the volume of the claim `db`.
fn bound(server: &Machine, namespace: &str) -> Result<String> {
    wait_for_phase(server, &format!("pvc/db --namespace={namespace}"), "Bound")?;
    server.kubectl(&format!(
        "get pvc/db --namespace={namespace} --output=jsonpath={{.spec.volumeName}}"
    ))
}

fn wait_until_erased(server: &Machine, folder: &str, volume: &str) -> Result<()> {
    server.kubectl(&format!("wait --for=delete pv/{volume} --timeout=120s"))?;
    server
        .shell(&format!("test ! -e {folder}/{volume}"))
        .map(drop)
}
