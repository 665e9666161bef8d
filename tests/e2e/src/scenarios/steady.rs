//! Panics and stalls end no process, and what a small idle cluster costs.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_harness::{
    Attempt, Background, Kubectl, Load, MemoryCap, Network, Result, Scenario, Shape, catching,
    eventually, eventually_within, on_a_machine_of_its_own, program, run,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::machines::until;
use super::{World, machines, names};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart("panics-and-stalls", || {
    on_one_node(1, panics_and_stalls)
})];

pub const LONG: [Scenario<World>; 4] = [
    Scenario::apart("slow-disk", || {
        [1, 3]
            .into_iter()
            .try_for_each(|members| on_one_node(members, slow_disk))
    }),
    Scenario::apart("starved-cpu", || {
        [1, 3]
            .into_iter()
            .try_for_each(|members| on_one_node(members, starved_cpu))
    }),
    Scenario::apart("at-rest", || on_one_node(1, at_rest)),
    Scenario::apart("small-node", || on_one_node(1, small_node)),
];

const CONTROL_PLANE: [&str; 4] = [
    "raftstore-member-1",
    "apiserver",
    "controllers",
    "scheduler",
];
const NODE: [&str; 4] = [
    "nodeagent-node-1",
    "nodeproxy-node-1",
    GATEWAY,
    "supervisor",
];
const GATEWAY: &str = "gateway-node-1";

pub fn on_one_node(members: u8, story: fn(&mut World) -> Result<()>) -> Result<()> {
    on_a_machine_of_its_own(|| {
        let mut world = World::of(Shape {
            nodes: 1,
            members,
            network: Network::Host,
        })?;
        let whole = |world: &mut World| {
            world.cluster.up(world.shape, &world.flags())?;
            world.start_servers()?;
            story(world)
        };
        catching(|| whole(&mut world))
            .map_err(|error| format!("{error}\n{}", world.report()).into())
    })
}

fn signal(world: &World, process: &str, signal: Signal) -> Result<()> {
    Ok(kill(Pid::from_raw(world.cluster.pid_of(process)?), signal)?)
}

/// Takes every process of the cluster.
fn deploy(world: &World, kubectl: &Kubectl, name: &str, replicas: u32) -> Result<()> {
    let create = format!(
        "create deployment {name} --image={} --replicas={replicas}",
        world.image("nginx:1")?
    );
    eventually("a Deployment is created", || {
        kubectl
            .run(&create)
            .or_else(|_| kubectl.run(&format!("get deployment {name}")))
    })?;
    eventually("it is rolled out", || {
        kubectl.run(&format!("rollout status deployment/{name} --timeout=170s"))
    })
    .map(drop)
}

fn assert_undisturbed(
    world: &World,
    kubectl: &Kubectl,
    before: &BTreeMap<String, i32>,
    pods: usize,
) -> Result<()> {
    assert_eq!(world.cluster.pids()?, *before, "no process was restarted");
    let events = kubectl.run("get events --all-namespaces")?;
    for reason in ["NodeNotReady", "TaintManagerEviction"] {
        assert!(!events.contains(reason), "{events}");
    }
    let created = kubectl.run("get pods --no-headers")?;
    assert_eq!(
        created.lines().count(),
        pods,
        "no pod was created twice:\n{created}"
    );
    assert!(!kubectl.run("get events")?.contains("Killing"), "{events}");
    Ok(())
}

