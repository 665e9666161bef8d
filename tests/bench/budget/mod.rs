//! What the main requests cost the control plane and the gateway, in counts that a busy machine
//! does not change, beside a budget.
//!
//! The cluster has its defaults, and the client is a service account under RBAC. `deploy/budget`
//! builds what this needs: the allocator's functions are known by their symbols.

mod callgrind;
mod gateway;

use std::fmt::{self, Write};
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Method;
use keelson_harness::{Cluster, Result, program};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::connection::Server;
use crate::memory::cpu_time;
use crate::plain::JSON;
use crate::rows::{api, api_port, writes};

/// A process whose work is counted.
struct Process {
    binary: &'static str,
    /// The supervisor's name for it.
    name: &'static str,
    /// The instructions and allocations that its timers may add to each request.
    idle: [u64; 2],
}

const IDLE: [u64; 2] = [15_000, 15];
const CONTROL_PLANE: [Process; 4] = [
    Process {
        binary: "apiserver",
        name: "apiserver",
        idle: IDLE,
    },
    Process {
        binary: "raftstore",
        name: "raftstore-member-1",
        idle: IDLE,
    },
    Process {
        binary: "controllers",
        name: "controllers",
        idle: IDLE,
    },
    Process {
        binary: "scheduler",
        name: "scheduler",
        idle: IDLE,
    },
];
/// It renews no Lease, and the control plane's allowance would hide much of its short requests.
const GATEWAY: [Process; 1] = [Process {
    binary: "gateway",
    name: "gateway-node-1",
    idle: [2_000, 1],
}];
const NOT_COUNTED: [&str; 3] = ["nodeagent", "nodeproxy", "cni-bridge"];
const NAMESPACE: &str = "/api/v1/namespaces/bench-writes";
/// Requests that fill caches and pools first, and those that count.
const WARM_UP: usize = 64;
const REQUESTS: usize = 256;
/// Spans, the audit log and the history are written a little after their requests.
const AFTERMATH: Duration = Duration::from_millis(500);
/// How far a count may be above its budget, beside [`Process::idle`].
const TOLERANCE_PERCENT: u64 = 10;

#[derive(clap::Args)]
#[group(id = "counting")]
pub struct Options {
    /// Instead of measuring time, count what requests cost, and fail if that is above the budget in
    /// this file
    #[arg(long, value_name = "FILE")]
    pub budget: Option<PathBuf>,
    /// Make the counts the budget
    #[arg(long, requires = "budget", conflicts_with = "clients")]
    write: bool,
    /// Clients that send at once. The budget is for one, since batches vary from run to run
    #[arg(long, requires = "budget")]
    clients: Option<NonZeroUsize>,
    /// Keep Callgrind's dumps in this directory, for `callgrind_annotate --inclusive=yes`
    #[arg(long, value_name = "DIR", requires = "budget")]
    dumps: Option<PathBuf>,
}

/// A request's name in the budget, its content type, and the request.
type Row = (&'static str, &'static str, writes::Request);

const GATEWAY_ROWS: [Row; 1] = [("proxy-https", JSON, |_| {
    (Method::GET, "/".to_owned(), Value::Null)
})];
const API_ROWS: [Row; 7] = [
    ("get-configmap", JSON, |_| {
        (
            Method::GET,
            format!("{NAMESPACE}/configmaps/one"),
            Value::Null,
        )
    }),
    ("create-configmap", JSON, |number| {
        post("configmaps", api::config_map(&format!("c{number}")))
    }),
    ("create-secret", JSON, |number| {
        post("secrets", secret(number))
    }),
    ("create-pod", JSON, writes::create),
    ("patch-pod-status", writes::STRATEGIC, writes::report),
    ("delete-pod", JSON, |number| {
        (
            Method::DELETE,
            format!("{NAMESPACE}/pods/p{number}"),
            Value::Null,
        )
    }),
    ("apply-deployment", writes::APPLY, writes::apply),
];

fn post(resource: &str, object: Value) -> (Method, String, Value) {
    (Method::POST, format!("{NAMESPACE}/{resource}"), object)
}

