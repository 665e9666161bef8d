//! Where a machine stands in its cluster: its incarnation, and whether it is a trial, superseded or a duplicate.

use keelson_cli::Result;
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::duplicate;
use keelson_supervisor::incarnation::{self, Contacts, Signed, superseded};
use keelson_supervisor::pki::Certificate;
use serde::Serialize;

use crate::backup::trial;

/// The part of `keelson status`.
#[derive(Default, Serialize)]
pub struct Standing {
    incarnation: u64,
    trial: bool,
    superseded: bool,
    duplicate: bool,
    #[serde(skip)]
    pub lines: Vec<String>,
    #[serde(skip)]
    pub problems: Vec<String>,
}

impl Standing {
    pub fn of(layout: &Layout, cluster: &Cluster) -> Result<Standing> {
        let incarnation = incarnation::current(layout, cluster)?;
        let mut standing = Standing { incarnation, trial: cluster.is_trial, ..Standing::default() };
        standing.lines.extend(cluster.is_trial.then(|| trial::NOTICE.to_owned()));
        if let Err(error) = superseded::refuse(layout, cluster) {
            standing.superseded = true;
            standing.problems.push(error.to_string());
        }
        if let Err(error) = duplicate::refuse(layout) {
            standing.duplicate = true;
            standing.problems.push(error.to_string());
        }
        let statements = incarnation::statements(layout)?;
        let Some(own) = statements.iter().filter_map(Signed::read).find(|it| it.incarnation == incarnation) else {
            return Ok(standing);
        };
        standing.lines.push(format!("Incarnation {incarnation}: {own}"));
        let untold = Contacts::load(layout).untold;
        if cluster.is_server() && !untold.is_empty() {
            let some: Vec<String> = untold.iter().take(8).map(|machine| machine.address.to_string()).collect();
            let more = if untold.len() > some.len() { ", ..." } else { "" };
            standing.lines.push(format!("Machines from before that have not confirmed it: {}{more}", some.join(", ")));
        }
        if !cluster.is_server() && Certificate::read(layout, &cluster.node_names()[0])?.incarnation != incarnation {
            standing.problems.push(format!(
                "the cluster was {own}, and has not given this worker a certificate yet; if that lasts, join it again with a new token"
            ));
        }
        Ok(standing)
    }
}

/// Fails on a machine that stays stopped.
pub fn refuse_stopped(layout: &Layout, cluster: &Cluster) -> Result<()> {
    duplicate::refuse(layout).and_then(|()| superseded::refuse(layout, cluster))
}
