//! The commands that work from a kubeconfig, with what only this machine can add to them.

mod support;
mod target;
mod trace;

use std::time::Duration;

use keelson_backup::trial;
use keelson_cli::explain::why;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::store::records;
use keelson_membership::duplicate;
use keelson_supervisor::{ends, hangs, runtime};
use keelson_terminal::{Error, Result, output};
use serde_json::Value;
pub use support::{print_machine_entries, support};
pub use target::Target;
pub use trace::trace_here;

use crate::doctor::disks;
use crate::installation::integrity;
use crate::status::damaged_store;
use crate::status::standing::refuse_stopped;

const HANG_POLL: Duration = Duration::from_secs(8);

pub async fn why(target: &Target, options: &why::Options) -> Result<()> {
    explain(target, why_with_notes(target, options).await)
}

async fn why_with_notes(target: &Target, options: &why::Options) -> Result<()> {
    let own = own_cluster(target);
    let remote = target.remote();
    let fetched = tokio::select! {
        fetched = why::fetch(&remote, options) => fetched,
        error = until_api_hangs(own.as_ref().map(|(layout, _)| layout)) => return Err(error),
    };
    let mut report = match (fetched, &own) {
        (Ok(report), _) => report,
        (Err(error), None) => return Err(error),
        // An API server whose store does not start cannot say so.
        (Err(error), Some((layout, cluster))) => {
            let error = damaged_store::failure(layout, cluster)
                .await
                .unwrap_or(error);
            return Err(error
                .listing(hangs::notes::hanging(layout))
                .listing(ends::repeated(layout))
                .listing(disks::without_inodes(layout, &cluster.node_names())));
        }
    };
    let told = report.to_string();
    if let (Some((layout, cluster)), None, Some(notes)) =
        (own, &options.object, report["notes"].as_array_mut())
    {
        let problems = [
            records::problems(&layout, &cluster),
            integrity::problems(&layout, &cluster),
        ];
        // The Node's conditions tell of hangs and ends too, but later, and only while the store
        // takes writes.
        let mut processes = [
            hangs::notes::hanging(&layout),
            hangs::notes::replaced(&layout),
            ends::recent(&layout),
        ]
        .concat();
        processes.retain(|line| !told.contains(line));
        let inodes = disks::without_inodes(&layout, &cluster.node_names());
        let problems =
            problems
                .into_iter()
                .chain([runtime::problems(&layout, &cluster), processes, inodes]);
        let problems = problems
            .flatten()
            .map(|problem| format!("On this machine, {problem}."));
        notes.extend(
            problems
                .chain(records::notes(&layout, &cluster))
                .map(Value::from),
        );
    }
    why::show(&report, target.given.output)
}

/// Spares the user the whole timeout of a request that a process of this machine holds up.
async fn until_api_hangs(layout: Option<&Layout>) -> Error {
    loop {
        tokio::time::sleep(HANG_POLL).await;
        let hanging = layout.map(hangs::notes::hanging).unwrap_or_default();
        if hanging
            .iter()
            .any(|line| line.starts_with("apiserver") || line.starts_with("raftstore"))
        {
            return Error::new("the API server does not respond")
                .listing(hanging)
                .hint("see `keelson status`");
        }
    }
}

/// The cluster on this machine, if it is the one that is asked, by its administrator.
fn own_cluster(target: &Target) -> Option<(Layout, Cluster)> {
    let layout = target
        .layout()
        .filter(|_| target.given.as_user.is_none() && target.given.context.is_none())?;
    let cluster = Cluster::load(&layout).ok()??;
    (target.remote().kubeconfigs().ok()?.first() == Some(&layout.kubeconfig("admin")))
        .then_some((layout, cluster))
}

/// Adds to the outcome of `keelson why` what only this machine knows.
fn explain(target: &Target, outcome: Result<()>) -> Result<()> {
    let local = target
        .layout()
        .and_then(|layout| Some((Cluster::load(&layout).ok()??, layout)));
    let is_meant = |(_, layout): &(Cluster, Layout)| {
        target
            .remote()
            .kubeconfigs()
            .is_ok_and(|files| files == [layout.kubeconfig("admin")])
    };
    // A worker has no kubeconfig of an administrator's.
    if let (Err(_), Some((_, layout))) = (
        &outcome,
        local.as_ref().filter(|(cluster, _)| !cluster.is_server()),
    ) {
        duplicate::refuse(layout)?;
    }
    let Some((cluster, layout)) = local.filter(is_meant) else {
        return outcome;
    };
    if cluster.is_trial {
        output::warn(format_args!("{}", trial::NOTICE));
    }
    outcome.map_err(|error| refuse_stopped(&layout, &cluster).err().unwrap_or(error))
}