fn secret(number: usize) -> Value {
    json!({ "metadata": { "name": format!("s{number}") }, "stringData": { "k": "v".repeat(64) } })
}

pub async fn run(budget: &Path, options: &Options, only: &[String]) -> Result<()> {
    let root = tempfile::Builder::new()
        .prefix("keelson-bench-")
        .tempdir_in("/tmp")?;
    let binaries = root.path().join("bin");
    fs::create_dir(&binaries)?;
    CONTROL_PLANE
        .iter()
        .chain(&GATEWAY)
        .try_for_each(|process| callgrind::wrap(&program(process.binary)?, &binaries))?;
    for name in NOT_COUNTED {
        std::os::unix::fs::symlink(program(name)?, binaries.join(name))?;
    }
    let mut cluster = Cluster::at(root.path())?;
    println!("Starting a cluster under Callgrind");
    cluster.keelson(
        "up",
        &[
            format!("--binaries={}", binaries.display()),
            "--network=namespaces".to_owned(),
        ],
    )?;
    let admin = Server::new(&cluster.configuration(), api_port(&cluster)?)?;
    let server = api::service_account(&admin, "bench-writes").await?;
    let read = api::config_map("one").to_string();
    admin
        .connect()
        .await?
        .call(Method::POST, &format!("{NAMESPACE}/configmaps"), read)
        .await?;

    let clients = options.clients.map_or(1, usize::from);
    let mut table = format!(
        "{:<18}{:<12}{:>13}{:>13}{:>13}\n",
        "request", "process", "instructions", "allocations", "syscalls"
    );
    print!("{table}");
    let counter = Counter {
        cluster: &cluster,
        binaries: &binaries,
        dumps: options.dumps.as_deref(),
        only,
        clients,
    };
    let mut costs = counter.count(&server, &API_ROWS, &CONTROL_PLANE).await?;
    // The Ingress comes last, so that what it makes the components watch adds nothing to the other
    // rows.
    costs.extend(
        counter
            .count(
                &gateway::publish(&cluster, &admin).await?,
                &GATEWAY_ROWS,
                &GATEWAY,
            )
            .await?,
    );
    cluster.purge()?;
    costs
        .iter()
        .try_for_each(|cost| writeln!(table, "{cost}"))?;
    match options.write {
        true if only.is_empty() => Ok(fs::write(budget, table)?),
        true => Err("a budget needs all requests: leave out --only".into()),
        false if clients == 1 => compare(&costs, &fs::read_to_string(budget)?),
        false => Ok(()),
    }
}

/// What one request costs one process. It is displayed as a line of the budget.
struct Cost {
    request: &'static str,
    process: &'static Process,
    /// Instructions and allocations.
    counts: [u64; 2],
    system_calls: f64,
}

impl fmt::Display for Cost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cost {
            request,
            process,
            counts: [instructions, allocations],
            system_calls,
        } = self;
        write!(
            formatter,
            "{request:<18}{:<12}{instructions:>13}{allocations:>13}{system_calls:>13.1}",
            process.binary
        )
    }
}

struct Counter<'a> {
    cluster: &'a Cluster,
    binaries: &'a Path,
    dumps: Option<&'a Path>,
    only: &'a [String],
    clients: usize,
}