fn panics_and_stalls(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("steady")?;
    deploy_probed(world, &kubectl)?;
    // These give work to the loops that an idle cluster does not have. nginx keeps the gateway's
    // connections open.
    deploy(world, &kubectl, "backend", 1)?;
    kubectl.run("expose deployment backend --port=80")?;
    world.cluster.keelson("token", &["create".to_owned()])?;
    hold_up_a_crd_deletion(&kubectl)?;
    kubectl.run("create ingress before --rule=/*=backend:80")?;
    let port_80 = [SocketAddr::from(([127, 0, 0, 1], 80))];
    let load = Load::start(&port_80, Attempt::Request)?;
    let before = world.cluster.pids()?;

    for process in CONTROL_PLANE.into_iter().chain(NODE) {
        world.cluster.panic_every_actor(process)?;
    }
    assert_eq!(load.finish()?.failures, Vec::<String>::new());
    deploy(world, &kubectl, "after-panics", 1)?;
    kubectl.run(r#"patch gadget held --type=merge --patch={"metadata":{"finalizers":null}}"#)?;
    eventually("the CRD is deleted", || {
        kubectl.refused("get crd gadgets.keelson.test", None)
    })?;
    for (command, replicas) in [("rm", "0/1"), ("touch", "1/1")] {
        kubectl.run(&format!("exec deployment/before -- {command} /tmp/ready"))?;
        until(1, replicas, || kubectl.run("get deployment before"))?;
    }
    let status = eventually("the cluster is healthy", || {
        world.cluster.keelson("status", &[])
    })?
    .stdout;
    for actor in [
        "raftstore-member-1/proposer",
        "apiserver/watch-cache",
        "apiserver/audit-log",
        "apiserver/history-writer",
        "apiserver/rest-listener",
        "apiserver/grpc-listener",
        "apiserver/custom-resource-cleanup",
        "controllers/deployment-controller",
        "controllers/routing-changes",
        "scheduler/scheduler",
        "nodeagent-node-1/pod-dispatcher",
        "nodeagent-node-1/probe",
        "nodeagent-node-1/pod-references",
        "nodeagent-node-1/inotify",
        "nodeproxy-node-1/dns-udp",
        "gateway-node-1/listener",
        "gateway-node-1/endpoint-acknowledgements",
        "gateway-node-1/idle-connections",
        "supervisor/backups",
        "supervisor/join-listener",
        "supervisor/gateway-node-1",
    ] {
        assert!(status.contains(actor), "status shows {actor}:\n{status}");
    }

    // On a busy machine the stall may last until the supervisor would replace the member.
    let stalled = ["supervisor", "raftstore-member-1"];
    stalled
        .iter()
        .try_for_each(|process| signal(world, process, Signal::SIGSTOP))?;
    let have_stopped = eventually("both leaders have stopped acting", || {
        ["controllers", "scheduler"]
            .into_iter()
            .try_for_each(|process| {
                let log = std::fs::read_to_string(
                    world
                        .cluster
                        .root()
                        .join(format!("var/log/keelson/{process}.log")),
                )?;
                if log.contains("standing for election again") {
                    Ok(())
                } else {
                    Err(format!("{process} leads").into())
                }
            })
    });
    stalled
        .iter()
        .try_for_each(|process| signal(world, process, Signal::SIGCONT))?;
    have_stopped?;
    deploy(world, &kubectl, "after-the-stall", 1)?;
    assert_undisturbed(world, &kubectl, &before, 4)?;
    let audited = world.cluster.root().join("var/log/keelson/audit.log");
    eventually("the audit log goes on", || {
        match std::fs::read_to_string(&audited)?.contains("after-the-stall") {
            true => Ok(()),
            false => Err("it lacks the last Deployment".into()),
        }
    })?;
    ports_stay_open(world, &kubectl, port_80[0])?;
    // Services and their names, through the proxy whose actors were restarted.
    names::services(world)
}

/// The deletion of the CRD `gadgets.keelson.test` waits for the finalizer of the gadget `held`.
fn hold_up_a_crd_deletion(kubectl: &Kubectl) -> Result<()> {
    let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": { "type": "object" } } });
    let definition = json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "gadgets.keelson.test" },
        "spec": { "group": "keelson.test", "scope": "Namespaced", "names": { "kind": "Gadget", "plural": "gadgets" }, "versions": [version] } });
    kubectl.feed("apply --filename=-", &definition.to_string())?;
    let gadget = json!({ "apiVersion": "keelson.test/v1", "kind": "Gadget",
        "metadata": { "name": "held", "finalizers": ["keelson.test/hold"] } });
    eventually("gadgets are served", || {
        kubectl.feed("apply --filename=-", &gadget.to_string())
    })?;
    kubectl
        .run("delete crd gadgets.keelson.test --wait=false")
        .map(drop)
}

