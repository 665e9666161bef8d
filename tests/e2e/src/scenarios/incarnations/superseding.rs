//! A backup is tried out beside its cluster, and then takes that cluster's place from a machine
//! with another address.

use keelson_harness::{Fleet, Machine, Result, eventually, run};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::scenarios::machines::{IMAGE, create, get, load_image, on_machines, refused, until};
use crate::scenarios::operations::{MARKED, SECRETS, call, create_marked_secret};

const API: &str = "198.18.0.100";
const SUPERSEDED: &str = "this server is superseded";

pub fn by_a_restore() -> Result<()> {
    on_machines(
        ["alpha", "beta", "gamma", "delta", "epsilon"],
        |fleet, [first, second, third, worker, bare]| {
            std::fs::create_dir_all(first.cluster.configuration())?;
            std::fs::write(
                first.cluster.configuration().join("config.yaml"),
                format!("node-ip: {}\n", first.address),
            )?;
            first.start(&format!("up --virtual-ip={API}"))?;
            [&*second, third]
                .iter()
                .try_for_each(|server| server.join(first, "server").map(drop))?;
            load_image(first)?;
            let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
            create(
                first,
                &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" }, "spec": claim }),
            )?;
            create(first, &pod("database", "node-1", true))?;
            exec(first, "database", "touch /data/rows")?;
            create_marked_secret(first, "kept")?;
            until(3, " answers", || third.keelson("status", &[]))?;
            let backup = first
                .cluster
                .root()
                .join("all.backup")
                .display()
                .to_string();
            first.keelson("backup", &[&backup, "--no-volumes", "--unencrypted"])?;

            // The backup knows neither the worker nor its pod.
            worker.join(second, "worker")?;
            load_image(worker)?;
            let late = format!("late-{}", std::process::id());
            create(first, &pod(&late, "delta", false))?;
            exec(first, &late, "true")?;
            until(3, " answers", || worker.keelson("status", &[]))?;
            eventually("a server knows the worker", || {
                let knows = |server: &&Machine| {
                    server
                        .shell(&format!(
                            "grep -F {} {}/contacts.json",
                            worker.address,
                            server.cluster.configuration().display()
                        ))
                        .is_ok()
                };
                [&*first, second]
                    .iter()
                    .find(|server| knows(server))
                    .map(drop)
                    .ok_or_else(|| "not yet".into())
            })?;
            let signal = |signal| {
                [&*first, second, third]
                    .iter()
                    .try_for_each(|server| server.signal("apiserver", signal))
            };
            signal(Signal::SIGSTOP)?;
            let beside_hanging_servers = bare.keelson("restore", &[&backup]);
            signal(Signal::SIGCONT)?;
            refused(beside_hanging_servers, "the cluster still runs");
            refused(
                first.keelson("restore", &[&backup, "--replace", "--force"]),
                "a cluster still runs below",
            );
            trial(fleet, first, bare, &backup)?;

            let mut revision = write(first, "lost")?;
            third.power_cut()?;
            bare.keelson("restore", &[&backup, "--force", "--node-name=epsilon"])?;
            [&*first, second]
                .iter()
                .try_for_each(|server| is_stopped(server))?;
            until(0, &late, || Ok(run("pgrep", &["-af", &late], None)?.stdout))?;
            revision = rises(bare, revision, "first")?;
            create(bare, &pod(&late, "delta", false))?;
            exec(bare, &late, "true")?;

            // A server boots while the restored one is away, and again after all that know of the
            // restore are away too.
            bare.keelson("down", &["--grace-period=0"])?;
            for _ in 0..2 {
                fleet.boot(third)?;
                assert!(
                    third
                        .shell(&format!("{} 2>&1", command(third, "boot")?))?
                        .contains(SUPERSEDED)
                );
                is_stopped(third)?;
                assert!(
                    !third.cluster.root().join("run/keelson/gamma.sock").exists(),
                    "its store has not started"
                );
                third.power_cut()?;
                [&*first, second]
                    .iter()
                    .try_for_each(|server| server.keelson("down", &[]).map(drop))?;
            }

            bare.shell(&format!(
                "mv {0} {0}.old",
                bare.cluster.configuration().display()
            ))?;
            bare.keelson("restore", &[&backup])?;
            until(0, &late, || Ok(run("pgrep", &["-af", &late], None)?.stdout))?;
            rises(bare, revision, "second")?;
            bare.keelson("up", &[])?;

            assert!(first.join(bare, "server")?.contains("is set aside"));
            exec(bare, "database", "ls /data/rows")?;
            assert!(
                get(first, "configmap lost").is_err() && get(first, "configmap second").is_ok()
            );
            until(3, " Ready ", || {
                first.kubectl("get nodes node-1 delta epsilon")
            })
        },
    )
}

