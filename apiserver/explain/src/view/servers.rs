//! Gathers what the API servers have lately seen, and keeps what the caller may know.

use std::net::SocketAddr;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::{Caller, PREFIX};
use apiserver_cluster::observed::{Access, Observed};
use apiserver_cluster::reach::{own, servers};
use apiserver_registry::user::User;
use http_body_util::{BodyExt as _, Limited};
use keelson_objects::status::{GroupResource, StatusError};
use keelson_process::BoxError;

use super::View;
use crate::objects::PODS;

const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_BYTES: usize = 16 << 20;

/// `GET why/observed`, by which API servers ask each other.
pub fn for_server(caller: &Caller) -> Result<Observed, StatusError> {
    match own::is_server(&caller.user) {
        true => Ok(Observed::of_this_server()),
        false => Err(StatusError::forbidden(
            &GroupResource::new("", "observed"),
            "",
            "it is for API servers",
        )),
    }
}

/// Collects the observations of all API servers that the caller may see. A watch is reported
/// without its namespace, user and pod if the caller may not list that namespace's pods.
pub fn observe(view: &View) -> Observed {
    let (cluster, mut all) = (&view.caller.cluster, Observed::of_this_server());
    let this = SocketAddr::new(
        cluster.settings().advertise_address,
        cluster.settings().secure_port,
    );
    for server in servers::published(cluster)
        .into_iter()
        .filter(|server| *server != this)
    {
        let cluster = cluster.clone();
        let asking = async move {
            let body =
                own::get_from_server(&cluster, server, &format!("{PREFIX}why/observed")).await?;
            Ok::<Observed, BoxError>(serde_json::from_slice(
                &Limited::new(body, MAX_BYTES).collect().await?.to_bytes(),
            )?)
        };
        match view.wait(TIMEOUT, async {
            asking.await.map_err(StatusError::internal)
        }) {
            Ok(Observed {
                denials,
                watches,
                webhooks,
            }) => {
                all.denials.extend(denials);
                all.watches.extend(watches);
                all.webhooks.extend(webhooks);
            }
            Err(_) => view.note(
                "Not seen on another API server: denied requests and webhooks (no response).",
            ),
        }
    }
    all.denials.retain(|it| view.may_observe(&it.namespace));
    all.webhooks
        .retain(|it| view.may_list((&it.what.group, &it.what.resource), &it.namespace));
    for watch in all
        .watches
        .iter_mut()
        .filter(|it| !view.may_list(PODS, &it.namespace))
    {
        (watch.namespace, watch.what.user, watch.what.pod) = Default::default();
    }
    all
}

/// Why the authorizer would deny a request of a service account in `namespace` now. None: it would
/// allow it.
pub fn denial(view: &View, namespace: &str, access: &Access) -> Option<String> {
    let groups = User::service_account_groups(namespace)
        .into_iter()
        .chain([User::AUTHENTICATED.to_owned()])
        .collect();
    let user = User {
        name: access.user.clone(),
        groups,
        ..User::default()
    };
    let (resource, subresource) = access
        .resource
        .split_once('/')
        .unwrap_or((&access.resource, ""));
    let info = match resource {
        "" => RequestInfo::of_path(&access.verb, &access.resource),
        _ => RequestInfo {
            verb: &access.verb,
            subresource,
            ..RequestInfo::get(&access.group, resource, &access.namespace, &access.name)
        },
    };
    let outcome = view
        .runtime
        .block_on(view.caller.cluster.evaluate(&user, &info));
    (!outcome.is_allowed()).then(|| outcome.reason().to_owned())
}
