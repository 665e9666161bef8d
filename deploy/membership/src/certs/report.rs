//! What a machine says of its certificates, in annotations of its Nodes. A witness says it in the
//! registry of witnesses.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use keelson_client::Patch;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::pki::Certificate;
use keelson_machine::store::Access;
use keelson_machine::{api, files};
use keelson_terminal::{Error, Result, in_time};
use serde_json::json;

use crate::witness::registry;

const TRUSTS: &str = "keelson.dev/authorities";
const ENDS: &str = "keelson.dev/certificate-ends";
const TIMEOUT: Duration = Duration::from_secs(15);
const ALL_MACHINES: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);

#[derive(PartialEq, Eq)]
pub struct Report {
    /// The names of the CAs; the machine's certificates are of the first.
    pub trusts: String,
    /// A date.
    pub ends: String,
}

fn names(bundle: &str) -> String {
    Certificate::all(bundle)
        .into_iter()
        .map(|ca| ca.name)
        .collect::<Vec<_>>()
        .join(",")
}

/// True after a renewal that succeeded.
pub fn of_this_machine(layout: &Layout, cluster: &Cluster) -> Result<Report> {
    let ends = Certificate::read(layout, &cluster.identity_name())?
        .ends
        .strftime("%F")
        .to_string();
    Ok(Report {
        trusts: names(&files::text(&layout.pki_file("ca", "crt"))?),
        ends,
    })
}

/// Returns `None` until the witness has a certificate of the CA that signs now.
pub(super) fn of_witness(layout: &Layout, cluster: &Cluster) -> Option<(String, String)> {
    let Report { trusts, ends } = of_this_machine(layout, cluster).ok()?;
    let issuer = Certificate::read(layout, &cluster.identity_name())
        .ok()?
        .issuer;
    (trusts.split(',').next() == Some(&issuer)).then_some((trusts, ends))
}

pub async fn send(layout: &Layout, cluster: &Cluster, report: &Report) -> Result<()> {
    let nodes = api::client(layout)?.all::<Node>();
    let patch = Patch::Merge(
        json!({ "metadata": { "annotations": { TRUSTS: report.trusts, ENDS: report.ends } } }),
    );
    for node in cluster.node_names() {
        in_time(
            "note the certificates on the node",
            TIMEOUT,
            nodes.patch(&node, &patch),
        )
        .await?;
    }
    Ok(())
}

/// Returns the certificate report of each node, with the node's name. On a server, the witnesses
/// are included.
pub async fn all(layout: &Layout) -> Result<Vec<(String, Report)>> {
    let nodes = in_time(
        "ask the cluster",
        TIMEOUT,
        api::nodes(&api::client(layout)?),
    )
    .await?;
    let report = |node: Node| {
        let mut annotations = node.metadata.annotations.unwrap_or_default();
        let [trusts, ends] = [TRUSTS, ENDS].map(|key| {
            annotations
                .remove(key)
                .unwrap_or_else(|| "unknown".to_owned())
        });
        (
            node.metadata.name.unwrap_or_default(),
            Report { trusts, ends },
        )
    };
    Ok(nodes
        .into_iter()
        .map(report)
        .chain(of_witnesses(layout).await?)
        .collect())
}

async fn of_witnesses(layout: &Layout) -> Result<Vec<(String, Report)>> {
    let cluster = Cluster::demand(layout)?;
    if !cluster.is_server() || cluster.is_alone() {
        return Ok(Vec::new());
    }
    let (members, mut reports) = (Access::own(layout)?.members_now().await?, Vec::new());
    for witness in registry::all(layout).await? {
        // A machine whose join has failed has no member, and must not hold up a change of the CA.
        if members.iter().any(|member| witness.owns(member)) {
            let (trusts, ends) = witness
                .certificates
                .unwrap_or_else(|| ("unknown".to_owned(), "unknown".to_owned()));
            reports.push((witness.name, Report { trusts, ends }));
        }
    }
    Ok(reports)
}

pub async fn until_all_have(layout: &Layout, bundle: &str) -> Result<()> {
    let (wanted, started) = (names(bundle), Instant::now());
    loop {
        let behind = all(layout)
            .await?
            .into_iter()
            .filter(|(_, report)| report.trusts != wanted);
        let behind: Vec<String> = behind.map(|(node, _)| node).collect();
        if behind.is_empty() {
            return Ok(());
        }
        if started.elapsed() > ALL_MACHINES {
            return Err(Error::new(format!("these nodes have not taken the last step: {}", behind.join(", ")))
                .hint("start or upgrade their machines and see supervisor.log there; --force leaves them behind"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
