//! A tenant goes to each limit, and to ten times the limit, while the API server, the node's
//! processes and its pods share a cap on memory.

mod admission;
mod crowds;
mod dns;
mod gateway;
mod long_keys;
mod pods;
mod requests;
mod searches;
mod streams;

use std::io::Read;
use std::path::PathBuf;
use std::time::Instant;

use futures::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_harness::{Failure, Kubectl, MemoryCap, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;
use super::steady::on_one_node;

pub const LONG: Scenario<World> = Scenario::apart("limits-tenfold", || on_one_node(1, try_all));

const CAP: u64 = 1 << 30;
const CAPPED: [&str; 4] = ["apiserver", "gateway-node-1", AGENT, "nodeproxy-node-1"];
const AGENT: &str = "nodeagent-node-1";

/// Each with the percentage of its amounts that is tried second. Requests to forget come first,
/// since each reads all of the history.
const GROUPS: [(&[Limit], usize); 9] = [
    (&searches::LIMITS, 1000),
    (&requests::LIMITS, 1000),
    (&long_keys::LIMITS, 1000),
    (&admission::LIMITS, 1000),
    (&gateway::LIMITS, 1000),
    (&dns::LIMITS, 1000),
    (&pods::LIMITS, 1000),
    (&streams::LIMITS, 1000),
    (&crowds::LIMITS, 110),
];

/// None if the request was served, or else the code and the text of its error.
type Rejection = Option<String>;

/// The unread body of a response, or the code and the text of an error.
type Begun = std::result::Result<Box<dyn Read>, String>;

struct Limit {
    name: &'static str,
    /// An amount at the limit, which is served.
    amount: usize,
    /// Words of the error for the larger amount. None if that is served too, later or in part.
    error: Option<&'static str>,
    send: fn(&Tenant, usize) -> Result<Rejection>,
}

/// Has the role `admin` in a namespace of the same name.
struct Tenant {
    name: String,
    /// The cluster's administrator, in that namespace.
    admin: Kubectl,
    registry: String,
    /// The file that names the node's name servers.
    resolver: PathBuf,
    agent_pid: i32,
}

impl Tenant {
    fn new(world: &World, name: String) -> Result<Self> {
        let admin = world.namespace(&name)?;
        admin.run(&format!(
            "create rolebinding team --clusterrole=admin --user={name}"
        ))?;
        eventually("the tenant has its rights", || {
            admin.run(&format!("--as={name} get roles"))
        })?;
        let (registry, cluster) = (world.registry()?.address().to_owned(), &world.cluster);
        let (resolver, agent_pid) = (cluster.resolver(), cluster.pid_of(AGENT)?);
        Ok(Self {
            name,
            admin,
            registry,
            resolver,
            agent_pid,
        })
    }

    /// Beyond the role `admin`, in all of the cluster.
    fn grant(&self, verb: &str, group: &str, resource: &str) -> Result<()> {
        let (name, rule) = (
            &self.name,
            json!({ "verbs": [verb], "apiGroups": [group], "resources": [resource] }),
        );
        let role = json!({ "metadata": { "name": name }, "rules": [rule] });
        self.admin.api.call(
            "POST",
            "/apis/rbac.authorization.k8s.io/v1/clusterroles",
            Some(&role),
        )?;
        self.admin.run(&format!(
            "create clusterrolebinding {name} --clusterrole={name} --user={name}"
        ))?;
        eventually("the tenant has the right", || {
            self.admin
                .run(&format!("--as={name} auth can-i {verb} {resource}"))
        })
        .map(drop)
    }

    fn path(&self, api: &str, rest: &str) -> String {
        format!("{api}/namespaces/{}/{rest}", self.name)
    }

    fn begin(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> Result<Begun> {
        let headers = [&[("Impersonate-User", self.name.as_str())], headers].concat();
        let (head, mut rest) = match self.admin.api.begin(method, path, &headers, body.as_ref()) {
            Ok(begun) => begun,
            // The server does not wait for the end of what is too large.
            Err(error) if error.is::<std::io::Error>() => {
                return Ok(Err(format!("too large, and closed: {error}")));
            }
            Err(error) => return Err(error),
        };
        if head.code < 300 {
            return Ok(Ok(Box::new(rest)));
        }
        let mut text = Vec::new();
        rest.read_to_end(&mut text)?;
        Ok(Err(format!(
            "{} {}",
            head.code,
            String::from_utf8_lossy(&text).replace(char::is_control, " ")
        )))
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> Result<Rejection> {
        match self.begin(method, path, headers, body)? {
            Ok(mut body) => Ok(std::io::copy(&mut body, &mut std::io::sink()).map(|_| None)?),
            Err(rejection) => Ok(Some(rejection)),
        }
    }

    fn post(&self, path: &str, body: &Value) -> Result<Rejection> {
        self.send(
            "POST",
            path,
            &[("Content-Type", "application/json")],
            body.to_string(),
        )
    }

    fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_reader(std::io::BufReader::new(
            self.begin("GET", path, &[], "")??,
        ))?)
    }

    /// Sends a request for each number on one connection, and demands this code of each response.
    fn many(
        &self,
        count: usize,
        at_once: usize,
        code: u16,
        request: impl Fn(usize) -> (http::request::Builder, Value),
    ) -> Result<()> {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(async {
                let stream = TokioIo::new(self.admin.api.connect_for_http2().await?);
                let (sender, connection) =
                    hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
                tokio::spawn(connection);
                let send = async |number| {
                    let (head, body) = request(number);
                    let head = head.header("Impersonate-User", &self.name);
                    let (head, body) = sender
                        .clone()
                        .send_request(head.body(body.to_string())?)
                        .await?
                        .into_parts();
                    let body = body.collect().await?.to_bytes();
                    if head.status == code {
                        Ok(())
                    } else {
                        Err(Failure::from(format!("{} {body:?}", head.status)))
                    }
                };
                futures::stream::iter(0..count)
                    .map(Ok)
                    .try_for_each_concurrent(at_once, send)
                    .await
            })
    }

    /// The head of a request for [`many`](Self::many). A PATCH is a merge patch.
    fn head(&self, method: &str, api: &str, rest: &str) -> http::request::Builder {
        let format = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let url = format!("https://{}{}", self.admin.api.address, self.path(api, rest));
        http::Request::builder()
            .method(method)
            .uri(url)
            .header("Content-Type", format)
    }
}

/// The first rejection, if there is one.
fn at_once(count: usize, send: impl Fn() -> Result<Rejection> + Sync) -> Result<Rejection> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..count).map(|_| scope.spawn(&send)));
        threads.into_iter().try_fold(None, |first, thread| {
            Ok(first.or(thread.join().map_err(|_| "a client panicked")??))
        })
    })
}

