//! The workloads, which are the same for both clusters. Their image is on the node.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use http::Method;
use keelson_harness::Result;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::super::api::namespace;
use super::cpu::Times;
use super::figures::{Cost, Figure, Wait};
use super::memory;
use crate::connection::{Connection, Server};
use crate::crowd::Write;
use crate::watch::Watch;

pub const IMAGE: &str = "docker.io/library/peer:1";
const NAMESPACE: &str = "bench";
const PODS: &str = "/api/v1/namespaces/bench/pods";
const SERVICES: &str = "/api/v1/namespaces/bench/services";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/bench/deployments";
const JOBS: &str = "/apis/batch/v1/namespaces/bench/jobs";
/// The small Deployment is measured so often, since it meets upstream's timers at any phase.
const ROUNDS: usize = 5;
/// A connection that is opened before the Service has its rules gets no response.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(100);
/// Between requests that find nobody new: the asking must not take the CPU from the cluster.
const PAUSE: Duration = Duration::from_millis(1);
const MAX_WAIT: Duration = Duration::from_secs(120);
/// The default period of probes. A node at rest is watched for a multiple of it, so that each probe
/// runs equally often.
const PROBE_PERIOD_SECONDS: u64 = 10;
/// A node goes on working for a while after the API shows that its pods have started or are gone.
const AFTERMATH: Duration = Duration::from_secs(5);
/// The node's range has 253 addresses, and the Job needs some.
const MAX_RUNNING_BESIDE_JOB: usize = 200;

/// A node at rest is watched for so many `periods` of its probes.
pub async fn run(server: &Server, pods: usize, periods: u64) -> Result<()> {
    let rest = Duration::from_secs(PROBE_PERIOD_SECONDS * periods.max(1));
    let mut steps = Steps {
        server,
        connection: namespace(server, NAMESPACE).await?,
        answered: HashSet::new(),
        rest,
    };
    // The first pod waits for the node, and for its bridge.
    steps.deploy("warm", 1, container()).await?;
    steps.remove("warm").await?;
    let mut small = Vec::new();
    for round in 0..ROUNDS {
        let name = format!("small-{round}");
        small.push(Wait::of(steps.deploy(&name, 3, container())).await?);
        steps.remove(&name).await?;
    }
    small.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
    Figure::Wait(small.swap_remove(ROUNDS / 2)).report("a Deployment of 3, until all answer");

    // These come before the large workloads, whose garbage would count as memory.
    steps.report_rest("no pods").await?;
    steps.deploy("probed", pods, probed_container()).await?;
    steps
        .report_rest(&format!("{pods} pods with probes"))
        .await?;
    steps.remove("probed").await?;
    steps.settle().await?;

    report_wait(
        format!("a Deployment of {pods}, until all answer"),
        steps.deploy("large", pods, container()),
    )
    .await?;
    report_wait(
        format!("a rollout of {pods}, until all new pods answer"),
        steps.roll("large", pods),
    )
    .await?;
    steps.remove("large").await?;

    for (name, running) in [
        ("few", pods.div_ceil(10)),
        ("many", (pods * 2).min(MAX_RUNNING_BESIDE_JOB)),
    ] {
        steps.deploy(name, running, container()).await?;
        let cost = steps.job_pod_cost(name, pods.div_ceil(2), running).await?;
        Figure::Cost(cost).report(&format!(
            "a pod of a Job beside {running} running: CPU time"
        ));
        steps.remove(name).await?;
    }
    steps.settle().await?;

    // This comes last, since its pods are not removed.
    let (completions, parallelism) = (pods * 10, pods.div_ceil(2));
    let what = format!("a Job of {completions} pods, {parallelism} at a time");
    report_wait(what, steps.job("short", completions, parallelism)).await
}

async fn report_wait(what: String, work: impl Future<Output = Result<()>>) -> Result<()> {
    Figure::Wait(
        Wait::of(work)
            .await
            .map_err(|error| format!("{what}: {error}"))?,
    )
    .report(&what);
    Ok(())
}

fn container() -> Value {
    json!({ "name": "c", "image": IMAGE })
}

/// The timeouts are long, so that no probe fails while all pods start at once.
fn probed_container() -> Value {
    let mut container = container();
    container["livenessProbe"] =
        json!({ "httpGet": { "port": 80 }, "timeoutSeconds": PROBE_PERIOD_SECONDS });
    container["readinessProbe"] =
        json!({ "exec": { "command": ["true"] }, "timeoutSeconds": PROBE_PERIOD_SECONDS });
    container
}

struct Steps<'a> {
    server: &'a Server,
    connection: Connection,
    /// The names of all pods that have ever answered.
    answered: HashSet<String>,
    /// How long a node at rest is watched.
    rest: Duration,
}

