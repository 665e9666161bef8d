//! Questions about names: the node's DNS server beside the quickest ones that Debian has, each on
//! one CPU, with the client (dnsperf) on the other.
//!
//! Knot knows names by heart, as ours knows those of Services; Unbound keeps what others said.

use std::fmt::Write as _;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_harness::{Background, Cluster, Result, eventually_within, program, run};

use super::{MANY, NAMESPACE, crowd};
use crate::inside::inside;
use crate::table::Table;

const CLIENT: &str = "0";
const SERVER: &str = "1";
/// Different names that are asked for.
const NAMES: usize = 1000;
const OURS: (&str, &str) = ("10.96.0.10", "53");
const KNOT: (&str, &str) = ("127.0.0.1", "5301");
const UNBOUND: (&str, &str) = ("127.0.0.1", "5302");
const UNTIL_SERVED: Duration = Duration::from_secs(30);

/// Everything happens in the node's network.
struct Site<'a> {
    node: &'a Path,
    directory: PathBuf,
    seconds: u64,
}

pub fn measure(cluster: &Cluster, node: &Path, seconds: u64, table: &mut Table) -> Result<()> {
    let site = Site {
        node,
        directory: cluster.root().join("names"),
        seconds,
    };
    std::fs::create_dir_all(&site.directory)?;
    let services: Vec<String> = (0..NAMES)
        .map(|number| {
            format!(
                "{}.{NAMESPACE}.svc.cluster.local",
                crowd::name(number * MANY / NAMES)
            )
        })
        .collect();
    let outside: Vec<String> = (0..NAMES)
        .map(|number| format!("host{number}.outside.example"))
        .collect();

    let gateway = cluster.gateway()?;
    let mut words = vec!["names".to_owned(), format!("{gateway}:53")];
    words.extend(outside.iter().map(|name| format!("{name}=198.51.100.7")));
    let _others = Background::start(program("peer")?, &words)?;
    std::fs::write(cluster.resolver(), format!("nameserver {gateway}\n"))?;

    let proxy = cluster.pid_of("nodeproxy-node-1")?.to_string();
    pin(&proxy, SERVER)?;
    let ours = [&services, &outside].map(|names| site.rate(OURS, names));
    pin(&proxy, &format!("{CLIENT},{SERVER}"))?;
    let [ours_inside, ours_outside] = ours;

    let knot = site.knot(&services)?;
    let knots = site.rate(KNOT, &services)?;
    drop(knot);
    let unbound = site.unbound(&gateway)?;
    let unbounds = site.rate(UNBOUND, &outside)?;
    drop(unbound);
    table.add(
        "DNS queries for Services, one CPU",
        format!("{:.0}/s (Knot {knots:.0}/s)", ours_inside?),
    );
    let text = format!("{:.0}/s (Unbound {unbounds:.0}/s)", ours_outside?);
    table.add("DNS queries for cached external names, one CPU", text);
    Ok(())
}

fn pin(pid: &str, cpus: &str) -> Result<()> {
    let output = run(
        "taskset",
        &["--all-tasks", "--cpu-list", "--pid", cpus, pid],
        None,
    )?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(format!("taskset: {}", output.stderr).into())
    }
}

