//! Keeps a client with an API server that works, and with what its kubeconfig says now: servers
//! come and go, and certificates are renewed, while a component runs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use keelson_grpc::api::{CallRequest, Target, Verb};

use crate::Error;
use crate::kubeconfig::Reader;
use crate::transport::Transport;

const AMONG_SEVERAL: Duration = Duration::from_secs(1);
/// With one server there is only the kubeconfig to follow.
const ALONE: Duration = Duration::from_secs(2);

/// Ends with the client.
pub(crate) async fn run(
    transport: Weak<Transport>,
    kubeconfig: Option<PathBuf>,
    user_agent: String,
) {
    keelson_process::supervised!(
        "api-failover",
        follow(&transport, kubeconfig.as_deref(), &user_agent)
    )
    .await
}

async fn follow(transport: &Weak<Transport>, kubeconfig: Option<&Path>, user_agent: &str) {
    let (mut reader, mut has_several) = (Reader::default(), true);
    loop {
        keelson_process::next_poll(if has_several { AMONG_SEVERAL } else { ALONE }).await;
        let Some(transport) = transport.upgrade() else {
            return;
        };
        if let Some(read) = kubeconfig.and_then(|path| reader.read_if_changed(path)) {
            let read = read.map_err(|error| Error::Configuration(error.to_string()));
            // A key may be new, and its certificate not yet.
            if let Err(error) = read.and_then(|read| transport.renew(read.into_options(user_agent)))
            {
                tracing::debug!(%error, "going on with the kubeconfig as it was");
            }
        }
        has_several = transport.choice.all().len() > 1;
        if has_several {
            transport
                .choice
                .look(&|server| Box::pin(responds(&transport, server)))
                .await;
            transport.close_unused();
        }
    }
}

/// Asks for an object that every cluster has and every component may read. A server that lacks its
/// store cannot respond.
pub(crate) async fn responds(transport: &Transport, server: Arc<str>) -> bool {
    let [version, resource, namespace, name] =
        ["v1", "services", "default", "kubernetes"].map(str::to_owned);
    let target = Some(Target {
        version,
        resource,
        namespace,
        name,
        ..Target::default()
    });
    let Ok(mut line) = transport.line(&server) else {
        return false;
    };
    let response = line
        .call(CallRequest {
            verb: Verb::Get.into(),
            target,
            ..CallRequest::default()
        })
        .await;
    response.is_ok_and(|response| response.get_ref().code < 500)
}