fn command(machine: &Machine, action: &str) -> Result<String> {
    Ok(format!(
        "'{}' {action} --root={}",
        keelson_harness::program("keelson")?.display(),
        machine.cluster.root().display()
    ))
}

/// Its processes have its name among their arguments.
fn pod(name: &str, node: &str, has_volume: bool) -> Value {
    let command = ["sh", "-c", "trap exit TERM; sleep 1d & wait", name];
    let mut spec = json!({ "nodeSelector": { "kubernetes.io/hostname": node }, "terminationGracePeriodSeconds": 1,
        "containers": [{ "name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": command }] });
    if has_volume {
        spec["volumes"] =
            json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }]);
        spec["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    }
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec })
}

fn exec(server: &Machine, pod: &str, words: &str) -> Result<String> {
    eventually("the pod is reached", || {
        server.kubectl(&format!("exec {pod} -- {words}"))
    })
}

/// Through the virtual IP. Returns the revision.
fn write(server: &Machine, name: &str) -> Result<u64> {
    let words = format!(
        "--server=https://{API}:6443 create configmap {name} --output=jsonpath={{.metadata.resourceVersion}}"
    );
    Ok(eventually("the virtual IP takes a write", || server.kubectl(&words))?.parse()?)
}

fn rises(server: &Machine, before: u64, name: &str) -> Result<u64> {
    let revision = write(server, name)?;
    assert!(
        before < revision && revision < 1 << 53,
        "{revision} after {before}"
    );
    get(server, &format!("configmap {name}")).map(|_| revision)
}

fn is_stopped(server: &Machine) -> Result<()> {
    until(1, SUPERSEDED, || {
        Ok(format!("{:?}", server.keelson("status", &[])))
    })?;
    eventually("only the supervisor runs", || {
        match server.cluster.processes()? {
            left if left == ["supervisor"] => Ok(()),
            left => Err(left.join(" ").into()),
        }
    })?;
    refused(server.keelson("why", &[]), SUPERSEDED);
    refused(server.up(), SUPERSEDED);
    Ok(())
}

fn trial(fleet: &Fleet, real: &Machine, machine: &Machine, backup: &str) -> Result<()> {
    machine.keelson("restore", &[backup, "--trial"])?;
    assert!(
        machine
            .keelson("status", &[])?
            .contains("This is a trial restore")
    );
    assert_eq!(
        machine.cluster.processes()?,
        ["apiserver", "raftstore-member-1", "supervisor"]
    );
    assert_eq!(
        call(machine, "GET", &format!("{SECRETS}/kept"), None)?["data"]["password"],
        MARKED
    );
    refused(machine.keelson("token", &["create"]), "is a trial");
    refused(
        machine.keelson("backup", &[&format!("{backup}.2"), "--unencrypted"]),
        "is a trial",
    );

    // Nothing gets out, and only this machine gets in, with the trial's own credentials.
    let listener =
        fleet.on_the_wire(|| Ok(std::net::TcpListener::bind((keelson_harness::WIRE, 0))?))?;
    let rules = json!([{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"] }]);
    let webhook = json!({ "name": "a.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": rules,
        "clientConfig": { "url": format!("https://{}/", listener.local_addr()?) } });
    let configuration = json!({ "metadata": { "name": "real" }, "webhooks": [webhook] });
    call(
        machine,
        "POST",
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        Some(configuration),
    )?;
    until(1, "unreachable", || {
        Ok(format!(
            "{:?}",
            machine.kubectl("create configmap tried --dry-run=server")
        ))
    })?;
    listener.set_nonblocking(true)?;
    assert!(listener.accept().is_err());
    let listening = machine.shell("ss -Hltn")?;
    assert!(
        listening.lines().all(|line| line.contains(" 127.0.0.1:")),
        "{listening}"
    );
    let address = machine.cluster.kubectl()?.api.address;
    assert!(
        machine
            .within(|| real.cluster.kubectl()?.run(&format!(
                "--server=https://{address} --insecure-skip-tls-verify get nodes"
            )))
            .is_err()
    );
    let token = machine.kubectl("create token default")?;
    let review = call(
        real,
        "POST",
        "/apis/authentication.k8s.io/v1/tokenreviews",
        Some(json!({ "spec": { "token": token.trim() } })),
    )?;
    assert_ne!(review["status"]["authenticated"], true);
    machine.keelson("down", &["--purge", "--yes"]).map(drop)
}
