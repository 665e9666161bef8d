//! The cluster's settings for a poll, which reads them only when their file has changed.

use keelson_process::Stamps;

use super::{Cluster, Layout};

#[derive(Default)]
pub struct Followed {
    stamps: Stamps,
    cluster: Option<Cluster>,
}

impl Followed {
    /// None while they cannot be read.
    pub fn current(&mut self, layout: &Layout) -> Option<&Cluster> {
        if self.stamps.may_have_changed([layout.cluster_file()]) || self.cluster.is_none() {
            self.cluster = Cluster::demand(layout).ok();
        }
        self.cluster.as_ref()
    }
}
