//! The objects that a cluster has from its first second: the system namespaces, the `kubernetes`
//! Service, the Service at whose address the cluster's DNS responds, and the built-in
//! StorageClasses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::request::Request;
use apiserver_pipeline::Pipeline;
use apiserver_registry::Verb;
use bytes::Bytes;
use keelson_objects::keys;
use keelson_objects::status::StatusError;
use keelson_volumes::storage::{ALIASES, DEFAULT_CLASS, directories, kept, sized};
use serde_json::{Value, json};

const NAMESPACES: &[&str] = &["kube-system", "kube-public", "kube-node-lease", "default"];
const PAUSE: Duration = Duration::from_millis(200);
/// Somebody may delete what every pod relies on (upstream syncs as often).
const POLL_EVERY: Duration = Duration::from_secs(10);

/// Makes what is missing, says so by `made`, and puts back what goes missing until the future is
/// dropped.
pub async fn keep(pipeline: &Arc<Pipeline>, made: impl FnOnce()) {
    begin(pipeline).await;
    ensure(pipeline).await;
    made();
    loop {
        tokio::time::sleep(POLL_EVERY).await;
        ensure(pipeline).await;
    }
}

/// What only a new cluster is given, because people may want to do without: one that has no
/// namespaces yet.
async fn begin(pipeline: &Arc<Pipeline>) {
    let namespaces = pipeline.registry.served("", "v1", "namespaces");
    if namespaces.is_some_and(|kind| pipeline.cache.get(&kind, "", NAMESPACES[0]).is_none()) {
        for (group, resource, class) in classes() {
            let name = keelson_objects::meta::name(&class).to_owned();
            persist(pipeline, group, "v1", resource, "", &name, class).await;
        }
    }
}

/// Returns the StorageClasses and the IngressClass of a new cluster, each with its group and
/// resource.
pub fn classes() -> [(&'static str, &'static str, Value); 3] {
    let ingress_class = json!({
        "metadata": { "name": "keelson", "annotations": { "ingressclass.kubernetes.io/is-default-class": "true" } },
        "spec": { "controller": keys::GATEWAY },
    });
    [
        (
            "storage.k8s.io",
            "storageclasses",
            storage_class(directories::CLASS, directories::PROVISIONER),
        ),
        (
            "storage.k8s.io",
            "storageclasses",
            storage_class(sized::CLASS, sized::PROVISIONER),
        ),
        ("networking.k8s.io", "ingressclasses", ingress_class),
    ]
}

fn storage_class(name: &str, provisioner: &str) -> Value {
    let mut annotations = json!({ kept::KEEP_DELETED: "24h" });
    if name == directories::CLASS {
        annotations[DEFAULT_CLASS] = "true".into();
        annotations[ALIASES] = "local-path".into();
    }
    json!({
        "metadata": { "name": name, "annotations": annotations },
        "provisioner": provisioner,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// Comes back when all of it is there.
async fn ensure(pipeline: &Arc<Pipeline>) {
    for namespace in NAMESPACES {
        let object = json!({ "metadata": { "name": namespace, "labels": { "kubernetes.io/metadata.name": namespace } } });
        persist(pipeline, "", "v1", "namespaces", "", namespace, object).await;
    }
    let address = apiserver_kinds::service::addresses::first(pipeline.settings.service_cidr);
    let port = pipeline.settings.secure_port;
    persist(
        pipeline,
        "",
        "v1",
        "services",
        "default",
        "kubernetes",
        service(address, port),
    )
    .await;
    if let Some(address) = pipeline.settings.cluster_dns {
        persist(
            pipeline,
            "",
            "v1",
            "services",
            "kube-system",
            "kube-dns",
            dns_service(address),
        )
        .await;
    }
}

fn service(address: IpAddr, port: u16) -> Value {
    json!({
        "metadata": {
            "name": "kubernetes",
            "namespace": "default",
            "labels": { "component": "apiserver", "provider": "kubernetes" },
        },
        "spec": {
            "clusterIP": address.to_string(),
            "clusterIPs": [address.to_string()],
            "ports": [{ "name": "https", "port": 443, "protocol": "TCP", "targetPort": port }],
            "sessionAffinity": "None",
            "type": "ClusterIP",
        },
    })
}

/// As upstream's add-on has it, since clients look for the cluster's DNS by its name and labels.
/// Each node responds at this address itself, so the selector finds nobody.
fn dns_service(address: IpAddr) -> Value {
    json!({
        "metadata": {
            "name": "kube-dns",
            "namespace": "kube-system",
            "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
            },
        },
        "spec": {
            "clusterIP": address.to_string(),
            "clusterIPs": [address.to_string()],
            "selector": { "k8s-app": "kube-dns" },
            "ports": [
                { "name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53 },
                { "name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53 },
            ],
            "sessionAffinity": "None",
            "type": "ClusterIP",
        },
    })
}

fn request(
    pipeline: &Pipeline,
    group: &str,
    version: &str,
    resource: &str,
    namespace: &str,
    name: &str,
) -> Option<Request> {
    let kind = pipeline.registry.served(group, version, resource)?;
    Some(Request::own(Verb::Create, &kind, namespace, name))
}

async fn persist(
    pipeline: &Arc<Pipeline>,
    group: &str,
    version: &str,
    resource: &str,
    namespace: &str,
    name: &str,
    object: Value,
) {
    let Some(mut request) = request(pipeline, group, version, resource, namespace, name) else {
        return;
    };
    if pipeline.cache.get(&request.kind, namespace, name).is_some() {
        return;
    }
    request.body.bytes = Bytes::from(object.to_string());
    loop {
        match pipeline.handle(request.clone()).await.map(drop) {
            Ok(()) => return,
            Err(error) if error.is_already_exists() => return,
            Err(error) if is_final(&error) => {
                tracing::error!(%error, resource, name, "an initial object is refused");
                return;
            }
            Err(error) => {
                tracing::warn!(%error, resource, name, "cannot create an initial object yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Asking again would not help.
fn is_final(error: &StatusError) -> bool {
    matches!(error.code(), 400 | 403 | 409 | 413 | 422)
}
