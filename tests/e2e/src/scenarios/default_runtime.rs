//! A node whose default runtime becomes crun.

use keelson_harness::{Network, Result, Scenario, Shape, allow_crun, catching, eventually};
use nix::mount::{MsFlags, mount, umount};
use serde_json::json;

use super::pods::{create, event, idle, phase, shell};
use super::{World, life_cycle};

pub const SCENARIO: Scenario<World> = Scenario::apart("default-runtime", || {
    allow_crun()?;
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    life_cycle::up(&mut world)?;
    catching(|| story(&world)).map_err(|error| format!("{error}\n{}", world.report()))?;
    life_cycle::purge(&mut world)
})
.slow();

fn story(world: &World) -> Result<()> {
    let kubectl = world.namespace("runtimes")?;
    let configure = |name: &str| -> Result<()> {
        let config = json!({ "nodeagent": { "default-runtime": name } });
        std::fs::write(
            world.cluster.configuration().join("config.yaml"),
            config.to_string(),
        )?;
        let up = world.cluster.keelson("up", &[])?;
        if up.succeeded() {
            Ok(())
        } else {
            Err(up.stderr.into())
        }
    };
    let of_crun = || {
        let state = world
            .cluster
            .root()
            .join("run/keelson/node-1/runc-crun/k8s.io");
        std::fs::read_dir(state).map_or(0, |entries| {
            entries
                .flatten()
                .filter(|it| it.file_name().len() == 64)
                .count()
        })
    };
    create(&kubectl, "early", idle(world)?)?;
    phase(&kubectl, "early", "Running")?;

    // A pod never runs under another runtime than was asked for.
    configure("absent")?;
    let mut spec = idle(world)?;
    spec["containers"][0]["securityContext"] = json!({
        "runAsUser": 1000, "allowPrivilegeEscalation": false, "seccompProfile": { "type": "RuntimeDefault" },
    });
    let confined = "grep -q 'NoNewPrivs:.1' /proc/self/status && grep -q 'Seccomp:.2' /proc/self/status && [ $(id -u) = 1000 ]";
    let probe = |script: &str| json!({ "exec": { "command": ["sh", "-c", script] }, "periodSeconds": 1, "timeoutSeconds": 30 });
    spec["containers"][0]["readinessProbe"] = probe(confined);
    spec["containers"][0]["livenessProbe"] = probe("! mv /dev/shm/fail /dev/shm/failed");
    spec["containers"][0]["livenessProbe"]["failureThreshold"] = 1.into();
    let restricted = world.cluster.root().join("restricted");
    std::fs::create_dir(&restricted)?;
    mount(
        Some("none"),
        &restricted,
        Some("tmpfs"),
        MsFlags::MS_NOEXEC,
        None::<&str>,
    )?;
    spec["volumes"] = json!([{ "name": "host", "hostPath": { "path": restricted } }]);
    spec["containers"][0]["volumeMounts"] = json!([{ "name": "host", "mountPath": "/host-rw" }, { "name": "host", "mountPath": "/host-ro", "readOnly": true }]);
    create(&kubectl, "late", spec)?;
    event(
        &kubectl,
        "late",
        "FailedCreatePodSandBox",
        r#"no runtime for "absent""#,
    )?;

    configure("crun")?;
    kubectl.run("wait --for=condition=Ready pod/late --timeout=120s")?;
    assert_eq!(
        of_crun(),
        1,
        "the early pod stays with runc, and the late one has no pause container"
    );
    assert_eq!(shell(&kubectl, "early", "hostname")?, "early");
    let shared_memory = shell(&kubectl, "late", "grep /dev/shm /proc/mounts")?;
    assert!(
        shared_memory.contains("rw,nosuid,nodev,noexec"),
        "{shared_memory}"
    );
    let of_host = shell(&kubectl, "late", "grep /host-r /proc/mounts")?;
    assert_eq!(of_host.matches("noexec").count(), 2, "{of_host}");

    shell(&kubectl, "late", "touch /dev/shm/fail")?;
    event(&kubectl, "late", "Killing", "liveness")?;
    eventually("the container has restarted in its sandbox", || {
        let restarts =
            kubectl.get("pod late")?["status"]["containerStatuses"][0]["restartCount"].take();
        let seen = format!(
            "{restarts} {}",
            shell(&kubectl, "late", "echo $(hostname) $(ls /dev/shm)")?
        );
        if seen == "1 late failed" {
            Ok(())
        } else {
            Err(seen.into())
        }
    })?;
    kubectl.run("delete pod early late")?;
    umount(&restricted)?;
    eventually("crun has no container left", || {
        if of_crun() == 0 {
            Ok(())
        } else {
            Err("it has one".into())
        }
    })
}
