//! The CPU manager's static policy, on a node that has one CPU to give away. Its own processes are
//! confined to one CPU.

use keelson_harness::{Network, Result, Scenario, Shape, catching, eventually};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::pods::{create, event, idle, phase, shell};
use super::{World, life_cycle};

pub const LONG: Scenario<World> = Scenario::apart("exclusive-cpus", || {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    on_one_cpu(|| life_cycle::up(&mut world))?;
    catching(|| story(&world)).map_err(|error| format!("{error}\n{}", world.report()).into())
});

/// Prints the CPUs of the container's first process, one after another.
const CPUS: &str = "for range in $(grep Cpus_allowed_list /proc/1/status | cut -f2 | tr , ' '); \
                    do seq ${range%-*} ${range#*-}; done | xargs | tr ' ' ,";

/// Runs a function whose processes inherit the affinity that `CPUAffinity=` would give them.
fn on_one_cpu(function: impl FnOnce() -> Result<()>) -> Result<()> {
    let (this_thread, mut one) = (Pid::from_raw(0), CpuSet::new());
    let all = sched_getaffinity(this_thread)?;
    one.set(
        (0..CpuSet::count())
            .find(|cpu| all.is_set(*cpu) == Ok(true))
            .ok_or("the thread has no CPU")?,
    )?;
    sched_setaffinity(this_thread, &one)?;
    let outcome = function();
    sched_setaffinity(this_thread, &all)?;
    outcome
}

fn story(world: &World) -> Result<()> {
    let kubectl = world.namespace("cpus")?;
    let start = |name: &str, limits| {
        let mut spec = idle(world)?;
        spec["containers"][0]["resources"] = json!({ "limits": limits });
        spec["containers"][0]["command"] =
            json!(["sh", "-c", format!("{CPUS} > /at-start; exec sleep 3600")]);
        create(&kubectl, name, spec)?;
        phase(&kubectl, name, "Running")?;
        eventually("the pod has noted its CPUs", || {
            shell(&kubectl, name, "grep . /at-start")
        })
    };
    let has = |name: &str, wanted: &str| {
        eventually(&format!("{name} has the CPUs {wanted}"), || {
            let cpus = shell(&kubectl, name, CPUS)?;
            if cpus == wanted {
                Ok(())
            } else {
                Err(cpus.into())
            }
        })
    };
    let configure = |flags| -> Result<()> {
        std::fs::write(
            world.cluster.configuration().join("config.yaml"),
            json!({ "nodeagent": flags }).to_string(),
        )?;
        let up = world.cluster.keelson("up", &[])?;
        assert!(up.succeeded(), "{up:?}");
        Ok(())
    };
    let all = start("early", json!({}))?;
    let (reserved, last) = all.rsplit_once(',').ok_or("this scenario needs two CPUs")?;
    assert_eq!(
        shell(&kubectl, "early", &CPUS.replace("/proc/1/", "/proc/self/"))?,
        all,
        "an exec session has all CPUs"
    );
    configure(
        json!({ "cpu-manager-policy": "static", "reserved-cpus": reserved, "swap-behavior": "LimitedSwap" }),
    )?;
    kubectl.run("wait --for=jsonpath={.status.allocatable.cpu}=1 nodes --all --timeout=120s")?;

    let whole = json!({ "cpu": "1", "memory": "64Mi" });
    assert_eq!(start("first", whole.clone())?, last);
    assert_eq!(shell(&kubectl, "early", CPUS)?, reserved);
    let quota = shell(
        &kubectl,
        "first",
        "cd /sys/fs/cgroup; cat cpu/cpu.cfs_quota_us 2>/dev/null || cat cpu.max",
    )?;
    assert!(quota == "-1" || quota.starts_with("max"), "{quota}");

    kill(
        Pid::from_raw(world.cluster.pid_of("nodeagent-node-1")?),
        Signal::SIGKILL,
    )?;
    assert_eq!(start("late", json!({}))?, reserved);
    for (amounts, reason, text) in [
        (json!({ "memory": "96Mi" }), "ResizeCompleted", "96Mi"),
        (json!({ "cpu": "500m" }), "ResizeInfeasible", "static"),
    ] {
        let container =
            json!({ "name": "main", "resources": { "requests": amounts, "limits": amounts } });
        kubectl.run(&format!(
            "patch pod first --subresource=resize --patch={}",
            json!({ "spec": { "containers": [container] } })
        ))?;
        event(&kubectl, "first", reason, text)?;
        has("first", last)?;
    }

    // The next pod is admitted at once, and gets the CPU when the first has stopped.
    kubectl.run("delete pod first --force --grace-period=0")?;
    assert_eq!(start("second", whole.clone())?, last);

    configure(json!({ "cpu-manager-policy": "none" }))?;
    has("second", last)?;
    kubectl.run("delete pod second")?;
    has("early", &all)?;
    assert_eq!(start("third", whole)?, all);
    Ok(())
}