impl Steps<'_> {
    async fn report_rest(&mut self, what: &str) -> Result<()> {
        let percent = self.cpu_at_rest().await?.scaled(100.0);
        Figure::Cost(Cost::new("% of a core", percent.by_part()))
            .report(&format!("at rest with {what}: CPU"));
        Figure::Cost(Cost::new("MB", memory::by_part()?))
            .report(&format!("at rest with {what}: memory (PSS)"));
        Ok(())
    }

    /// Returns the CPU time of one second.
    async fn cpu_at_rest(&mut self) -> Result<Times> {
        self.settle().await?;
        let rest = Wait::of(self.pause(self.rest)).await?;
        Ok(rest.cpu.scaled(1.0 / rest.seconds))
    }

    /// Returns the CPU time of one pod from its creation to its deletion, without what the node
    /// takes at rest in that time.
    async fn job_pod_cost(
        &mut self,
        name: &str,
        completions: usize,
        running: usize,
    ) -> Result<Cost> {
        let at_rest = self.cpu_at_rest().await?;
        let work = async {
            self.job(name, completions, completions.div_ceil(10))
                .await?;
            Write::Delete(format!("{JOBS}/{name}?propagationPolicy=Background"))
                .send(&mut self.connection)
                .await?;
            self.until_pods_left(running).await?;
            self.settle().await
        };
        let job = Wait::of(work).await?;
        let added = job.cpu.since(at_rest.scaled(job.seconds));
        Ok(Cost::new(
            "ms",
            added.scaled(1000.0 / completions as f64).by_part(),
        ))
    }

    /// The kubelet removes the sandboxes of deleted pods once a minute, which the default of `rest`
    /// covers.
    async fn settle(&mut self) -> Result<()> {
        self.pause(self.rest + AFTERMATH).await
    }

    /// Connects again afterwards, since the server may close an idle connection.
    async fn pause(&mut self, duration: Duration) -> Result<()> {
        sleep(duration).await;
        self.connection = self.server.connect().await?;
        Ok(())
    }

    async fn deploy(&mut self, name: &str, replicas: usize, container: Value) -> Result<()> {
        let (metadata, labels) = (json!({ "name": name }), json!({ "app": name }));
        let service = json!({ "metadata": metadata, "spec": { "selector": labels, "ports": [{ "port": 80 }] } });
        let template =
            json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
        let spec = json!({ "replicas": replicas, "selector": { "matchLabels": labels }, "template": template });
        Write::Create(SERVICES.into(), service)
            .send(&mut self.connection)
            .await?;
        self.change(
            name,
            replicas,
            Write::Create(
                DEPLOYMENTS.into(),
                json!({ "metadata": metadata, "spec": spec }),
            ),
        )
        .await
    }

    async fn roll(&mut self, name: &str, replicas: usize) -> Result<()> {
        let patch = json!({ "spec": { "template": { "metadata": { "annotations": { "version": "2" } } } } });
        self.change(
            name,
            replicas,
            Write::Patch(format!("{DEPLOYMENTS}/{name}"), patch),
        )
        .await
    }

    /// Returns when the Deployment is complete, and each of its new pods has answered through the
    /// Service.
    async fn change(&mut self, name: &str, replicas: usize, write: Write) -> Result<()> {
        let mut deployments = Watch::from_now(self.server, DEPLOYMENTS).await?;
        write.send(&mut self.connection).await?;
        let is_complete = |deployment: &Value| {
            let (status, wanted) = (&deployment["status"], &deployment["spec"]["replicas"]);
            status["observedGeneration"] == deployment["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "availableReplicas"]
                    .iter()
                    .all(|count| status[count] == *wanted)
        };
        deployments.until(1, is_complete).await?;
        let service = self.get(&format!("{SERVICES}/{name}")).await?;
        let address = SocketAddr::new(
            service["spec"]["clusterIP"]
                .as_str()
                .unwrap_or_default()
                .parse()?,
            80,
        );
        let (wanted, begin) = (self.answered.len() + replicas, Instant::now());
        while self.answered.len() < wanted {
            let pod = timeout(REQUEST_TIMEOUT, ask(address)).await.ok().flatten();
            if !pod.is_some_and(|pod| self.answered.insert(pod)) {
                sleep(PAUSE).await;
            }
            if begin.elapsed() > MAX_WAIT {
                return Err(format!(
                    "{} pods do not answer at {address}",
                    wanted - self.answered.len()
                )
                .into());
            }
        }
        Ok(())
    }

    /// Returns when no pod is left.
    async fn remove(&mut self, name: &str) -> Result<()> {
        for collection in [DEPLOYMENTS, SERVICES] {
            Write::Delete(format!("{collection}/{name}"))
                .send(&mut self.connection)
                .await?;
        }
        self.until_pods_left(0).await
    }

    async fn until_pods_left(&mut self, wanted: usize) -> Result<()> {
        let list = self.get(PODS).await?;
        let version = list["metadata"]["resourceVersion"]
            .as_str()
            .unwrap_or_default();
        let mut pods = Watch::from(self.server, PODS, version).await?;
        let mut left = list["items"].as_array().map_or(0, Vec::len);
        while left > wanted {
            let event = timeout(MAX_WAIT, pods.next())
                .await
                .map_err(|_| format!("{} pods do not end", left - wanted))??;
            left = left + usize::from(event["type"] == "ADDED")
                - usize::from(event["type"] == "DELETED");
        }
        Ok(())
    }

    async fn job(&mut self, name: &str, completions: usize, parallelism: usize) -> Result<()> {
        let pod = json!({ "restartPolicy": "Never", "containers": [{ "name": "c", "image": IMAGE, "command": ["true"] }] });
        let spec = json!({ "completions": completions, "parallelism": parallelism, "template": { "spec": pod } });
        let mut jobs = Watch::from_now(self.server, JOBS).await?;
        Write::Create(
            JOBS.into(),
            json!({ "metadata": { "name": name }, "spec": spec }),
        )
        .send(&mut self.connection)
        .await?;
        jobs.until(1, |job| job["status"]["completionTime"].is_string())
            .await
    }

    async fn get(&mut self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(
            &self.connection.call(Method::GET, path, "").await?,
        )?)
    }
}

/// The name of the pod that answers.
async fn ask(address: SocketAddr) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await.ok()?, String::new());
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    Some(
        response
            .split_once("\r\n\r\n")?
            .1
            .split_once(' ')?
            .0
            .to_owned(),
    )
}
