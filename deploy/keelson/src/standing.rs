//! Where a machine stands in its cluster: its incarnation, and marks on one that must not start as it is.

use std::path::PathBuf;

use serde::Serialize;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::incarnation::{self, Contacts, Signed};
use crate::layout::Layout;
use crate::pki::Certificate;
use crate::{duplicate, output, remote, superseded, trial};

/// On a Node: `keelson node remove` asks its machine to stop for good.
pub const REMOVED: &str = "keelson.dev/removed";

#[derive(Clone, Copy)]
pub enum Mark {
    /// It has only some of the files of the cluster that it joins. `up` would make a second cluster with the same CA of them.
    Joining,
    Removed,
}

impl Mark {
    fn file(self, layout: &Layout) -> PathBuf {
        layout.configuration().join(match self {
            Mark::Joining => "joining",
            Mark::Removed => "removed",
        })
    }

    pub fn is_set(self, layout: &Layout) -> bool {
        self.file(layout).exists()
    }

    pub fn set(self, layout: &Layout) -> Result<()> {
        crate::files::write(&self.file(layout), b"", 0o600)
    }

    pub fn clear(self, layout: &Layout) -> Result<()> {
        crate::files::remove(&self.file(layout))
    }

    pub fn refuse(self, layout: &Layout) -> Result<()> {
        if self.is_set(layout) { Err(self.rejection()) } else { Ok(()) }
    }

    pub fn rejection(self) -> Error {
        match self {
            Mark::Joining => Error::new("a `keelson join` on this machine was cut short")
                .hint("type that command again; or give it up: keelson down --purge"),
            Mark::Removed => Error::new("this machine was a member of its cluster, and has been removed from it")
                .hint("join it again with a new token, which keeps its volumes; or delete all that it has: keelson down --purge"),
        }
    }
}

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

/// Adds to the outcome of `keelson why` what only this machine knows.
pub fn explain(options: &remote::Options, outcome: Result<()>) -> Result<()> {
    let local = options.layout().and_then(|layout| Some((Cluster::load(&layout).ok()??, layout)));
    let is_meant = |(_, layout): &(Cluster, Layout)| {
        options.kubeconfigs().is_ok_and(|files| files == [layout.kubeconfig("admin")])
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
