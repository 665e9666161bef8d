//! Upstream's token cleaner and bootstrap signer: deletes bootstrap tokens that have expired, and
//! signs the cluster-info ConfigMap with the others. Several servers may do so side by side: every
//! write names the resourceVersion that it saw.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::authentication::bootstrap::token;
use apiserver_auth::authentication::bootstrap::token::{NAMESPACE, SECRET_TYPE, Token};
use apiserver_cluster::Cluster;
use apiserver_cluster::certificates::bundle;
use apiserver_cluster::request::Request;
use apiserver_registry::{Kind, Verb};
use apiserver_validation::fields::Fields;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

const PUBLIC_NAMESPACE: &str = "kube-public";
const CLUSTER_INFO: &str = "cluster-info";
/// The prefix of the cluster-info keys that hold signatures. The token's ID follows it.
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The pause after each sync, so that a burst of changes causes only one more.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// Deletes expired bootstrap tokens and, if `is_enabled`, keeps cluster-info signed. Runs until the
/// future is dropped.
pub async fn keep(cluster: &Cluster, is_enabled: bool) {
    let find = |resource| {
        cluster
            .registry()
            .served_resource("", resource)
            .expect("a built-in kind")
    };
    let (secrets, config_maps) = (find("secrets"), find("configmaps"));
    let (mut secret_changes, mut config_map_changes) = (
        cluster.cache().changes(&secrets),
        cluster.cache().changes(&config_maps),
    );
    loop {
        secret_changes.mark_unchanged();
        config_map_changes.mark_unchanged();
        let ca_changed = bundle::changed(cluster, bundle::agreed);
        let tokens = tokens(cluster, &secrets);
        let mut outcome = delete_expired(cluster, &secrets, &tokens).await;
        if is_enabled {
            outcome = outcome.and(sign_cluster_info(cluster, &config_maps, &tokens).await);
        }
        let now = Timestamp::now();
        let ends = tokens.iter().filter_map(token::expiration);
        let mut next = ends
            .filter_map(|end| end.duration_since(now).try_into().ok())
            .fold(SYNC_INTERVAL, Duration::min);
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot sync the bootstrap tokens");
            next = next.min(RETRY_DELAY);
        }
        tokio::time::sleep(DEBOUNCE).await;
        tokio::select! {
            _ = secret_changes.changed() => {}
            _ = config_map_changes.changed(), if is_enabled => {}
            () = ca_changed, if is_enabled => {}
            () = tokio::time::sleep(next) => {}
        }
    }
}

/// Returns the cached Secrets of kube-system that have the bootstrap token type.
fn tokens(cluster: &Cluster, secrets: &Kind) -> Vec<Value> {
    let snapshot = cluster.cache().snapshot(secrets);
    let of_type = snapshot
        .in_namespace(NAMESPACE)
        .filter(|entry| entry.field(secrets, "type") == Some(SECRET_TYPE));
    of_type.filter_map(|entry| entry.value().ok()).collect()
}

async fn delete_expired(
    cluster: &Cluster,
    secrets: &Arc<Kind>,
    tokens: &[Value],
) -> Result<(), StatusError> {
    let mut outcome = Ok(());
    for stored in tokens
        .iter()
        .filter(|stored| meta::deletion_timestamp(stored).is_none())
    {
        if token::expiration(stored).is_some_and(|end| end <= Timestamp::now()) {
            let options =
                json!({ "preconditions": { "resourceVersion": meta::resource_version(stored) } });
            let request = Request::own(Verb::Delete, secrets, NAMESPACE, meta::name(stored));
            outcome = outcome.and(write(cluster, request, &options).await);
        }
    }
    outcome
}

/// Creates the cluster-info ConfigMap if it is missing. Otherwise updates its CA, and its signature
/// for each valid signing token.
async fn sign_cluster_info(
    cluster: &Cluster,
    config_maps: &Arc<Kind>,
    tokens: &[Value],
) -> Result<(), StatusError> {
    let request = |verb| Request::own(verb, config_maps, PUBLIC_NAMESPACE, CLUSTER_INFO);
    let Some(entry) = cluster
        .cache()
        .get(config_maps, PUBLIC_NAMESPACE, CLUSTER_INFO)
    else {
        // At a cluster's first start, the namespace is being created concurrently.
        if cluster
            .cached("", "namespaces", "", PUBLIC_NAMESPACE)
            .is_none()
        {
            return Err(StatusError::service_unavailable(
                "the namespace kube-public does not exist yet",
            ));
        }
        return write(cluster, request(Verb::Create), &cluster_info(cluster)?).await;
    };
    let before = entry.value()?;
    let Some(content) = before.at(&["data", "kubeconfig"]).as_str() else {
        return Ok(());
    };
    let content = &bundle::agreed(cluster)
        .and_then(|bundle| with_authorities(content, &bundle))
        .unwrap_or(content.to_owned());
    let mut data = before.map("data").cloned().unwrap_or_default();
    data.insert("kubeconfig".to_owned(), content.as_str().into());
    data.retain(|key, _| !key.starts_with(SIGNATURE_PREFIX));
    for token in tokens
        .iter()
        .filter_map(|stored| Token::valid(stored, Timestamp::now()))
    {
        data.extend(
            token
                .signature(content)
                .map(|signature| (format!("{SIGNATURE_PREFIX}{}", token.id), signature.into())),
        );
    }
    let mut after = before.clone();
    after["data"] = data.into();
    if after == before {
        Ok(())
    } else {
        write(cluster, request(Verb::Update), &after).await
    }
}

/// Returns the kubeconfig with its CA data updated to `bundle`, or `None` if there is nothing to
/// update. The rest is kept as it is written, because an administrator may have edited it.
fn with_authorities(kubeconfig: &str, bundle: &str) -> Option<String> {
    let parsed: Value =
        keelson_formats::yaml::from_slice(kubeconfig.as_bytes(), &Default::default()).ok()?;
    let encoded = parsed["clusters"][0]["cluster"]["certificate-authority-data"].as_str()?;
    let updated = bundle::updated(
        &String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?,
        bundle,
    )?;
    Some(kubeconfig.replace(encoded, &BASE64_STANDARD.encode(updated)))
}

/// Builds the cluster-info ConfigMap as kubeadm does: a kubeconfig with the API server's address
/// and CA.
fn cluster_info(cluster: &Cluster) -> Result<Value, StatusError> {
    let settings = cluster.settings();
    let ca = BASE64_STANDARD.encode(
        keelson_formats::text::read_bytes(&settings.trusted.clients)
            .map_err(StatusError::internal)?,
    );
    let server = format!(
        "https://{}",
        SocketAddr::new(settings.advertise_address, settings.secure_port)
    );
    let entry =
        json!({ "name": "", "cluster": { "server": server, "certificate-authority-data": ca } });
    let kubeconfig = json!({ "apiVersion": "v1", "kind": "Config", "clusters": [entry] });
    let kubeconfig = serde_yaml_ng::to_string(&kubeconfig).map_err(StatusError::internal)?;
    Ok(json!({ "metadata": { "name": CLUSTER_INFO }, "data": { "kubeconfig": kubeconfig } }))
}

/// Sends a write, and ignores the errors of a lost race: the other server's write triggers another
/// sync.
async fn write(cluster: &Cluster, mut request: Request, body: &Value) -> Result<(), StatusError> {
    request.body.bytes = body.to_string().into();
    match cluster.call(request).await {
        Err(error)
            if !(error.is_conflict() || error.is_not_found() || error.is_already_exists()) =>
        {
            Err(error)
        }
        _ => Ok(()),
    }
}
