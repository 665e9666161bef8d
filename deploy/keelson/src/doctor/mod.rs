//! `keelson doctor`: whether this machine can run a node. `up` and `join` run the same checks
//! before they change anything.
//!
//! Only what certainly keeps every pod from starting is a failure. Whatever is uncertain is a
//! warning.

pub mod disks;
pub mod findings;
mod host_ports;
mod paths;
mod pods;
mod sized;
mod volumes;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use keelson_formats::family::Family;
use keelson_machine::cluster::networking::CNI_CONFIGURATIONS;
use keelson_machine::cluster::ranges::Options;
use keelson_machine::cluster::{Cluster, Layout, Network, Part};
use keelson_machine::processes::supervisor;
use keelson_machine::{files, host, plan, processes};
use keelson_supervisor::daemon::pod_traffic;
use keelson_supervisor::runtime;
use keelson_terminal::{Error, Result, output, say};
use nix::unistd::{AccessFlags, access};

use crate::check::{Outcome, Status, fail, pass, warn};

/// No release is older than this (2025-01-01), so an earlier time is a clock that was never set.
const EARLIEST: i64 = 1_735_689_600;
const INOTIFY_LIMIT: &str = "/proc/sys/fs/inotify/max_user_instances";
/// This many suffice for the containers of a full node, and for what they and the machine watch
/// themselves.
const MIN_INOTIFY_INSTANCES: u64 = 1024;

pub async fn doctor(layout: &Layout, binaries: &Path) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::load(layout)?;
    let is_witness = cluster.as_ref().is_some_and(|cluster| cluster.is_witness);
    let check = if is_witness {
        host::check_witness
    } else {
        host::check
    };
    let found = check(
        cluster
            .as_ref()
            .map_or(binaries, |cluster| &cluster.binaries),
    );
    let mut all = vec![(
        "binaries",
        found.map_or_else(
            |error| Outcome::of(Status::Fail, &error),
            |_| pass("all are installed"),
        ),
    )];
    if is_witness {
        all.extend(checks_of_witness(layout, cluster.as_ref()));
        return show(&all);
    }
    all.extend(checks(layout, cluster.as_ref()));
    all.extend(host::find("runc").map(|binary| ("runc", runc(&binary))));
    let will_be_raised =
        !supervisor::is_running(layout) && access(INOTIFY_LIMIT, AccessFlags::W_OK).is_ok();
    all.push((
        "inotify",
        inotify(
            &std::fs::read_to_string(INOTIFY_LIMIT).unwrap_or_default(),
            will_be_raised,
        ),
    ));
    let nodes = cluster
        .as_ref()
        .map(Cluster::node_names)
        .unwrap_or_default();
    all.push(("sized volumes", sized::check(layout, &nodes)));
    all.extend(
        volumes::check(layout, &nodes)
            .into_iter()
            .map(|outcome| ("volumes", outcome)),
    );
    all.push(("address ranges", ranges(cluster.as_ref())));
    all.extend(
        cluster
            .iter()
            .filter(|cluster| cluster.ranges.has(Family::V6))
            .map(|cluster| ("IPv6", ipv6(cluster))),
    );
    all.extend(cluster.iter().map(|cluster| {
        (
            "pod network",
            pod_network(cluster, Path::new(CNI_CONFIGURATIONS)),
        )
    }));
    if let Some(cluster) = cluster
        .as_ref()
        .filter(|cluster| !cluster.is_trial && supervisor::is_running(layout))
    {
        all.extend(
            firewall(layout, cluster)
                .await
                .into_iter()
                .map(|outcome| ("firewall", outcome)),
        );
        all.extend(pods::check(layout, cluster));
        all.extend(
            paths::check(layout, cluster)
                .await
                .into_iter()
                .map(|outcome| ("between nodes", outcome)),
        );
    }
    show(&all)
}

