//! Volumes of a CSI driver. The driver runs in pods; the scenario plays its attacher and its
//! resizer.

use keelson_harness::{Kubectl, Result, Scenario, csi_driver, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::{create, event, idle, phase, shell, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::alone("pods-csi-driver", story),
    Scenario::alone("pods-csi-attachment-limit", attachment_limit).slow(),
];

const DRIVER: &str = "disks.keelson.test";
const STORAGE: &str = "/apis/storage.k8s.io/v1";
const CLAIMS: &str = "/api/v1/namespaces/csi/persistentvolumeclaims";

fn story(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("csi")?;
    install(world, &kubectl)?;
    claim(&kubectl, "files", "files", "Filesystem")?;
    claim(&kubectl, "restored", "files", "Filesystem")?;
    claim(&kubectl, "raw", "raw", "Block")?;
    let mut spec = idle(world)?;
    spec["nodeName"] = "node-1".into();
    spec["securityContext"] = json!({ "runAsUser": 1000, "fsGroup": 2000 });
    spec["volumes"] = json!([
        { "name": "files", "persistentVolumeClaim": { "claimName": "files" } },
        { "name": "raw", "persistentVolumeClaim": { "claimName": "raw" } },
        { "name": "inline", "csi": { "driver": DRIVER, "volumeAttributes": { "colour": "green" } } },
    ]);
    spec["containers"][0]["volumeMounts"] = json!([{ "name": "files", "mountPath": "/files" }, { "name": "inline", "mountPath": "/inline" }]);
    spec["containers"][0]["volumeDevices"] = json!([{ "name": "raw", "devicePath": "/dev/raw" }]);
    create(&kubectl, "first", spec.clone())?;
    attach(&kubectl, "node-1", 2)?;
    phase(&kubectl, "first", "Running")?;
    let seen = shell(
        &kubectl,
        "first",
        "echo kept > /files/note; touch /inline/x; stat -c %g /files/note; head -c 3 /dev/raw | wc -c",
    )?;
    assert_eq!(seen, "2000\n3");
    // `down` unmounts the driver's volumes behind its back, as a reboot does.
    world
        .cluster
        .keelson("down", &["--grace-period=0".to_owned()])?;
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    assert!(
        !mounts.contains(&format!(
            " {}/var/lib/keelson/",
            world.cluster.root().display()
        )),
        "{mounts}"
    );
    // The inline volume comes back empty, and has to be given to the fsGroup again.
    let disks = world.cluster.root().join("disks");
    for inline in disks
        .read_dir()?
        .flatten()
        .filter(|disk| disk.file_name().to_string_lossy().starts_with("csi-"))
    {
        std::fs::remove_dir_all(inline.path())?;
    }
    world.cluster.up(world.shape, &world.flags())?;
    let again = || {
        shell(
            &kubectl,
            "first",
            "touch /inline/y; cat /files/note; head -c 3 /dev/raw | wc -c",
        )
    };
    assert_eq!(
        eventually("the pod has its volumes again", again)?,
        "kept\n3"
    );
    grow(&kubectl)?;

    // The disks are for one node at a time, also under another PersistentVolume's name, and an
    // agent that was killed still knows what to give back.
    spec["volumes"][0]["persistentVolumeClaim"]["claimName"] = "restored".into();
    spec["nodeName"] = "node-2".into();
    spec["restartPolicy"] = "Never".into();
    spec["containers"][0]["command"] = json!([
        "sh",
        "-ec",
        "until test -e /files/end; do sleep 0.1; done; grep kept /files/note"
    ]);
    create(&kubectl, "second", spec)?;
    event(
        &kubectl,
        "second",
        "FailedAttachVolume",
        r#""restored" Volume is already used by pod(s) first"#,
    )?;
    let agent = Pid::from_raw(world.cluster.pid_of("nodeagent-node-1")?);
    kill(agent, Signal::SIGSTOP)?;
    let deleted = kubectl.run("delete pod first --force --grace-period=0");
    kill(agent, Signal::SIGKILL)?;
    deleted?;
    attach(&kubectl, "node-2", 2)?;
    let calls = kubectl.run("logs node-1")?;
    for (method, text) in [
        ("NodeStageVolume", "sesame"),
        ("NodeStageVolume", "lun-7"),
        ("NodePublishVolume", "green"),
        ("NodePublishVolume", "csi.storage.k8s.io/pod.name"),
        ("NodePublishVolume", "expirationTimestamp"),
        ("NodeExpandVolume", "disk-files"),
        ("NodeUnstageVolume", "disk-files"),
        ("NodeUnstageVolume", "disk-raw"),
    ] {
        assert!(
            calls
                .lines()
                .any(|call| call.starts_with(method) && call.contains(text)),
            "{method} {text}:\n{calls}"
        );
    }
    assert!(!calls.contains("refused"), "{calls}");

    // Whatever the driver responds, a disk stays for as long as it is mounted.
    let lies = [("NodeUnpublishVolume", "5"), ("NodeUnstageVolume", "0")];
    lies.iter()
        .try_for_each(|(method, code)| std::fs::write(disks.join(method), code))?;
    std::fs::write(disks.join("disk-files/end"), "")?;
    for (method, _) in lies {
        event(
            &kubectl,
            "second",
            "FailedUnMount",
            &format!("is still mounted after {method}"),
        )?;
        assert!(
            kubectl.get("node node-2")?["status"]["volumesInUse"]
                .to_string()
                .contains("disk-files")
        );
        std::fs::remove_file(disks.join(method))?;
    }

    // A pod that has ended holds no disk.
    phase(&kubectl, "second", "Succeeded")?;
    attach(&kubectl, "node-2", 0)?;
    kubectl.run("delete pod second")?;
    assert!(
        disks.join("disk-files/note").exists(),
        "the data went with a pod"
    );
    kubectl.run("delete pods,persistentvolumeclaims --all")?;
    until(&kubectl, &format!("{STORAGE}/csinodes/node-1"), |node| {
        node["spec"]["drivers"][0].is_null()
    })?;
    kubectl
        .run(&format!(
            "delete persistentvolume/files persistentvolume/restored persistentvolume/raw csidriver/{DRIVER}"
        ))
        .map(drop)
}

fn attachment_limit(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("csi-limit")?;
    install(world, &kubectl)?;
    let limit = world.cluster.root().join("disks/limit");
    let count = |node: &Value| node["spec"]["drivers"][0]["allocatable"]["count"].clone();
    std::fs::write(&limit, "5")?;
    until(&kubectl, &format!("{STORAGE}/csinodes/node-1"), |node| {
        count(node) == 5
    })?;

    claim(&kubectl, "surplus", "surplus", "Filesystem")?;
    let mut spec = idle(world)?;
    spec["nodeName"] = "node-1".into();
    spec["volumes"] =
        json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "surplus" } }]);
    spec["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    create(&kubectl, "surplus", spec)?;
    let path = format!("{STORAGE}/volumeattachments");
    let asked = until(&kubectl, &path, |list| list["items"][0].is_object())?;
    let name = asked["items"][0]["metadata"]["name"]
        .as_str()
        .unwrap_or_default();
    std::fs::write(&limit, "4")?;
    let exhausted = json!({ "status": { "attached": false, "attachError": { "errorCode": 8 } } });
    kubectl
        .api
        .call("PATCH", &format!("{path}/{name}/status"), Some(&exhausted))?;
    shows(
        &kubectl,
        "surplus",
        "/status/reason",
        &json!("VolumeAttachmentLimitExceeded"),
    )?;
    assert_eq!(
        count(
            &kubectl
                .api
                .call("GET", &format!("{STORAGE}/csinodes/node-1"), None)?
        ),
        4
    );
    phase(&kubectl, "surplus", "Failed")?;
    attach(&kubectl, "node-1", 0)?;

    std::fs::remove_file(limit)?;
    kubectl.run("delete pods,persistentvolumeclaims --all")?;
    kubectl
        .run(&format!(
            "delete persistentvolume/surplus csidriver/{DRIVER}"
        ))
        .map(drop)
}