impl Site<'_> {
    /// Words that run a binary in the node's network on one CPU.
    fn on(&self, cpu: &str, command: &[&str]) -> Vec<String> {
        let network = format!("--net={}", self.node.display());
        let words = [network.as_str(), "taskset", "--cpu-list", cpu];
        words
            .iter()
            .chain(command)
            .map(|&word| word.to_owned())
            .collect()
    }

    /// Returns a second. Each name is asked for once before anything counts.
    fn rate(&self, (address, port): (&str, &str), names: &[String]) -> Result<f64> {
        let questions = self.directory.join("questions");
        std::fs::write(
            &questions,
            names
                .iter()
                .map(|name| format!("{name} A\n"))
                .collect::<String>(),
        )?;
        let (file, seconds) = (questions.display().to_string(), self.seconds.to_string());
        let ask = |limit: [&str; 2]| -> Result<String> {
            let common = [
                "dnsperf", "-s", address, "-p", port, "-d", &file, "-c", "8", "-q", "100", "-t",
                "2",
            ];
            let output = run(
                "nsenter",
                &self.on(CLIENT, &[&common[..], &limit].concat()),
                None,
            )?;
            if output.succeeded() {
                return Ok(output.stdout);
            }
            Err(format!(
                "dnsperf (Debian: dnsperf): {}{}",
                output.stdout, output.stderr
            )
            .into())
        };
        let is_whole = |printed: &str| {
            printed
                .lines()
                .any(|line| line.contains("NOERROR") && line.contains("(100.00%)"))
        };
        // A server that was only just told whom to ask needs a moment.
        eventually_within(UNTIL_SERVED, &format!("{address} knows all names"), || {
            let printed = ask(["-n", "1"])?;
            if is_whole(&printed) {
                Ok(())
            } else {
                Err(printed.into())
            }
        })?;
        let printed = ask(["-l", &seconds])?;
        let number = |line: &str| -> Result<f64> {
            let found = printed
                .lines()
                .find_map(|printed| printed.trim().strip_prefix(line));
            let found = found.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
            found.ok_or_else(|| format!("dnsperf says no {line:?}: {printed}").into())
        };
        let (sent, responded) = (number("Queries sent:")?, number("Queries completed:")?);
        if responded < 0.99 * sent {
            return Err(format!("questions to {address} were not answered: {printed}").into());
        }
        number("Queries per second:")
    }

    fn knot(&self, names: &[String]) -> Result<Background> {
        let directory = self.directory.display();
        let mut zone =
            "@ 5 SOA ns host 1 7200 1800 86400 5\n@ 5 NS ns\nns 5 A 192.0.2.1\n".to_owned();
        for name in names {
            writeln!(zone, "{name}. 5 A 10.96.7.7")?;
        }
        std::fs::write(self.directory.join("cluster.local.zone"), zone)?;
        let (address, port) = KNOT;
        let configuration = format!(
            "server:\n  rundir: {directory}\n  listen: {address}@{port}\n  udp-workers: 1\n  tcp-workers: 1\n\
             database:\n  storage: {directory}\nlog:\n- target: stderr\n  any: error\n\
             zone:\n- domain: cluster.local\n  storage: {directory}\n  zonefile-sync: -1\n"
        );
        let file = self.directory.join("knot.conf").display().to_string();
        std::fs::write(&file, configuration)?;
        self.start(&["knotd", "-c", &file], KNOT)
    }

    fn unbound(&self, gateway: &str) -> Result<Background> {
        let (address, port) = UNBOUND;
        let configuration = format!(
            "server:\n  interface: {address}\n  port: {port}\n  num-threads: 1\n  username: \"\"\n  chroot: \"\"\n  directory: \"{}\"\n\
             pidfile: \"\"\n  use-syslog: no\n  module-config: \"iterator\"\n  do-ip6: no\n\
             remote-control:\n  control-enable: no\nforward-zone:\n  name: \".\"\n  forward-addr: {gateway}\n",
            self.directory.display()
        );
        let file = self.directory.join("unbound.conf").display().to_string();
        std::fs::write(&file, configuration)?;
        self.start(&["unbound", "-d", "-c", &file], UNBOUND)
    }

    /// Returns when it responds.
    fn start(&self, command: &[&str], (address, port): (&str, &str)) -> Result<Background> {
        let started = Background::start("nsenter", &self.on(SERVER, command))?;
        let target = format!("{address}:{port}");
        eventually_within(UNTIL_SERVED, &format!("{} responds", command[0]), || {
            let asked = inside(self.node, || {
                let socket = UdpSocket::bind("127.0.0.1:0")?;
                socket.connect(&target)?;
                socket.set_read_timeout(Some(Duration::from_millis(200)))?;
                // About the root; any response will do.
                socket.send(&[0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1])?;
                Ok(socket.recv(&mut [0; 512])?)
            });
            asked
                .map(drop)
                .map_err(|error| format!("{error}; {}", started.printed()).into())
        })?;
        Ok(started)
    }
}