fn show(all: &[(&str, Outcome)]) -> Result<()> {
    output::lines(
        all.iter()
            .map(|(name, outcome)| format!("{:<4} {name}: {outcome}", outcome.status.label())),
    )?;
    match all
        .iter()
        .filter(|(_, outcome)| outcome.status == Status::Fail)
        .count()
    {
        0 => Ok(()),
        failed => Err(Error::new(format!("{failed} check(s) failed"))),
    }
}

/// A failure keeps a new cluster from being created. One that exists is started in any case: nobody
/// may be at the terminal.
pub fn preflight(layout: &Layout, is_witness: bool) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::load(layout)?;
    let checks = if is_witness {
        checks_of_witness
    } else {
        checks
    };
    for (name, outcome) in checks(layout, cluster.as_ref()) {
        match outcome.status {
            Status::Fail if cluster.is_none() => {
                return Err(
                    Error::new(outcome.reason).hint(outcome.remediation.unwrap_or_default())
                );
            }
            Status::Fail | Status::Warn => say!("Warning ({name}): {outcome}"),
            Status::Pass | Status::NotApplicable => {}
        }
    }
    Ok(())
}

fn checks_of_witness(layout: &Layout, cluster: Option<&Cluster>) -> Vec<(&'static str, Outcome)> {
    let mut all = vec![
        ("ports", ports(layout, cluster)),
        ("clock", clock(jiff::Timestamp::now())),
    ];
    all.extend(
        disks::check(layout, &[], false)
            .into_iter()
            .map(|outcome| ("disk", outcome)),
    );
    all
}

fn checks(layout: &Layout, cluster: Option<&Cluster>) -> Vec<(&'static str, Outcome)> {
    let nodes = cluster.map_or_else(|| vec!["node-1".to_owned()], Cluster::node_names);
    let mut all = vec![
        ("cgroups", cgroups(Path::new("/sys/fs/cgroup"))),
        ("kernel modules", modules()),
        (
            "containerd",
            containerd(&host::printed(&host::facts().containerd, "--version")),
        ),
        ("ports", ports(layout, cluster)),
        ("clock", clock(jiff::Timestamp::now())),
        ("CA certificates", certificates()),
        ("SELinux", selinux()),
    ];
    all.extend(
        disks::check(layout, &nodes, uses_overlayfs(layout, cluster))
            .into_iter()
            .map(|it| ("disk", it)),
    );
    let obstacles = nodes
        .iter()
        .filter(|_| cluster.is_some())
        .filter_map(|node| runtime::obstacle(layout, node));
    all.extend(obstacles.map(|error| ("disk", Outcome::of(Status::Fail, &error))));
    all
}

fn cgroups(top: &Path) -> Outcome {
    // With hybrid cgroups the top is a tmpfs, and the controllers are those of version 1.
    let unified = std::fs::read_to_string(top.join("cgroup.controllers")).ok();
    let has = |controller: &str| match &unified {
        Some(listed) => listed.split_whitespace().any(|own| own == controller),
        None => top.join(controller).exists(),
    };
    if !has("memory") {
        return fail(
            "the kernel's memory cgroup controller is not enabled, so no container could start",
            "add cgroup_enable=memory cgroup_memory=1 to the kernel's command line (on Raspberry Pi OS: /boot/firmware/cmdline.txt) \
             and reboot; in a container, delegate the controller to it",
        );
    }
    match ["cpu", "pids"]
        .into_iter()
        .find(|controller| !has(controller))
    {
        Some(missing) => warn(
            format!("the {missing} cgroup controller is not enabled"),
            "enable it, or delegate it to this container",
        ),
        None => pass(format!(
            "version {}, with memory, cpu and pids",
            if unified.is_some() { 2 } else { 1 }
        )),
    }
}

fn kernel_release() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease")
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// Returns the kernel's lists of its built-in and its loadable modules. A container has none.
fn module_lists() -> Option<String> {
    let list = |name| {
        std::fs::read_to_string(Path::new("/lib/modules").join(kernel_release()).join(name)).ok()
    };
    Some(list("modules.builtin")? + list("modules.dep")?.as_str())
}

