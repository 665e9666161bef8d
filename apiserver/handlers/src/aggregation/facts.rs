//! What the cluster's own data say of an extension API server, before anybody asks it.

use apiserver_cluster::Cluster;
use apiserver_validation::fields::Fields;
use keelson_objects::selector::label::Labels;
use serde_json::Value;

use super::remote::Remote;

/// A condition `Available`: its status, reason and message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub status: &'static str,
    pub reason: &'static str,
    pub message: String,
}

impl Verdict {
    pub fn missing(reason: &'static str, message: String) -> Verdict {
        Verdict {
            status: "False",
            reason,
            message,
        }
    }

    pub fn passed() -> Verdict {
        Verdict {
            status: "True",
            reason: "Passed",
            message: "all checks passed".to_owned(),
        }
    }
}

/// Why it cannot respond, if that is known already; in upstream's words.
pub fn known(cluster: &Cluster, remote: &Remote) -> Option<Verdict> {
    let (namespace, name) = (remote.namespace.as_str(), remote.service.as_str());
    let service = cluster
        .cached("", "services", namespace, name)
        .and_then(|entry| entry.value().ok());
    let slices = cluster.snapshot("discovery.k8s.io", "endpointslices");
    let slices: Vec<Value> = slices
        .iter()
        .flat_map(|slices| slices.in_namespace(namespace))
        .filter(|slice| slice.label("kubernetes.io/service-name") == Some(name))
        .filter_map(|slice| slice.value().ok())
        .collect();
    validate(remote, service.as_ref(), &slices)
}

fn validate(remote: &Remote, service: Option<&Value>, slices: &[Value]) -> Option<Verdict> {
    let location = format!("service/{} in {:?}", remote.service, remote.namespace);
    let Some(service) = service else {
        return Some(Verdict::missing(
            "ServiceNotFound",
            format!("{location} is not present"),
        ));
    };
    let spec = service.sub("spec");
    if spec.text("type") != "ClusterIP" {
        return None;
    }
    let port = spec
        .items("ports")
        .iter()
        .find(|port| port.int("port") == Some(remote.port.into()));
    let Some(port) = port.map(|port| port.text("name")) else {
        let message = format!("{location} is not listening on port {}", remote.port);
        return Some(Verdict::missing("ServicePortError", message));
    };
    if slices.is_empty() {
        return Some(Verdict::missing(
            "EndpointsNotFound",
            format!("cannot find endpointslices for {location}"),
        ));
    }
    let is_served = |slice: &Value| {
        let is_ready = |endpoint: &Value| endpoint.sub("conditions").flag("ready") != Some(false);
        slice.items("endpoints").iter().any(is_ready)
            && slice
                .items("ports")
                .iter()
                .any(|own| own.text("name") == port)
    };
    if !slices.iter().any(is_served) {
        let message =
            format!("endpointslices for {location} have no addresses with port name {port:?}");
        return Some(Verdict::missing("MissingEndpoints", message));
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_missing_is_named() {
        let remote =
            Remote::of(&json!({"spec": {"service": {"name": "m", "namespace": "n", "port": 443}}}));
        let remote = remote.expect("a remote");
        let service = |port: u16| json!({"spec": {"type": "ClusterIP", "ports": [{"name": "https", "port": port}]}});
        let slice = |ready: bool| json!({"endpoints": [{"conditions": {"ready": ready}}], "ports": [{"name": "https", "port": 4443}]});
        let told = |service: Option<Value>, slices: &[Value]| {
            validate(&remote, service.as_ref(), slices)
                .map(|verdict| (verdict.reason, verdict.message))
        };
        let missing = |reason, message: &str| Some((reason, message.to_owned()));
        assert_eq!(
            told(None, &[]),
            missing("ServiceNotFound", r#"service/m in "n" is not present"#)
        );
        assert_eq!(
            told(Some(service(80)), &[]),
            missing(
                "ServicePortError",
                r#"service/m in "n" is not listening on port 443"#
            )
        );
        assert_eq!(
            told(Some(service(443)), &[]),
            missing(
                "EndpointsNotFound",
                r#"cannot find endpointslices for service/m in "n""#
            )
        );
        assert_eq!(
            told(Some(service(443)), &[slice(false)]),
            missing(
                "MissingEndpoints",
                r#"endpointslices for service/m in "n" have no addresses with port name "https""#
            )
        );
        assert_eq!(told(Some(service(443)), &[slice(false), slice(true)]), None);
    }
}
