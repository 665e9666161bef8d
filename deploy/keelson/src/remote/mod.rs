//! The commands that work from a kubeconfig, with what only this machine can add to them.

mod support;
mod target;
mod trace;

use keelson_cli::explain::why;
use keelson_cli::{Result, output};
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::store::records;
use keelson_supervisor::{duplicate, runtime};
use serde_json::Value;

use crate::backup::trial;
use crate::host::integrity;
use crate::status::damaged_store;
use crate::status::standing::refuse_stopped;

pub use support::support;
pub use target::Target;
pub use trace::trace_here;

pub async fn why(target: &Target, options: &why::Options) -> Result<()> {
    explain(target, why_with_notes(target, options).await)
}

async fn why_with_notes(target: &Target, options: &why::Options) -> Result<()> {
    let own = own_cluster(target);
    let mut report = match (why::fetch(&target.remote(), options).await, &own) {
        (Ok(report), _) => report,
        (Err(error), None) => return Err(error),
        // An API server whose store does not start cannot say so.
        (Err(error), Some((layout, cluster))) => {
            return Err(damaged_store::failure(layout, cluster).await.unwrap_or(error));
        }
    };
    if let (Some((layout, cluster)), None, Some(notes)) = (own, &options.object, report["notes"].as_array_mut()) {
        let problems = [records::problems(&layout, &cluster), integrity::problems(&layout, &cluster)];
        let problems = problems.into_iter().chain([runtime::problems(&layout, &cluster)]);
        let problems = problems.flatten().map(|problem| format!("On this machine, {problem}."));
        notes.extend(problems.chain(records::notes(&layout, &cluster)).map(Value::from));
    }
    why::show(&report, target.given.output)
}

/// The cluster on this machine, if it is the one that is asked, by its administrator.
fn own_cluster(target: &Target) -> Option<(Layout, Cluster)> {
    let layout = target.layout().filter(|_| target.given.as_user.is_none() && target.given.context.is_none())?;
    let cluster = Cluster::load(&layout).ok()??;
    (target.remote().kubeconfigs().ok()?.first() == Some(&layout.kubeconfig("admin"))).then_some((layout, cluster))
}

/// Adds to the outcome of `keelson why` what only this machine knows.
fn explain(target: &Target, outcome: Result<()>) -> Result<()> {
    let local = target.layout().and_then(|layout| Some((Cluster::load(&layout).ok()??, layout)));
    let is_meant = |(_, layout): &(Cluster, Layout)| {
        target.remote().kubeconfigs().is_ok_and(|files| files == [layout.kubeconfig("admin")])
    };
    // A worker has no kubeconfig of an administrator's.
    if let (Err(_), Some((_, layout))) = (&outcome, local.as_ref().filter(|(cluster, _)| !cluster.is_server())) {
        duplicate::refuse(layout)?;
    }
    let Some((cluster, layout)) = local.filter(is_meant) else { return outcome };
    if cluster.is_trial {
        output::warn(format_args!("{}", trial::NOTICE));
    }
    outcome.map_err(|error| refuse_stopped(&layout, &cluster).err().unwrap_or(error))
}