fn has_module(lists: &str, module: &str) -> bool {
    lists.contains(&format!("/{module}.ko")) || Path::new("/sys/module").join(module).exists()
}

fn modules() -> Outcome {
    let Some(lists) = module_lists() else {
        return Outcome {
            status: Status::NotApplicable,
            ..pass("this machine has no list of its kernel's modules")
        };
    };
    let is_missing = |module: &&str| !has_module(&lists, module);
    let missing: Vec<&str> = ["overlay", "bridge", "veth", "nf_tables", "nf_nat", "vxlan"]
        .into_iter()
        .filter(is_missing)
        .collect();
    match missing.is_empty() {
        true => pass("overlay, bridge, veth, nftables, NAT and vxlan are available"),
        false => warn(
            format!("the kernel has no {}", missing.join(", ")),
            "install its modules (on Ubuntu: linux-modules-extra)",
        ),
    }
}

fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version
        .trim_start_matches('v')
        .split('.')
        .map(|number| number.parse().ok());
    numbers.next().flatten().zip(numbers.next().flatten())
}

/// `printed` is like `containerd github.com/containerd/containerd v1.7.2 0cae528`.
fn containerd(printed: &str) -> Outcome {
    let version = printed.split_whitespace().nth(2).unwrap_or_default();
    match major_and_minor(version) {
        Some(numbers) if numbers < (1, 6) => warn(
            format!("version {version} is older than 1.6"),
            "install containerd 1.6 or newer",
        ),
        Some(_) => pass(format!("version {version}")),
        None => Outcome {
            status: Status::NotApplicable,
            ..pass("its version is not known")
        },
    }
}

fn runc(binary: &Path) -> Outcome {
    match host::printed(binary, "--version").lines().next() {
        Some(version) => pass(version),
        None => fail(
            format!(
                "`{} --version` fails, so no container can start",
                binary.display()
            ),
            "install runc again",
        ),
    }
}

/// Checks the limit on inotify instances. The node agent raises it when it starts, if it may.
fn inotify(limit: &str, will_be_raised: bool) -> Outcome {
    match limit.trim().parse::<u64>() {
        Err(_) => Outcome {
            status: Status::NotApplicable,
            ..pass("its limit is not known")
        },
        Ok(limit) if limit >= MIN_INOTIFY_INSTANCES => {
            pass(format!("a user may have {limit} instances"))
        }
        Ok(limit) if will_be_raised => pass(format!(
            "the node agent will raise the limit of {limit} instances"
        )),
        Ok(limit) => warn(
            format!(
                "a user may have only {limit} instances, and on cgroup v2 each container takes one of root's"
            ),
            "run `sysctl -w fs.inotify.max_user_instances=8192`, and set it so in /etc/sysctl.d; for a container, do that on its host",
        ),
    }
}

fn ports(layout: &Layout, cluster: Option<&Cluster>) -> Outcome {
    let Some(cluster) = cluster else {
        return pass("a new cluster takes a block of free ports");
    };
    let is_running = |name: &String| processes::Record::of_running(layout, name).is_some();
    let processes = plan::processes(cluster, layout, &host::facts());
    if supervisor::is_running(layout) || processes.iter().any(|process| is_running(&process.name)) {
        return pass("the cluster is running");
    }
    let (ports, mut needed) = (cluster.ports(), Vec::new());
    if cluster.is_server() {
        needed.extend(ports.of_server());
    }
    if cluster.is_witness {
        needed.extend([ports.store_client, ports.store_peer, ports.store_health]);
    } else if cluster.network == Network::Host {
        needed.extend(ports.of_node());
    }
    match needed
        .into_iter()
        .find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err())
    {
        Some(port) => fail(
            format!("another process listens on port {port}"),
            format!("stop it; `ss -ltnp sport = :{port}` shows which"),
        ),
        None => pass("the cluster's ports are free"),
    }
}