/// The Deployment `before`, whose pod is ready while it has the file /tmp/ready.
fn deploy_probed(world: &World, kubectl: &Kubectl) -> Result<()> {
    let mut before = machines::deployment(1);
    before["metadata"]["name"] = "before".into();
    let container = &mut before["spec"]["template"]["spec"]["containers"][0];
    (container["image"], container["imagePullPolicy"]) =
        (world.image("busybox:1")?.into(), "IfNotPresent".into());
    container["command"][2] = "touch /tmp/ready /tmp/index.html; exec httpd -f -h /tmp".into();
    container["readinessProbe"] = json!({ "exec": { "command": ["test", "-e", "/tmp/ready"] },
        "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1 });
    kubectl.feed("apply --filename=-", &before.to_string())?;
    kubectl
        .run("rollout status deployment/before --timeout=170s")
        .map(drop)
}

/// The supervisor's actor has taken the gateway over after its panic, as a new supervisor does in
/// an upgrade.
fn ports_stay_open(world: &World, kubectl: &Kubectl, port: SocketAddr) -> Result<()> {
    let load = Load::start(&[port], Attempt::Request)?;
    world.cluster.keelson("restart", &["gateway".to_owned()])?;
    let counts = load.finish()?;
    println!(
        "a restart of the gateway held requests up for {} ms",
        counts.longest_gap.as_millis()
    );
    assert_eq!(counts.failures, Vec::<String>::new());

    // A crash loses the requests in flight, but refuses no connection.
    let (load, killed) = (
        Load::start(&[port], Attempt::Connect(Duration::from_secs(10)))?,
        world.cluster.pid_of(GATEWAY)?,
    );
    signal(world, GATEWAY, Signal::SIGKILL)?;
    eventually("a new gateway serves", || {
        match world.cluster.pid_of(GATEWAY)? == killed {
            true => Err("there is none".into()),
            false => Attempt::Request.make(port),
        }
    })?;
    assert_eq!(load.finish()?.failures, Vec::<String>::new());

    kubectl.run("delete ingress before")?;
    eventually("the port is given back", || {
        TcpStream::connect(port).map_or(Ok(()), |_| Err("it is open".into()))
    })
}

/// A cgroup with a quota of CPU time, which busy loops share with the processes that are put into
/// it.
struct Starvation {
    group: PathBuf,
    busy: Vec<Background>,
}

impl Starvation {
    fn begin(world: &World, percent: u64) -> Result<Starvation> {
        let (hierarchy, file, quota) = match Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
        {
            true => (
                "/sys/fs/cgroup",
                "cpu.max",
                format!("{} 100000", percent * 1000),
            ),
            false => (
                "/sys/fs/cgroup/cpu",
                "cpu.cfs_quota_us",
                (percent * 1000).to_string(),
            ),
        };
        let group = Path::new(hierarchy).join(format!("starved-{}", std::process::id()));
        std::fs::create_dir(&group)?;
        let mut starvation = Starvation {
            group,
            busy: Vec::new(),
        };
        std::fs::write(starvation.group.join(file), quota)?;
        for _ in 0..2 {
            starvation
                .busy
                .push(Background::start("sh", &["-c", "while :; do :; done"])?);
        }
        let busy = starvation.busy.iter().map(|busy| busy.pid().to_string());
        for pid in world
            .cluster
            .pids()?
            .values()
            .map(i32::to_string)
            .chain(busy)
        {
            std::fs::write(starvation.group.join("cgroup.procs"), pid)?;
        }
        Ok(starvation)
    }
}

impl Drop for Starvation {
    fn drop(&mut self) {
        self.busy.clear();
        // Processes may fork while they are moved out.
        let _ = eventually("the cgroup is removed", || {
            for pid in std::fs::read_to_string(self.group.join("cgroup.procs"))?.lines() {
                std::fs::write(self.group.with_file_name("cgroup.procs"), pid)?;
            }
            Ok(std::fs::remove_dir(&self.group)?)
        });
    }
}

/// All processes and two busy loops share a tenth of a CPU, or `STARVED_PERCENT`, for twice a
/// node's grace period.
fn starved_cpu(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("starved")?;
    deploy(world, &kubectl, "before", 1)?;
    let before = world.cluster.pids()?;
    let starvation = Starvation::begin(world, number_from("STARVED_PERCENT", 10)?)?;
    // With too little CPU the store has no leader, and nothing is rolled out. Nothing may be
    // disturbed then either.
    let (begun, lasting) = (std::time::Instant::now(), Duration::from_secs(100));
    let create = format!(
        "create deployment meanwhile --image={}",
        world.image("nginx:1")?
    );
    let rolled_out = eventually_within(lasting, "a rollout", || {
        kubectl.attempt(&create, None)?;
        kubectl.run("rollout status deployment/meanwhile --timeout=20s")
    });
    let took = rolled_out.map_or("longer".to_owned(), |_| {
        format!("{} s", begun.elapsed().as_secs())
    });
    println!(
        "{} member(s): a Deployment took {took}",
        world.shape.members
    );
    std::thread::sleep(lasting.saturating_sub(begun.elapsed()));
    let throttling = std::fs::read_to_string(starvation.group.join("cpu.stat"))?;
    assert!(
        !throttling.lines().any(|line| line == "nr_throttled 0"),
        "{throttling}"
    );
    drop(starvation);
    deploy(world, &kubectl, "meanwhile", 1)?;
    deploy(world, &kubectl, "after", 1)?;
    assert_undisturbed(world, &kubectl, &before, 3)
}

/// Each sync of each member takes two seconds, for longer than a node's grace period.
fn slow_disk(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("slow")?;
    deploy(world, &kubectl, "before", 1)?;
    let before = world.cluster.pids()?;
    let mut delays = Vec::new();
    for (_, pid) in before
        .iter()
        .filter(|(name, _)| name.starts_with("raftstore"))
    {
        let (pid, inject) = (pid.to_string(), "--inject=fsync,fdatasync:delay_exit=2s");
        let arguments = [
            "-f",
            "-qq",
            "--output=/dev/null",
            "--trace=fsync,fdatasync",
            inject,
            "-p",
            &pid,
        ];
        delays.push(Background::start("strace", &arguments)?);
    }
    let begun = std::time::Instant::now();
    deploy(world, &kubectl, "meanwhile", 1)?;
    println!(
        "{} member(s): a Deployment took {} s",
        world.shape.members,
        begun.elapsed().as_secs()
    );
    std::thread::sleep(Duration::from_secs(70).saturating_sub(begun.elapsed()));
    drop(delays);
    deploy(world, &kubectl, "after", 1)?;
    assert_undisturbed(world, &kubectl, &before, 3)
}

fn number_from(variable: &str, default: u64) -> Result<u64> {
    std::env::var(variable).map_or(Ok(default), |text| Ok(text.parse()?))
}

/// Bytes written, and nanoseconds of CPU time.
fn usage(pid: i32) -> Result<(u64, u64)> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let written = io
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes: "))
        .ok_or("no write_bytes")?
        .parse()?;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(") ").ok_or("no stat")?.1.split(' ');
    let ticks: u64 = fields
        .skip(11)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum();
    Ok((written, ticks * 10_000_000))
}

/// Prints what the control plane of an empty cluster writes and computes.
fn at_rest(world: &mut World) -> Result<()> {
    let seconds = number_from("AT_REST_SECONDS", 600)?;
    let sample = || {
        CONTROL_PLANE
            .map(|process| usage(world.cluster.pid_of(process)?))
            .into_iter()
            .collect::<Result<Vec<_>>>()
    };
    std::thread::sleep(Duration::from_secs(20));
    let first = sample()?;
    std::thread::sleep(Duration::from_secs(seconds));
    let (mut all_bytes, mut all_cpu) = (0.0, 0.0);
    for ((process, before), after) in CONTROL_PLANE.into_iter().zip(first).zip(sample()?) {
        let megabytes = (after.0 - before.0) as f64 / 1e6 * 86_400.0 / seconds as f64;
        let percent = (after.1 - before.1) as f64 / 1e7 / seconds as f64;
        println!("{process:<20} {megabytes:>7.1} MB a day {percent:>6.2} % of a core");
        (all_bytes, all_cpu) = (all_bytes + megabytes, all_cpu + percent);
    }
    println!(
        "{:<20} {all_bytes:>7.1} MB a day {all_cpu:>6.2} % of a core",
        "total"
    );
    assert!(
        all_bytes < 50.0,
        "an idle cluster writes {all_bytes:.0} MB a day"
    );
    Ok(())
}

/// Starts the cluster again, with all its processes and pods in one cgroup of `limit` bytes.
pub fn restart_under_cap(world: &World, limit: u64) -> Result<MemoryCap> {
    let slot = world.cluster.slot()?;
    world
        .cluster
        .keelson("down", &["--grace-period=0".to_owned()])?;
    let cap = MemoryCap::of_cluster(slot, limit)?;
    // Pages of the binaries count for whoever reads them first.
    for binary in [
        "keelson",
        "raftstore",
        "apiserver",
        "controllers",
        "scheduler",
        "nodeagent",
        "nodeproxy",
    ] {
        run(
            "dd",
            &[
                format!("if={}", program(binary)?.display()),
                "iflag=nocache".into(),
                "count=0".into(),
            ],
            None,
        )?;
    }
    let words = [
        cap.processes(),
        program("keelson")?,
        world.cluster.root().to_owned(),
    ];
    let [procs, keelson, root] = words.map(|path| path.display().to_string());
    let up = run(
        "sh",
        &[
            "-c",
            r#"echo $$ >"$0" && exec "$1" up --root "$2""#,
            &procs,
            &keelson,
            &root,
        ],
        None,
    )?;
    assert!(up.succeeded(), "{}{}", up.stdout, up.stderr);
    Ok(cap)
}

/// The control plane, containerd, the agent, the proxy and ten pods that serve requests, all in one
/// cgroup with a memory limit.
fn small_node(world: &mut World) -> Result<()> {
    let limit = number_from("SMALL_NODE_MB", 256)? << 20;
    let cap = restart_under_cap(world, limit)?;
    let (kubectl, before) = (world.namespace("small")?, world.cluster.pids()?);
    deploy(world, &kubectl, "web", 10)?;
    let pods = kubectl.get("pods")?;
    let addresses = pods["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|pod| pod["status"]["podIP"].as_str());
    let requests: Vec<String> = addresses
        .map(|address| format!("http://{address}/?[1-200]"))
        .collect();
    for request in &requests {
        let fetched = run(
            "curl",
            &["--silent", "--fail", "--noproxy", "*", request],
            None,
        )?;
        assert!(fetched.succeeded(), "{request}: {}", fetched.stderr);
    }
    assert_undisturbed(world, &kubectl, &before, 10)?;
    assert!(cap.killed_nothing()?);
    let (used, anonymous) = (cap.used()?, cap.used_without_file_cache()?);
    println!(
        "{} pods served; {} of {} MB used, {} MB not file cache",
        requests.len(),
        used >> 20,
        limit >> 20,
        anonymous >> 20
    );
    Ok(())
}
