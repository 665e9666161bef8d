//! Hand-made `local` and hostPath volumes are backed up and restored, and a backup that lacks a
//! volume fails.

use keelson_harness::{Machine, Result, eventually, run};
use serde_json::{Value, json};

use super::{Safe, assert_says, pod_spec};
use crate::scenarios::machines::{create, load_image, on_machines, until};

/// The pod's volumes: a directory, a hostPath without an affinity, and the mount point of a disk.
const VOLUMES: [&str; 3] = ["plain", "host", "disk"];

pub fn are_copied_and_restored() -> Result<()> {
    on_machines(["alpha", "beta"], |_, [server, spare]| {
        let safe = Safe::new()?;
        let shell = |machine: &Machine, line: &str| machine.shell(&safe.expand(line));
        server.up()?;
        load_image(server)?;
        shell(
            server,
            "mkdir -p $SAFE/v/plain $SAFE/v/disk; mount -t tmpfs -o mode=751 none $SAFE/v/disk",
        )?;
        bind(server, "plain", local(&safe.expand("$SAFE/v/plain")))?;
        bind(
            server,
            "host",
            json!({ "hostPath": { "path": safe.expand("$SAFE/v/host") } }),
        )?;
        bind(server, "disk", local(&safe.expand("$SAFE/v/disk")))?;
        create(server, &database())?;
        in_pod(
            server,
            "default",
            "for v in plain host disk; do echo rows >/$v/rows; done",
        )?;
        uncopyable_volumes_fail_the_backup(&safe, server)?;
        assert_says(
            &safe.back_up(server, "all")?,
            &[
                "default/host on node-1",
                "with a pause",
                "no claim is bound to spare",
            ],
        );
        let states = server.keelson("backup", &[])?;
        for (claim, state) in [
            ("plain", "SameDisk"),
            ("host", "SameDisk"),
            ("disk", "Saved"),
        ] {
            assert!(
                states.lines().any(|line| line
                    .split_whitespace()
                    .take(2)
                    .eq([&format!("default/{claim}"), state])),
                "{states}"
            );
        }
        assert_eq!(shell(server, "ls -A $SAFE/v/plain")?, "count\nrows\n");
        assert!(!has_lineage_record(&safe.expand("$SAFE/v/plain"))?);

        safe.restore(server, "all", "--claim=default/plain --to=$SAFE/files")?;
        assert_eq!(shell(server, "cat $SAFE/files/volume/rows")?, "rows\n");
        safe.restore(server, "all", "--claim=default/host --as=old")?;
        let volume = server.kubectl("get pvc old --output=jsonpath={.spec.volumeName}")?;
        let path = server.kubectl(&format!(
            "get pv {volume} --output=jsonpath={{.spec.local.path}}"
        ))?;
        assert_eq!(server.shell(&format!("cat {path}/rows"))?, "rows\n");
        safe.restore(server, "all", "--namespace=default --as=copy")?;
        safe.keelson(server, "restore --start copy")?;
        in_pod(
            server,
            "copy",
            "for v in plain host disk; do grep -x rows /$v/rows; echo copy >/$v/rows; done",
        )?;
        assert_eq!(shell(server, "cat $SAFE/v/*/rows")?, "rows\n".repeat(3));
        server.kubectl("delete namespace copy --wait=false")?;

        // Only what is missing or empty is restored.
        server.kubectl("delete pod db")?;
        shell(
            server,
            "echo newer >$SAFE/v/host/rows; rm -r $SAFE/v/plain $SAFE/v/disk/*; chmod 700 $SAFE/v/disk",
        )?;
        assert_says(
            &safe.restore(server, "all", "--volumes")?,
            &["which stays as it is"],
        );
        let found = shell(
            server,
            "cd $SAFE/v; cat */rows; ls -A . disk; stat -c %a disk",
        )?;
        assert_eq!(
            found,
            "rows\nnewer\nrows\n.:\ndisk\nhost\nplain\n\ndisk:\nrows\n751\n"
        );
        copies_expire(&safe, server)?;

        // The pod is restored with the cluster, and must not begin with the empty directories.
        server.keelson("down", &["--grace-period=0"])?;
        shell(server, "rm -r $SAFE/v/host $SAFE/v/plain/* $SAFE/v/disk/*")?;
        safe.restore(server, "all", "--replace")?;
        assert_eq!(in_pod(server, "default", "cat /found")?, "rows\n".repeat(3));

        // On another node, the data gets provisioned directories.
        server.keelson("down", &["--grace-period=0"])?;
        shell(server, "rm -r $SAFE/v/host $SAFE/v/plain")?;
        safe.restore(spare, "all", "--node-name=spare")?;
        load_image(spare)?;
        assert_eq!(in_pod(spare, "default", "cat /found")?, "rows\n".repeat(3));
        Ok(())
    })
}

