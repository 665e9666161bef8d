//! PostgreSQL behind a web front, a page on each node's own network, and an intruder that a policy
//! may keep from the database.

use keelson_harness::{Image, Machine, Result, eventually, postgres, self_checking};
use serde_json::{Value, json};

use super::features::{Features, LEFT, NAMES, RIGHT};
use crate::scenarios::disks::Database;
use crate::scenarios::machines::create;
use crate::scenarios::sites::WORD;

pub const VIRTUAL_IP: &str = "198.18.0.240";
/// The row that the intruder writes if it gets through.
pub const INTRUSION: &str = "intrusion";
pub const STATED_LOSS_SECONDS: u64 = 60;
pub const PAGE_PORT: u16 = 8081;
const POSTGRES: &str = "postgres:15";
const PAGE: &str = "page:1";

pub fn deploy(server: &Machine, features: &Features) -> Result<()> {
    push(server, &postgres()?, POSTGRES)?;
    push_page(server, "0")?;
    if features.virtual_ips {
        server.kubectl(&format!(
            "-n kube-system create configmap load-balancer-pools --from-literal=wire={VIRTUAL_IP}"
        ))?;
    }
    let policy = features.policies.then(policy);
    for object in policy
        .into_iter()
        .chain(database(features))
        .chain(web(features))
    {
        create(server, &object)?;
    }
    server.kubectl("create ingress shop --rule=/cgi-bin*=front:8080 --rule=/*=page:8080")?;
    eventually("the table exists", || {
        sql(
            server,
            "create table if not exists rows (id text primary key)",
        )
    })?;
    if features.schedules {
        let directory = server
            .cluster
            .root()
            .join("scheduled")
            .display()
            .to_string();
        server.keelson(
            "backup",
            &[
                &directory,
                "--volumes",
                "--every=1m",
                "--keep=2",
                "--unencrypted",
            ],
        )?;
    }
    Ok(())
}

pub fn sql(server: &Machine, statement: &str) -> Result<String> {
    Database {
        server,
        pod: "db-0",
    }
    .sql(statement)
}

/// Pushes the page's image. Its pods serve the version from their next start.
pub fn push_page(server: &Machine, version: &str) -> Result<()> {
    push(server, &self_checking(&format!("{version} "))?, PAGE)
}

fn push(server: &Machine, image: &Image, name: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, image.as_docker_saves_it(name)?)?;
    server
        .keelson("images", &["push", &file.path().to_string_lossy()])
        .map(drop)
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec })
}

fn service(name: &str, kind: &str, [port, target]: [u16; 2]) -> Value {
    let ports = [json!({ "port": port, "targetPort": target })];
    object(
        "v1",
        "Service",
        name,
        json!({ "type": kind, "ipFamilyPolicy": "PreferDualStack", "selector": { "app": name }, "ports": ports }),
    )
}

fn workload(kind: &str, name: &str, mut pod: Value) -> Value {
    pod["containers"][0]["name"] = name.into();
    pod["containers"][0]["env"] = json!([{ "name": "PGPASSWORD", "value": "unused" }, { "name": "PGCONNECT_TIMEOUT", "value": "2" }]);
    let labels = json!({ "app": name });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod });
    object(
        "apps/v1",
        kind,
        name,
        json!({ "selector": { "matchLabels": labels }, "template": template }),
    )
}

/// Runs a script on each node.
fn daemons(name: &str, image: &str, script: &str) -> Value {
    let command = ["sh", "-c", &format!("trap exit TERM; ({script}) & wait")];
    workload(
        "DaemonSet",
        name,
        json!({ "containers": [{ "image": image, "command": command }] }),
    )
}

fn database(features: &Features) -> [Value; 3] {
    let mut annotations = json!({});
    for (is_on, key, value) in [
        (features.standby, "standby", "true".to_owned()),
        (
            features.fails_over(),
            "max-data-loss",
            format!("{STATED_LOSS_SECONDS}s"),
        ),
        (
            features.standby && features.schedules,
            "snapshot-every",
            "1m".to_owned(),
        ),
    ] {
        if is_on {
            annotations[format!("keelson.dev/{key}")] = value.into();
        }
    }
    let class = if features.standby {
        "sized"
    } else {
        "standard"
    };
    let spec = json!({ "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "300Mi" } } });
    let mut claim = object("v1", "PersistentVolumeClaim", "db", spec);
    claim["metadata"]["annotations"] = annotations;

    let nodes = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [NAMES[LEFT], NAMES[RIGHT]] });
    let pod = json!({
        "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [{ "matchExpressions": [nodes] }] } } },
        "containers": [{ "image": POSTGRES, "args": ["-cshared_buffers=4MB"], "volumeMounts": [{ "name": "data", "mountPath": "/var/lib/postgresql/data" }] }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "db" } }],
    });
    let mut set = workload("StatefulSet", "db", pod);
    set["spec"]["template"]["metadata"]["annotations"] =
        json!({ "keelson.dev/fast-failover": features.fails_over().to_string() });
    [claim, set, service("db", "ClusterIP", [5432, 5432])]
}

fn web(features: &Features) -> [Value; 5] {
    let insert = |id: &str| {
        format!(r#"psql -h db -qc "insert into rows values ('{id}') on conflict do nothing""#)
    };
    let write = format!(
        "#!/bin/sh\n{} && printf 'Content-Length: 6\\r\\n\\r\\nstored'",
        insert("$QUERY_STRING")
    );
    let front = format!(
        "mkdir -p /tmp/cgi-bin; cd /tmp; cat >cgi-bin/write <<'END'\n{write}\nEND\nchmod +x cgi-bin/write; httpd -f -p 8080"
    );
    let mut page = daemons(
        "page",
        PAGE,
        &format!("cd /tmp; echo {WORD} $(cut -d' ' -f1 /own) >index.html; httpd -f -p {PAGE_PORT}"),
    );
    page["spec"]["template"]["spec"]["hostNetwork"] = true.into();
    [
        daemons("front", POSTGRES, &front),
        service(
            "front",
            if features.virtual_ips {
                "LoadBalancer"
            } else {
                "ClusterIP"
            },
            [8080, 8080],
        ),
        page,
        service("page", "ClusterIP", [8080, PAGE_PORT]),
        daemons(
            "intruder",
            POSTGRES,
            &format!("while :; do {}; sleep 3; done", insert(INTRUSION)),
        ),
    ]
}

/// Returns a pod that looks a name up all the time.
pub fn lookups(name: &str) -> Value {
    let command = [
        "sh",
        "-c",
        &format!("while :; do busybox nslookup {name}; sleep 2; done"),
    ];
    object(
        "v1",
        "Pod",
        "lookup",
        json!({ "containers": [{ "name": "lookup", "image": PAGE, "command": command }] }),
    )
}

fn policy() -> Value {
    let selector = |app: &str| json!({ "podSelector": { "matchLabels": { "app": app } } });
    let mut spec = selector("db");
    spec["ingress"] = json!([{ "from": [selector("front")] }]);
    object("networking.k8s.io/v1", "NetworkPolicy", "db", spec)
}
