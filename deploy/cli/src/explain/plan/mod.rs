//! `keelson plan`: what would follow from an action. It takes kubectl's arguments, and fails if
//! something would be stuck or lost.

mod apply;
mod delete;
mod drain;
mod files;
mod report;

use clap::{Args, Subcommand};
use keelson_remote::Remote;
use keelson_terminal::Result;
use serde_json::json;

/// Say what a drain, the loss of a node, a deletion or an apply would lead to, and change nothing.
/// Exits with an error if something would be stuck, or if a drain, a deletion or an apply would
/// destroy data
#[derive(Subcommand)]
pub enum Action {
    /// What `kubectl drain --ignore-daemonsets` would do
    Drain(Untimed<drain::Drain>),
    /// What would happen if this node failed and did not come back
    Lose { node: String },
    /// What `kubectl delete` would do
    Delete(Untimed<delete::Delete>),
    /// What `kubectl apply` would do
    Apply(Untimed<apply::Apply>),
}

// A plan leaves time out. It takes these flags and ignores them, so that a command line of kubectl
// can be pasted.
#[derive(Args)]
pub struct Untimed<Options: Args> {
    #[command(flatten)]
    options: Options,
    #[arg(long = "timeout", hide = true)]
    _timeout: Option<String>,
    #[arg(long = "grace-period", hide = true, allow_negative_numbers = true)]
    _grace_period: Option<i64>,
    #[arg(long = "wait", hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    _wait: Option<bool>,
}

pub async fn plan(options: &keelson_remote::Options, action: Action) -> Result<()> {
    let (remote, namespace_flag) = (
        Remote::connect(options).await?,
        options.namespace.as_deref(),
    );
    let is_avoidable = !matches!(action, Action::Lose { .. });
    let report = match action {
        Action::Drain(drain) => drain.options.plan(&remote).await?,
        Action::Lose { node } => {
            report::request(
                &remote,
                json!({ "action": "lose", "node": drain::node_name(&node) }),
            )
            .await?
        }
        Action::Delete(delete) => delete.options.plan(&remote, namespace_flag).await?,
        Action::Apply(apply) => apply.options.plan(&remote, namespace_flag).await?,
    };
    report.print(options.output, is_avoidable)
}