/// Whether the nodes have the default snapshotter. A new cluster's flags have not been read yet, so
/// any mention of another counts.
fn uses_overlayfs(layout: &Layout, cluster: Option<&Cluster>) -> bool {
    let more = files::entries(&layout.config_file().with_added_extension("d"));
    let files = more
        .into_iter()
        .chain([layout.main_config_file()])
        .filter_map(|file| files::text(&file).ok());
    let stored = cluster
        .iter()
        .flat_map(|cluster| cluster.extra_flags.values().flatten().cloned());
    let typed = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let names_another = |line: &str| line.contains("snapshotter") && !line.contains("overlayfs");
    !files
        .chain(stored)
        .chain(typed)
        .any(|text| text.lines().any(names_another))
}

fn clock(now: jiff::Timestamp) -> Outcome {
    match now.as_second() < EARLIEST {
        true => fail(
            format!("the clock says {now:.0}, so new certificates would soon be invalid"),
            "set it: timedatectl set-ntp true",
        ),
        false => pass(format!("{now:.0}")),
    }
}

fn certificates() -> Outcome {
    let bundles = [
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem",
        "/etc/ssl/cert.pem",
    ];
    let named = ["SSL_CERT_FILE", "SSL_CERT_DIR"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok());
    match named
        .chain(bundles.map(str::to_owned))
        .find(|bundle| Path::new(bundle).exists())
    {
        Some(bundle) => pass(bundle),
        None => warn(
            "there are none, so no image can be pulled from a public registry",
            "install the package ca-certificates",
        ),
    }
}

fn selinux() -> Outcome {
    match std::fs::read_to_string("/sys/fs/selinux/enforce").is_ok_and(|mode| mode.trim() == "1") {
        true => warn(
            "it is enforcing, and Keelson gives containers and volumes no labels",
            "pods with seLinuxOptions are rejected; if pods are denied access, run `setenforce 0`",
        ),
        false => pass("it is not enforcing"),
    }
}

fn pod_network(cluster: &Cluster, directory: &Path) -> Outcome {
    const OWN: &str = "10-keelson.conflist";
    let mut names = files::names(directory);
    names.retain(|name| {
        [".conf", ".conflist", ".json"]
            .iter()
            .any(|ending| name.ends_with(ending))
    });
    let (is_built_in, directory) = (cluster.networking.has(Part::Cni), directory.display());
    names.retain(|name| !(is_built_in && (name.contains("podman") || name.contains("nerdctl"))));
    match (is_built_in, names.first()) {
        (true, None) => pass("the built-in one"),
        // The node's own directory is mounted there.
        (true, Some(name)) if name == OWN => pass("the built-in one"),
        (true, Some(name)) if names.iter().any(|other| other == OWN) => warn(
            format!("{directory}/{name} is used in place of the built-in configuration"),
            "if that is a pod network of its own: keelson down; keelson up --disable cni",
        ),
        (true, Some(name)) => warn(
            format!("{directory}/{name} is not used"),
            "to use it in place of the built-in network: keelson down; keelson up --disable cni",
        ),
        (false, Some(name)) => pass(format!("{directory}/{name}")),
        (false, None) => warn(
            format!("{directory} has no configuration"),
            "install a CNI plugin",
        ),
    }
}

async fn firewall(layout: &Layout, cluster: &Cluster) -> Vec<Outcome> {
    let problems = pod_traffic::problems(cluster).into_iter();
    let mut outcomes = Vec::from_iter(problems.map(|problem| Outcome {
        status: Status::Warn,
        ..pass(problem)
    }));
    outcomes.extend(host_ports::check(layout, cluster).await);
    if outcomes.is_empty() {
        outcomes.push(pass(
            "the machine forwards, and no chain is known to reject the packets of pods",
        ));
    }
    outcomes
}