impl Counter<'_> {
    /// The first of the processes is the one that serves the requests.
    async fn count(
        &self,
        server: &Server,
        rows: &[Row],
        processes: &'static [Process],
    ) -> Result<Vec<Cost>> {
        let pids = processes
            .iter()
            .map(|process| self.cluster.pid_of(process.name))
            .collect::<Result<Vec<_>>>()?;
        let tell = |words: &str| {
            pids.iter()
                .try_for_each(|pid| callgrind::command(self.binaries, *pid, words))
        };
        // The supervisor's periodic checks open connections, whose handshakes would count for
        // whichever row they meet.
        let _supervisor = Stopped::new(self.cluster.pid_of("supervisor")?)?;
        self.until_idle(processes).await?;
        tell("instrumentation on")?;
        let chosen = rows
            .iter()
            .filter(|row| self.only.is_empty() || self.only.iter().any(|name| name == row.0));
        let mut costs = Vec::new();
        for (index, &(name, content_type, request)) in chosen.enumerate() {
            // The connections are opened before the count begins, and closed after it has ended.
            let mut connections = writes::connect(server, content_type, self.clients).await?;
            writes::send(&mut connections, request, 0..WARM_UP).await?;
            tokio::time::sleep(AFTERMATH).await;
            tell("zero")?;
            writes::send(&mut connections, request, WARM_UP..WARM_UP + REQUESTS).await?;
            tokio::time::sleep(AFTERMATH).await;
            tell("dump")?;
            for process in processes {
                let dump = fs::read_to_string(self.binaries.join(format!(
                    "{}.counts.{}",
                    process.binary,
                    index + 1
                )))?;
                if let Some(kept) = self.dumps {
                    fs::create_dir_all(kept)?;
                    fs::write(kept.join(format!("{name}.{}", process.binary)), &dump)?;
                }
                let all = callgrind::read(&dump)?;
                let counts @ [_, allocations] =
                    [all.instructions, all.allocations].map(|count| count / REQUESTS as u64);
                if allocations == 0 && process.name == processes[0].name {
                    return Err(
                        format!("{} has no symbols: run deploy/budget", process.binary).into(),
                    );
                }
                let cost = Cost {
                    request: name,
                    process,
                    counts,
                    system_calls: all.system_calls as f64 / REQUESTS as f64,
                };
                println!("{cost}");
                costs.push(cost);
            }
        }
        tell("instrumentation off")?;
        Ok(costs)
    }

    /// Under Valgrind, the controllers are still filling their caches when `keelson up` returns.
    async fn until_idle(&self, processes: &[Process]) -> Result<()> {
        const SAMPLE: Duration = Duration::from_secs(2);
        const MAX_SAMPLES: usize = 60;
        let used = || {
            processes
                .iter()
                .map(|process| cpu_time(self.cluster, process.name))
                .sum::<Result<Duration>>()
        };
        for _ in 0..MAX_SAMPLES {
            let before = used()?;
            tokio::time::sleep(SAMPLE).await;
            // The sum falls when a thread ends, and such a sample shows nothing.
            if used()?
                .checked_sub(before)
                .is_some_and(|added| added < SAMPLE / 5)
            {
                return Ok(());
            }
        }
        Err("the cluster stays busy without any request".into())
    }
}

/// Keeps a process stopped until this is dropped.
struct Stopped(Pid);

impl Stopped {
    fn new(pid: i32) -> Result<Stopped> {
        let pid = Pid::from_raw(pid);
        kill(pid, Signal::SIGSTOP)?;
        Ok(Stopped(pid))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // It fails only if the process is gone.
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

/// System calls are not compared: how often a thread finds its queue empty depends on the machine.
/// A row that the budget lacks is named, and fails only if nothing is left to compare.
fn compare(costs: &[Cost], budget: &str) -> Result<()> {
    let (mut excesses, mut compared) = (String::new(), 0);
    for Cost {
        request,
        process: Process { binary, idle, .. },
        counts,
        ..
    } in costs
    {
        let mut lines = budget
            .lines()
            .map(|line| Vec::from_iter(line.split_whitespace()));
        let Some(line) = lines.find(|words| words.starts_with(&[request, binary])) else {
            eprintln!("{request} has no budget for {binary} yet: run deploy/budget --write");
            continue;
        };
        compared += 1;
        for (index, (unit, allowed)) in ["instructions", "allocations"]
            .iter()
            .zip(&line[2..])
            .enumerate()
        {
            let (count, allowed) = (counts[index], allowed.parse::<u64>()?);
            if count > allowed + allowed * TOLERANCE_PERCENT / 100 + idle[index] {
                writeln!(
                    excesses,
                    "{request} costs {binary} {count} {unit}, and the budget is {allowed}"
                )?;
            }
        }
    }
    if compared == 0 {
        return Err("none of the chosen requests has a budget".into());
    }
    if excesses.is_empty() {
        println!("All {compared} rows that have a budget are within it.");
        return Ok(());
    }
    eprint!("{excesses}");
    Err(
        "find the cause with --dumps, or raise the budget with --write and say why in the commit"
            .into(),
    )
}
