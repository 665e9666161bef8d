//! Writes of large objects run on threads of their own, a few for each tenant at a time.
//!
//! Decoding, merging and validating megabytes takes from milliseconds to seconds without a pause.
//! On a listener's thread that would hold up every request that shares the thread, leases too, and
//! no timeout could end the wait.

use std::pin::pin;
use std::sync::Arc;

use apiserver_auth::audit;
use apiserver_cluster::request::{Reply, Request};
use apiserver_pipeline::{Pipeline, refused};
use apiserver_registry::Verb;
use keelson_objects::status::StatusError;
use tokio::sync::oneshot;

use crate::gate::Gate;

/// The size in bytes from which a write is large, counting the body and the stored object together.
/// Below it, a request takes about a millisecond.
const LARGE: usize = 64 << 10;

/// The response, and the warnings of a request that failed.
type Outcome = (Result<Reply, StatusError>, Vec<String>);

impl Gate {
    /// Gives an authorized request to the pipeline.
    pub(crate) async fn execute(&self, request: Request) -> Outcome {
        if size(&self.pipeline, &request) < LARGE && !may_be_costly(&request) {
            return refused::gather(pin!(self.pipeline.serve(&request))).await;
        }
        let turn = self.tenants.large_write(&request.user).await;
        let (pipeline, runtime, scope) = (
            self.pipeline.clone(),
            self.runtime.clone(),
            audit::Scope::current(),
        );
        let (mut sender, receiver) = oneshot::channel();
        self.runtime.spawn_blocking(move || {
            // The turn lasts for as long as the thread is busy, also when the client has left.
            let _turn = turn;
            let served = async { refused::gather(pin!(pipeline.serve(&request))).await };
            let outcome = runtime.block_on(async {
                tokio::select! {
                    outcome = scope.run(served) => Some(outcome),
                    () = sender.closed() => None,
                }
            });
            if let Some(outcome) = outcome {
                drop(sender.send(outcome));
            }
        });
        receiver.await.unwrap_or_else(|_| {
            (
                Err(StatusError::internal("the request's thread failed")),
                Vec::new(),
            )
        })
    }
}

/// Aliases make a large object of a little YAML, and a short regular expression in a device's
/// selector can take long to compile.
fn may_be_costly(
    Request {
        kind,
        body,
        subresource,
        ..
    }: &Request,
) -> bool {
    let has = |text: &[u8]| body.bytes.windows(text.len()).any(|window| window == text);
    let has_selectors = &*kind.group == "resource.k8s.io" && subresource.is_empty();
    (body.content_type.ends_with("yaml") && has(b"&") && has(b"*"))
        || (has_selectors && (has(b"matches") || has(b"find") || has(b"\\")))
}

fn size(pipeline: &Arc<Pipeline>, request: &Request) -> usize {
    let is_change = matches!(request.verb, Verb::Update | Verb::Patch | Verb::Delete);
    let stored = is_change
        .then(|| {
            pipeline
                .cache
                .get(&request.kind, &request.namespace, &request.name)
        })
        .flatten();
    request.body.bytes.len() + stored.map_or(0, |stored| stored.json_length())
}
