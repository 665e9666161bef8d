//! `keelson keys`.

use crate::error::Result;
use crate::layout::Layout;

#[derive(clap::Subcommand)]
pub enum Action {}

pub async fn act(_layout: &Layout, _action: Option<Action>) -> Result<()> {
    Ok(())
}