fn config_map(name: &str, bytes: usize) -> Value {
    json!({ "metadata": { "name": name }, "data": { "v": "x".repeat(bytes) } })
}

/// Since the last call, in MiB.
fn peak_memory(pid: i32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .ok_or("the process has ended")?;
    Ok(peak.trim_end_matches("kB").trim().parse::<u64>()? >> 10)
}

/// `LIMITS=plan,CEL` tries only those with one of these words in their names.
fn try_all(world: &mut World) -> Result<()> {
    let cap = MemoryCap::of_cluster(world.cluster.slot()?, CAP)?;
    let pids = CAPPED
        .iter()
        .map(|process| world.cluster.pid_of(process))
        .collect::<Result<Vec<_>>>()?;
    pids.iter()
        .try_for_each(|pid| std::fs::write(cap.processes(), pid.to_string()))?;
    let (chosen, mut wrong) = (std::env::var("LIMITS").unwrap_or_default(), Vec::new());
    let limits = GROUPS
        .iter()
        .flat_map(|(limits, percent)| limits.iter().map(move |limit| (limit, percent)));
    let limits =
        limits.filter(|(limit, _)| chosen.split(',').any(|words| limit.name.contains(words)));
    for (number, (limit, percent)) in limits.enumerate() {
        for (amount, error) in [
            (limit.amount, None),
            (limit.amount * percent / 100, limit.error),
        ] {
            let (tenant, started) = (
                Tenant::new(world, format!("t{number}-{amount}"))?,
                Instant::now(),
            );
            let outcome = (limit.send)(&tenant, amount);
            let is_right = match (&outcome, error) {
                (Ok(Some(rejection)), Some(words)) => rejection.contains(words),
                (outcome, error) => matches!((outcome, error), (Ok(None), None)),
            };
            assert!(
                cap.killed_nothing()?,
                "{} {amount}: a process was killed for lack of memory",
                limit.name
            );
            let peaks = pids
                .iter()
                .map(|&pid| peak_memory(pid))
                .collect::<Result<Vec<_>>>()?;
            let said = outcome.map_or_else(
                |error| format!("failed: {error}"),
                |it| it.unwrap_or("served".into()),
            );
            let line = format!(
                "{} {amount}: {:.1?}, peaks of {peaks:?} MiB, {said:.300}",
                limit.name,
                started.elapsed()
            );
            println!("{line}");
            wrong.extend((!is_right).then_some(line));
            tenant.admin.run(&format!(
                "delete namespace {} --wait=false --ignore-not-found",
                tenant.name
            ))?;
        }
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        Err(wrong.join("\n").into())
    }
}