fn until(kubectl: &Kubectl, path: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    eventually(path, || {
        let object = kubectl.api.call("GET", path, None)?;
        if holds(&object) {
            Ok(object)
        } else {
            Err(object.to_string().into())
        }
    })
}

/// With the kubelet's directory, as published drivers name it.
fn install(world: &World, kubectl: &Kubectl) -> Result<()> {
    let image = world.registry()?.push(&csi_driver()?, "csi-driver", "1")?;
    let driver = json!({ "metadata": { "name": DRIVER }, "spec": {
        "podInfoOnMount": true, "fsGroupPolicy": "File", "volumeLifecycleModes": ["Persistent", "Ephemeral"],
        "nodeAllocatableUpdatePeriodSeconds": 10, "tokenRequests": [{ "audience": "disks" }] } });
    kubectl
        .api
        .call("POST", &format!("{STORAGE}/csidrivers"), Some(&driver))?;
    kubectl.run("create secret generic key --from-literal=word=sesame")?;
    for node in ["node-1", "node-2"] {
        let spec = json!({ "nodeName": node,
            "containers": [{ "name": "driver", "image": image, "securityContext": { "privileged": true },
                "env": [{ "name": "NODE", "value": node }],
                "volumeMounts": [
                    { "name": "kubelet", "mountPath": "/var/lib/kubelet", "mountPropagation": "Bidirectional" },
                    { "name": "disks", "mountPath": "/disks" }] }],
            "volumes": [
                { "name": "kubelet", "hostPath": { "path": "/var/lib/kubelet", "type": "Directory" } },
                { "name": "disks", "hostPath": { "path": world.cluster.root().join("disks") } }] });
        create(kubectl, node, spec)?;
    }
    until(kubectl, &format!("{STORAGE}/csinodes/node-1"), |node| {
        node["spec"]["drivers"][0]["nodeID"] == "id-of-node-1"
    })?;
    until(kubectl, "/api/v1/nodes/node-2", |node| {
        node["metadata"]["labels"]["disks.keelson.test/rack"] == "left"
    })
    .map(drop)
}

