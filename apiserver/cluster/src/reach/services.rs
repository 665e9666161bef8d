//! Resolves a Service by the cluster's own objects, because this process may run where the
//! addresses of Services lead nowhere.

use apiserver_outbound::Destination;
use apiserver_validation::fields::Fields;
use keelson_objects::selector::label::Labels;
use keelson_objects::status::{GroupResource, StatusError};
use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::Value;

use crate::Cluster;

const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// One of the endpoints behind a Service's port that are ready.
///
/// # Errors
/// Fails with upstream's message if there is no such endpoint.
#[keelson_process::boxed]
pub async fn endpoint_of_service(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
    port: u16,
) -> Result<Destination, StatusError> {
    // Upstream names it in the singular here.
    let missing = || StatusError::not_found(&GroupResource::new("", "service"), name);
    let service = cluster
        .find("", "services", namespace, name)
        .await?
        .ok_or_else(missing)?
        .value()?;
    let spec = service.sub("spec");
    if spec.text("type") == "ExternalName" {
        return Ok(Destination::Host {
            host: spec.text("externalName").to_owned(),
            port,
        });
    }
    let port = port_name(&service, port)?;
    let endpoints = endpoints(cluster, namespace, name, port);
    let chosen = endpoints.choose(&mut rand::rng());
    let (endpoint, port) = chosen.ok_or_else(|| no_endpoints(name))?;
    Ok(
        pod_of(cluster, namespace, endpoint, *port).unwrap_or_else(|| {
            let address = endpoint.strings("addresses").next().unwrap_or_default();
            Destination::Host {
                host: address.to_owned(),
                port: *port,
            }
        }),
    )
}

/// The same, but a pod in any case: people choose where this leads, and may write endpoints. The
/// port is a name, or a number.
pub async fn pod_of_service(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
    port: &str,
) -> Result<Destination, StatusError> {
    let missing = || StatusError::not_found(&GroupResource::new("", "services"), name);
    let service = cluster
        .find("", "services", namespace, name)
        .await?
        .ok_or_else(missing)?
        .value()?;
    let port = match port.parse() {
        Ok(number) => port_name(&service, number)?,
        Err(_) => port,
    };
    let mut endpoints = endpoints(cluster, namespace, name, port);
    endpoints.shuffle(&mut rand::rng());
    let mut pods = endpoints
        .iter()
        .filter_map(|(endpoint, port)| pod_of(cluster, namespace, endpoint, *port));
    pods.next().ok_or_else(|| no_endpoints(name))
}

fn port_name(service: &Value, port: u16) -> Result<&str, StatusError> {
    let own = service
        .sub("spec")
        .items("ports")
        .iter()
        .find(|own| own.int("port") == Some(port.into()));
    own.map(|own| own.text("name")).ok_or_else(|| {
        let name = service.sub("metadata").text("name");
        StatusError::service_unavailable(format!(
            "no service port {port} found for service {name:?}"
        ))
    })
}

fn no_endpoints(service: &str) -> StatusError {
    StatusError::service_unavailable(format!("no endpoints available for service {service:?}"))
}

/// The pod that an endpoint names, if the address is the pod's own: who writes endpoints may write
/// anything.
fn pod_of(cluster: &Cluster, namespace: &str, endpoint: &Value, port: u16) -> Option<Destination> {
    let (address, target) = (
        endpoint.strings("addresses").next()?,
        endpoint.sub("targetRef"),
    );
    let name = (target.text("kind") == "Pod").then_some(target.text("name"))?;
    let pod = cluster.cached("", "pods", namespace, name)?.value().ok()?;
    let is_its_own = pod
        .sub("status")
        .items("podIPs")
        .iter()
        .any(|own| own.text("ip") == address);
    is_its_own.then(|| Destination::Pod {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        port,
    })
}

/// The endpoints behind a Service's port that are ready, each with the port's number there.
fn endpoints(cluster: &Cluster, namespace: &str, service: &str, port: &str) -> Vec<(Value, u16)> {
    let Some(slices) = cluster.snapshot("discovery.k8s.io", "endpointslices") else {
        return Vec::new();
    };
    let own = slices
        .in_namespace(namespace)
        .filter(|slice| slice.label(SERVICE_NAME) == Some(service));
    let mut found = Vec::new();
    for slice in own.filter_map(|slice| slice.value().ok()) {
        let ports = slice
            .items("ports")
            .iter()
            .filter(|own| own.text("name") == port);
        let number = ports
            .filter_map(|own| own.int("port"))
            .find_map(|number| u16::try_from(number).ok());
        let Some(number) = number else { continue };
        let endpoints = slice.items("endpoints").iter();
        let ready =
            endpoints.filter(|endpoint| endpoint.sub("conditions").flag("ready") != Some(false));
        found.extend(ready.map(|endpoint| (endpoint.clone(), number)));
    }
    found
}