fn ipv6(cluster: &Cluster) -> Outcome {
    if let Err(error) = host::need_ipv6() {
        return Outcome::of(Status::Fail, &error);
    }
    match cluster
        .address
        .into_iter()
        .chain(cluster.second_address)
        .find(|address| address.is_ipv6())
    {
        _ if cluster.network == Network::Namespaces => pass("it is enabled"),
        Some(address) => pass(format!("the node has {address}")),
        None => warn(
            "the machine has no IPv6 address, so by IPv6 its pods reach only the cluster, through the tunnel",
            "give it one if they need more; the node takes it up by itself",
        ),
    }
}

fn ranges(cluster: Option<&Cluster>) -> Outcome {
    if cluster.is_some_and(|cluster| !cluster.networking.has(Part::Cni)) {
        return Outcome {
            status: Status::NotApplicable,
            ..pass("another CNI plugin's routes cannot be told from the machine's")
        };
    }
    let evaluate = || {
        let routes = host::routes()?;
        let ranges = match cluster {
            Some(cluster) => cluster.ranges,
            None => Options::default().choose(
                &routes,
                host::Addresses::default().families(),
                1,
                false,
            )?,
        };
        ranges.refuse_overlap(&routes).map(|()| ranges)
    };
    match evaluate() {
        Ok(ranges) => pass(format!(
            "the machine uses neither {} (pods) nor {} (Services)",
            ranges.pods, ranges.services
        )),
        Err(error) if cluster.is_some() => Outcome {
            remediation: Some(
                "remove or narrow that route, such as a VPN's: `ip route show table all` lists it"
                    .into(),
            ),
            ..Outcome::of(Status::Warn, &error)
        },
        Err(error) => Outcome::of(Status::Warn, &error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_memory_controller_is_a_failure_with_either_version_of_cgroups() {
        let status = |directories: &[&str], controllers: Option<&str>| {
            let top = tempfile::tempdir().expect("a directory");
            directories
                .iter()
                .for_each(|name| std::fs::create_dir(top.path().join(name)).expect("made"));
            controllers.iter().for_each(|text| {
                std::fs::write(top.path().join("cgroup.controllers"), text).expect("written")
            });
            cgroups(top.path()).status
        };
        assert_eq!(
            status(&["unified", "memory", "cpu", "pids"], None),
            Status::Pass
        );
        assert_eq!(status(&["unified", "cpu", "pids"], None), Status::Fail);
        assert_eq!(
            status(&[], Some("cpuset cpu io memory pids\n")),
            Status::Pass
        );
        assert_eq!(status(&[], Some("cpuset cpu io pids\n")), Status::Fail);
        assert_eq!(status(&[], Some("cpuset memory pids\n")), Status::Warn);
    }

    #[test]
    fn a_low_limit_on_inotify_is_a_warning_unless_the_agent_will_raise_it() {
        let cases = [
            ("128\n", false),
            ("128\n", true),
            ("1024\n", false),
            ("", false),
        ];
        let statuses = cases.map(|(limit, will_be_raised)| inotify(limit, will_be_raised).status);
        assert_eq!(
            statuses,
            [
                Status::Warn,
                Status::Pass,
                Status::Pass,
                Status::NotApplicable
            ]
        );
    }

    #[test]
    fn versions_and_times_are_compared() {
        for (printed, status) in [
            (
                "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1",
                Status::Pass,
            ),
            (
                "containerd github.com/containerd/containerd/v2 v2.0.1 88aa2f5",
                Status::Pass,
            ),
            ("containerd containerd.io 1.4.13 9cc61520", Status::Warn),
            ("", Status::NotApplicable),
        ] {
            assert_eq!(containerd(printed).status, status, "{printed}");
        }
        assert_eq!(runc(Path::new("/dev/null")).status, Status::Fail);
        assert_eq!(clock(jiff::Timestamp::UNIX_EPOCH).status, Status::Fail);
    }
}
