//! `keelson keys`.

use crate::cluster::Cluster;
use crate::error::Result;
use crate::layout::Layout;

#[derive(clap::Subcommand)]
pub enum Action {}

pub async fn act(_layout: &Layout, _action: Option<Action>) -> Result<()> {
    Ok(())
}

/// Writes the key files that the API server needs. Called before the CA is made, by which it knows a new cluster.
pub fn ensure(_layout: &Layout, _cluster: &Cluster) -> Result<()> {
    Ok(())
}
