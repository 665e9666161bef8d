//! The agent's part of fast failover: it binds pods to the node's lease, supervises the guard, and
//! refuses the traffic of fenced pods.

mod bindings;
mod conditions;
mod supervision;
mod traffic;

use bindings::Binder;
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::informer::Informer;
use keelson_process::{BoxError, supervised};
use nodeagent_pods::context::Context;
use supervision::Supervisor;

use crate::options::Options;

pub async fn run(
    context: &Context,
    options: &Options,
    pods: &Informer<Pod>,
    nodes: &Informer<Node>,
) -> Result<(), BoxError> {
    let guard = Supervisor::new(context.clone(), options)?;
    let binder = Binder {
        context,
        pods,
        nodes,
        guard: &guard,
    };
    let traffic = async {
        // Another CNI plugin may give a fenced pod's address to a pod on another node.
        if !options.cni_bridge.is_empty() {
            supervised!("fenced-traffic", traffic::run(nodes)).await;
        }
    };
    let all = async {
        tokio::join!(
            supervised!("guard", guard.run()),
            supervised!("fencing", binder.run()),
            traffic
        )
    };
    context
        .process
        .shutdown
        .token()
        .run_until_cancelled(all)
        .await;
    Ok(())
}