fn claim(kubectl: &Kubectl, name: &str, disk: &str, mode: &str) -> Result<()> {
    let volume = json!({ "metadata": { "name": name }, "spec": {
        "accessModes": ["ReadWriteOnce"], "volumeMode": mode, "capacity": { "storage": "1Gi" },
        "csi": { "driver": DRIVER, "volumeHandle": format!("disk-{disk}"),
            "nodeStageSecretRef": { "namespace": "csi", "name": "key" } } } });
    kubectl
        .api
        .call("POST", "/api/v1/persistentvolumes", Some(&volume))?;
    let claim = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name }, "spec": {
        "accessModes": ["ReadWriteOnce"], "volumeMode": mode, "storageClassName": "", "volumeName": name,
        "resources": { "requests": { "storage": "1Gi" } } } });
    kubectl
        .feed("create --filename=-", &claim.to_string())
        .map(drop)
}

/// Waits until so many attachments are asked for, all to this node, and says that they are made.
fn attach(kubectl: &Kubectl, node: &str, count: usize) -> Result<()> {
    let path = format!("{STORAGE}/volumeattachments");
    let are_asked = |all: &Vec<Value>| {
        all.len() == count && all.iter().all(|one| one["spec"]["nodeName"] == node)
    };
    let asked = until(kubectl, &path, |list| {
        list["items"].as_array().is_some_and(are_asked)
    })?;
    for name in asked["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|one| one["metadata"]["name"].as_str())
    {
        let made =
            json!({ "status": { "attached": true, "attachmentMetadata": { "device": "lun-7" } } });
        kubectl
            .api
            .call("PATCH", &format!("{path}/{name}/status"), Some(&made))?;
    }
    Ok(())
}

fn grow(kubectl: &Kubectl) -> Result<()> {
    let larger = json!({ "spec": { "capacity": { "storage": "2Gi" } } });
    kubectl
        .api
        .call("PATCH", "/api/v1/persistentvolumes/files", Some(&larger))?;
    let pending = json!({ "status": { "allocatedResourceStatuses": { "storage": "NodeResizePending" },
        "conditions": [{ "type": "FileSystemResizePending", "status": "True" }] } });
    kubectl
        .api
        .call("PATCH", &format!("{CLAIMS}/files/status"), Some(&pending))?;
    let grown = until(kubectl, &format!("{CLAIMS}/files"), |claim| {
        claim["status"]["capacity"]["storage"] == "2Gi"
    })?;
    assert!(!grown["status"].to_string().contains("Resize"), "{grown}");
    Ok(())
}
