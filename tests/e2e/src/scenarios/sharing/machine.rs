//! What the machine's other users and its terminal see of a cluster.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use keelson_harness::{Network, Result, Scenario, Shape, catching, eventually, program, run};
use serde_json::{Value, json};

use crate::scenarios::{World, life_cycle};

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::apart("a-new-cluster-is-private", new_cluster)];

fn new_cluster() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    let story = |world: &mut World| {
        life_cycle::up(world)?;
        cis_benchmark(world)?;
        files_are_private(world)
    };
    catching(|| story(&mut world)).map_err(|error| format!("{error}\n{}", world.report()).into())
}

/// The files below the cluster's directories that the user nobody can read, if it knows their
/// names.
fn readable(root: &Path) -> Result<Vec<String>> {
    const SCRIPT: &str = r#"find "$@" -type f -size +0 -print0 2>/dev/null |
        setpriv --reuid=65534 --regid=65534 --clear-groups xargs -0 sh -c 'for f; do [ ! -r "$f" ] || echo "$f"; done' sh"#;
    let mut words = vec!["-c".to_owned(), SCRIPT.to_owned(), "sh".to_owned()];
    words.extend(["etc", "var", "run"].map(|directory| root.join(directory).display().to_string()));
    let output = run("sh", &words, None)?;
    assert!(output.succeeded(), "{}", output.stderr);
    // The script that copies containers' output is the same on every machine.
    Ok(output
        .stdout
        .lines()
        .filter(|file| !file.contains("/runtime/bin/logger-"))
        .map(str::to_owned)
        .collect())
}

fn files_are_private(world: &World) -> Result<()> {
    let kubectl = world.namespace("private-files")?;
    kubectl.run("create secret generic word --from-literal=WORD=private-word")?;
    let container = json!({
        "name": "c",
        "image": world.image("busybox:1")?,
        "command": ["sh", "-c", "cat /word/WORD | tee /scratch/copy /tmp/copy; sleep 600"],
        "envFrom": [{ "secretRef": { "name": "word" } }],
        "volumeMounts": [{ "name": "word", "mountPath": "/word" }, { "name": "scratch", "mountPath": "/scratch" }],
    });
    let spec = json!({
        "terminationGracePeriodSeconds": 0,
        "securityContext": { "runAsUser": 1000 },
        "containers": [container],
        "volumes": [{ "name": "word", "secret": { "secretName": "word" } }, { "name": "scratch", "emptyDir": {} }],
    });
    let pod =
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "p" }, "spec": spec });
    kubectl.feed("create --filename=-", &pod.to_string())?;
    eventually("the pod reads its Secret", || {
        kubectl.run("exec p -- grep private-word /scratch/copy")
    })?;

    let root = world.cluster.root().to_owned();
    let open = |path: &Path| std::fs::set_permissions(path, Permissions::from_mode(0o755));
    open(&root)?;
    let snapshot = root.join("var/snapshot.db").display().to_string();
    world.cluster.keelson(
        "store",
        &["snapshot".to_owned(), "save".to_owned(), snapshot.clone()],
    )?;
    assert_eq!(readable(&root)?, [""; 0]);
    std::fs::remove_file(snapshot)?;

    // As an earlier release left them.
    for directory in [
        "var/lib/keelson/traces",
        "var/lib/keelson/nodes/node-1/containerd",
        "etc/keelson/cluster.json",
    ] {
        open(&root.join(directory))?;
    }
    assert!(readable(&root)?.len() > 2, "the walk finds what is open");
    world.cluster.keelson("up", &[])?;
    assert_eq!(readable(&root)?, [""; 0]);
    Ok(())
}

fn cis_benchmark(world: &World) -> Result<()> {
    let kubectl = world.namespace("benchmark")?;
    let root = world.cluster.root().display().to_string();
    let check = |format: &str| {
        run(
            program("keelson")?,
            &["check", "--root", &root, "--output", format],
            None,
        )
    };
    let report: Value = serde_json::from_str(&check("json")?.stdout)?;
    let controls = report["controls"]
        .as_array()
        .ok_or("a report has controls")?;
    assert_eq!(controls.len(), 131);
    let failed: Vec<_> = controls
        .iter()
        .filter(|control| control["status"] == "fail")
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
    assert!(check("text")?.succeeded());

    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "RoleBinding",
        "metadata": { "name": "x\u{1b}[2J\u{9b}\n9.9 PASS forged" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "Group", "name": "system:serviceaccounts" }],
    });
    kubectl.feed("create --filename=-", &binding.to_string())?;
    let (text, json) = (check("text")?, check("json")?);
    kubectl.run("delete rolebindings --all")?;

    for output in [&text, &json] {
        assert_eq!(output.code, 1, "{output:?}");
        assert!(
            !output
                .stdout
                .contains(|character: char| character.is_control() && character != '\n'),
            "{output:?}"
        );
    }
    let line = text
        .stdout
        .lines()
        .find(|line| line.starts_with("5.1.1 "))
        .unwrap_or_default();
    assert!(
        line.contains("FAIL") && line.contains(r"x\u{1b}[2J\u{9b}\n9.9 PASS forged"),
        "{line}"
    );
    serde_json::from_str::<Value>(&json.stdout)?;
    Ok(())
}
