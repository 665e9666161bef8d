//! The shapes of upstream's scheduler_perf: pods are made as quickly as the API server takes them,
//! until all are bound.

use std::time::{Duration, Instant};

use keelson_harness::{Cluster, Result, run};
use serde_json::{Value, json};

use super::super::api::namespace;
use super::nodes;
use crate::connection::Server;
use crate::crowd::{self, Write};
use crate::memory::cpu_time;
use crate::table::Table;
use crate::watch::Watch;

const ZONE: &str = "topology.kubernetes.io/zone";
const CHURN: Duration = Duration::from_millis(100);

pub struct Shape {
    name: &'static str,
    /// Pods for each ten nodes.
    pods: usize,
    change: fn(&mut Value),
    beside: Beside,
}

#[derive(PartialEq)]
enum Beside {
    Nothing,
    /// A node comes and goes all the time.
    Churn,
    /// Less important pods have taken every node.
    Victims,
}

pub static ALL: [Shape; 6] = [
    Shape {
        name: "basic",
        pods: 10,
        change: |_| {},
        beside: Beside::Nothing,
    },
    Shape {
        name: "affinity",
        pods: 4,
        change: |spec| require(spec, "podAffinity", ZONE),
        beside: Beside::Nothing,
    },
    Shape {
        name: "anti-affinity",
        pods: 4,
        change: |spec| require(spec, "podAntiAffinity", "kubernetes.io/hostname"),
        beside: Beside::Nothing,
    },
    Shape {
        name: "spread",
        pods: 4,
        change: spread,
        beside: Beside::Nothing,
    },
    Shape {
        name: "churn",
        pods: 4,
        change: |_| {},
        beside: Beside::Churn,
    },
    Shape {
        name: "preemption",
        pods: 1,
        change: urgent,
        beside: Beside::Victims,
    },
];

fn require(spec: &mut Value, kind: &str, topology: &str) {
    let term = json!({ "labelSelector": { "matchLabels": { "app": "measured" } }, "topologyKey": topology });
    spec["affinity"][kind]["requiredDuringSchedulingIgnoredDuringExecution"] = json!([term]);
}

fn spread(spec: &mut Value) {
    spec["topologySpreadConstraints"] = json!([{ "maxSkew": 5, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": { "app": "measured" } } }]);
}

fn urgent(spec: &mut Value) {
    spec["priorityClassName"] = "system-cluster-critical".into();
    spec["containers"][0]["resources"]["requests"]["cpu"] = "3".into();
}

/// The pods stay, so each shape meets those of the shapes before it.
pub async fn measure(
    cluster: &Cluster,
    server: &Server,
    shape: &'static Shape,
    nodes: usize,
    table: &mut Table,
) -> Result<()> {
    let name = format!("bench-{}-{nodes}", shape.name);
    namespace(server, &name).await?;
    let path = crowd::pods(&name);
    if shape.beside == Beside::Victims {
        let path = path.clone();
        crowd::write(server, 0..nodes, move |number| {
            let mut pod = crowd::pod(&format!("victim-{number}"), "victim", "2");
            pod["spec"]["nodeName"] = nodes::name(number).into();
            vec![Write::Create(path.clone(), pod)]
        })
        .await?;
    }
    let pods = nodes * shape.pods / 10;
    let mut watch = Watch::from_now(server, &path).await?;
    let make = move |number| {
        let mut pod = crowd::pod(&format!("pod-{number}"), "measured", "100m");
        (shape.change)(&mut pod["spec"]);
        vec![Write::Create(path.clone(), pod)]
    };
    let is_bound = |pod: &Value| {
        pod["metadata"]["labels"]["app"] == "measured" && pod["spec"]["nodeName"].is_string()
    };
    let decided = deciding_time(cluster)?;
    let (begin, before) = (Instant::now(), cpu_time(cluster, "scheduler")?);
    let placing = async {
        tokio::try_join!(
            crowd::write(server, 0..pods, make),
            watch.until(pods, is_bound)
        )
    };
    tokio::select! {
        placed = placing => placed.map(drop)?,
        failed = churn(server, nodes), if shape.beside == Beside::Churn => failed?,
    }
    let times = [
        cpu_time(cluster, "scheduler")?.saturating_sub(before),
        begin.elapsed(),
        deciding_time(cluster)?.saturating_sub(decided),
    ];
    let [own, whole, deciding] = times.map(|time| pods as f64 / time.as_secs_f64());
    let text = format!(
        "{deciding:.0} per second of choosing nodes, {own:.0} per second of the scheduler's CPU time, {whole:.0} per second of wall time"
    );
    table.add(format!("pods bound, {}, {nodes} nodes", shape.name), text);
    Ok(())
}

/// What the scheduler has taken to choose nodes and victims, by its own clock.
fn deciding_time(cluster: &Cluster) -> Result<Duration> {
    let port = match cluster.slot()? {
        0 => 10_259,
        slot => 21_003 + slot * 100,
    };
    let authority = cluster
        .configuration()
        .join("pki/ca.crt")
        .display()
        .to_string();
    let page = run(
        "curl",
        &[
            "--silent",
            "--cacert",
            &authority,
            &format!("https://127.0.0.1:{port}/metrics"),
        ],
        None,
    )?
    .stdout;
    let sum = page
        .lines()
        .find_map(|line| line.split_once("deciding_seconds_sum "));
    Ok(Duration::from_secs_f64(
        sum.ok_or("the scheduler tells no time of deciding")?
            .1
            .parse()?,
    ))
}

/// Until it fails. The measured pods do not select the node, so none is lost with it.
async fn churn(server: &Server, number: usize) -> Result<()> {
    let mut connection = server.connect().await?;
    let mut node = nodes::node(number);
    node["metadata"]["labels"]["played"] = "briefly".into();
    loop {
        Write::Create(nodes::PATH.into(), node.clone())
            .send(&mut connection)
            .await?;
        tokio::time::sleep(CHURN).await;
        Write::Delete(format!("{}/{}", nodes::PATH, nodes::name(number)))
            .send(&mut connection)
            .await?;
    }
}