fn uncopyable_volumes_fail_the_backup(safe: &Safe, server: &Machine) -> Result<()> {
    server.shell(&safe.expand("mkdir -m 777 $SAFE/open; ln -s $SAFE/v/plain $SAFE/open/link"))?;
    let mut nowhere = local(&safe.expand("$SAFE/v/plain"));
    nowhere["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0]["values"] =
        json!(["gone"]);
    let uncopyable = [
        (
            "driver",
            json!({ "csi": { "driver": "example.com", "volumeHandle": "1" } }),
            "Keelson cannot copy volumes of the CSI",
        ),
        ("nowhere", nowhere, "its node is unknown"),
        ("missing", local(&safe.expand("$SAFE/missing")), "the path"),
        (
            "linked",
            local(&safe.expand("$SAFE/open/link")),
            "cannot use the path",
        ),
        (
            "around",
            local(&server.cluster.root().to_string_lossy()),
            "cannot use the path",
        ),
    ];
    for (name, source, _) in &uncopyable {
        bind(server, name, source.clone())?;
    }
    create(server, &volume("spare", local(&safe.expand("$SAFE/spare"))))?;
    let said = safe
        .back_up(server, "partial")
        .expect_err("the backup lacks volumes")
        .to_string();
    for (name, _, reason) in &uncopyable {
        assert_says(
            &said,
            &["it is partial", &format!("default/{name}: {reason}")],
        );
        server.kubectl(&format!("annotate pvc {name} keelson.dev/backup=false"))?;
    }
    // An agent of an earlier release lacks this annotation. The present one adds it again only when
    // it restarts.
    server.kubectl("annotate node node-1 keelson.dev/copies-paths-")?;
    let said = safe
        .back_up(server, "mixed")
        .expect_err("the node cannot copy paths")
        .to_string();
    assert_says(
        &said,
        &["default/plain: the node node-1 runs an earlier release"],
    );
    server
        .kubectl("annotate node node-1 keelson.dev/copies-paths=true --overwrite")
        .map(drop)
}

/// Later backups of the same directories have the same lineages, by which the earlier ones expire.
fn copies_expire(safe: &Safe, server: &Machine) -> Result<()> {
    let schedule =
        "backup $SAFE/scheduled --every=24h --keep=1 --volumes --passphrase-file=$SAFE/word";
    let count = || server.shell(&safe.expand("ls $SAFE/scheduled | grep -c '^keelson_.*backup$'"));
    for words in [schedule, "backup --now", "backup --now"] {
        safe.keelson(server, words)?;
    }
    assert_eq!(count()?, "1\n");
    // A new directory at the same path does not push the last copy of the earlier one out.
    server.shell(&safe.expand("cd $SAFE/v; cp -a plain new; rm -r plain; mv new plain"))?;
    safe.keelson(server, "backup --now")?;
    assert_eq!(count()?, "2\n");
    Ok(())
}

fn has_lineage_record(directory: &str) -> Result<bool> {
    let found = run("getfattr", &["--dump", "--match=keelson", directory], None)?;
    Ok(!found.stdout.is_empty())
}

fn local(path: &str) -> Value {
    let term = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["node-1"] }] });
    json!({ "local": { "path": path }, "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } })
}

fn volume(name: &str, mut spec: Value) -> Value {
    (spec["capacity"], spec["accessModes"]) =
        (json!({ "storage": "1Mi" }), json!(["ReadWriteOnce"]));
    spec["storageClassName"] = "manual".into();
    json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name }, "spec": spec })
}

/// Creates a volume and a claim of this name, and waits until they are bound.
fn bind(server: &Machine, name: &str, source: Value) -> Result<()> {
    create(server, &volume(name, source))?;
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } },
        "storageClassName": "manual", "volumeName": name });
    create(
        server,
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name }, "spec": spec }),
    )?;
    until(1, "Bound", || server.kubectl(&format!("get pvc {name}")))
}

/// The pod notes what it finds, writes to each volume at once as a database would, and goes on
/// writing to one.
fn database() -> Value {
    let mut spec = pod_spec(
        "cat /plain/rows /host/rows /disk/rows >/found; for v in plain host disk; do touch /$v/rows; done; \
         (while echo >>/plain/count; do usleep 5000; done &)",
    );
    spec["volumes"] = json!(
        VOLUMES.map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }))
    );
    spec["containers"][0]["volumeMounts"] =
        json!(VOLUMES.map(|name| json!({ "name": name, "mountPath": format!("/{name}") })));
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "db" }, "spec": spec })
}

fn in_pod(server: &Machine, namespace: &str, line: &str) -> Result<String> {
    let line = format!("test -s /found -o -s /plain/count; {line}");
    let words = [
        "exec",
        "db",
        "--namespace",
        namespace,
        "--",
        "sh",
        "-ec",
        &line,
    ];
    eventually("the pod runs", || {
        server.within(|| server.cluster.kubectl()?.run_words(&words))
    })
}
