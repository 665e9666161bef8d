//! What the main requests cost each process of the control plane, in counts that a busy machine does not change, beside a budget.
//!
//! The cluster has its defaults, and the client is a service account under RBAC. `deploy/budget` builds what this needs: the
//! allocator's functions are known by their symbols.

mod callgrind;

use std::fmt::Write;
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Method;
use keelson_tests::harness::{Cluster, Result, program};
use serde_json::{Value, json};

use crate::connection::Server;
use crate::plain::JSON;
use crate::rows::{api, api_port, writes};

const COUNTED: [&str; 4] = ["apiserver", "raftstore", "controllers", "scheduler"];
const NOT_COUNTED: [&str; 4] = ["nodeagent", "nodeproxy", "gateway", "cni-bridge"];
const NAMESPACE: &str = "/api/v1/namespaces/bench-writes";
/// Requests that fill caches and pools first, and those that count.
const WARM_UP: usize = 64;
const REQUESTS: usize = 256;
/// Spans, the audit log and the history are written a little after their requests.
const AFTERMATH: Duration = Duration::from_millis(500);
/// How far a count may be above its budget: a share of it, and what the timers of an idle process add to each request.
const TOLERANCE_PERCENT: u64 = 10;
const IDLE: [(u64, &str); 2] = [(15_000, "instructions"), (15, "allocations")];

#[derive(clap::Args)]
#[group(id = "counting")]
pub struct Options {
    /// Instead of measuring time, count what requests cost, and fail if that is above the budget in this file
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

const ROWS: [(&str, &str, writes::Request); 7] = [
    ("get-configmap", JSON, |_| (Method::GET, format!("{NAMESPACE}/configmaps/one"), Value::Null)),
    ("create-configmap", JSON, |number| post("configmaps", api::config_map(&format!("c{number}")))),
    ("create-secret", JSON, |number| post("secrets", secret(number))),
    ("create-pod", JSON, writes::create),
    ("patch-pod-status", writes::STRATEGIC, writes::report),
    ("delete-pod", JSON, |number| (Method::DELETE, format!("{NAMESPACE}/pods/p{number}"), Value::Null)),
    ("apply-deployment", writes::APPLY, writes::apply),
];

fn post(resource: &str, object: Value) -> (Method, String, Value) {
    (Method::POST, format!("{NAMESPACE}/{resource}"), object)
}

fn secret(number: usize) -> Value {
    json!({ "metadata": { "name": format!("s{number}") }, "stringData": { "k": "v".repeat(64) } })
}

pub async fn run(budget: &Path, options: &Options, only: &[String]) -> Result<()> {
    let root = tempfile::Builder::new().prefix("keelson-bench-").tempdir_in("/tmp")?;
    let binaries = root.path().join("bin");
    fs::create_dir(&binaries)?;
    COUNTED.iter().try_for_each(|name| callgrind::wrap(&program(name)?, &binaries))?;
    for name in NOT_COUNTED {
        std::os::unix::fs::symlink(program(name)?, binaries.join(name))?;
    }
    let mut cluster = Cluster::at(root.path())?;
    println!("Starting a cluster under Callgrind");
    cluster.keelson("up", &[format!("--binaries={}", binaries.display()), "--network=namespaces".to_owned()])?;
    let admin = Server::new(&cluster.configuration(), api_port(&cluster)?)?;
    let server = api::service_account(&admin, "bench-writes").await?;
    let read = api::config_map("one").to_string();
    admin.connect().await?.call(Method::POST, &format!("{NAMESPACE}/configmaps"), read).await?;
    let pids = COUNTED.map(|name| cluster.pid_of(&name.replace("raftstore", "raftstore-member-1")));
    let pids = pids.into_iter().collect::<Result<Vec<_>>>()?;
    let tell = |words: &str| pids.iter().try_for_each(|pid| callgrind::command(&binaries, *pid, words));
    tell("instrumentation on")?;

    let clients = options.clients.map_or(1, usize::from);
    let mut table =
        format!("{:<18}{:<12}{:>13}{:>13}{:>13}\n", "request", "process", "instructions", "allocations", "syscalls");
    print!("{table}");
    let (mut rows, chosen) = (Vec::new(), |name: &str| only.is_empty() || only.iter().any(|wanted| wanted == name));
    for (part, (name, content_type, request)) in ROWS.into_iter().filter(|row| chosen(row.0)).enumerate() {
        writes::send(&server, content_type, request, 0..WARM_UP, clients).await?;
        tokio::time::sleep(AFTERMATH).await;
        tell("zero")?;
        writes::send(&server, content_type, request, WARM_UP..WARM_UP + REQUESTS, clients).await?;
        tokio::time::sleep(AFTERMATH).await;
        tell("dump")?;
        for process in COUNTED {
            let dump = fs::read_to_string(binaries.join(format!("{process}.counts.{}", part + 1)))?;
            if let Some(kept) = &options.dumps {
                fs::create_dir_all(kept).and_then(|()| fs::write(kept.join(format!("{name}.{process}")), &dump))?;
            }
            let all = callgrind::read(&dump)?;
            if all.allocations == 0 && process == "apiserver" {
                return Err("the binaries have no symbols: run deploy/budget".into());
            }
            let [instructions, allocations] = [all.instructions, all.allocations].map(|count| count / REQUESTS as u64);
            let system_calls = all.system_calls as f64 / REQUESTS as f64;
            let line = format!("{name:<18}{process:<12}{instructions:>13}{allocations:>13}{system_calls:>13.1}");
            println!("{line}");
            writeln!(table, "{line}")?;
            rows.push((name, process, [instructions, allocations]));
        }
    }
    cluster.purge()?;
    match options.write {
        true if only.is_empty() => Ok(fs::write(budget, table)?),
        true => Err("a budget needs all requests: leave out --only".into()),
        false if clients == 1 => compare(&rows, &fs::read_to_string(budget)?),
        false => Ok(()),
    }
}

/// System calls are not compared: how often a thread finds its queue empty depends on the machine.
fn compare(rows: &[(&str, &str, [u64; 2])], budget: &str) -> Result<()> {
    let mut excesses = String::new();
    for (request, process, counts) in rows {
        let mut lines = budget.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let line = lines.find(|words| words.starts_with(&[request, process]));
        let line = line.ok_or_else(|| format!("{request} has no budget for {process}: run deploy/budget --write"))?;
        for ((count, allowed), (idle, unit)) in counts.iter().zip(&line[2..]).zip(IDLE) {
            let allowed: u64 = allowed.parse()?;
            if *count > allowed + allowed * TOLERANCE_PERCENT / 100 + idle {
                writeln!(excesses, "{request} costs {process} {count} {unit}, and the budget is {allowed}")?;
            }
        }
    }
    if excesses.is_empty() {
        println!("All counts are within the budget.");
        return Ok(());
    }
    eprint!("{excesses}");
    Err("find the cause with --dumps, or raise the budget with --write and say why in the commit".into())
}
