//! APIServices that name a Service, as requests need them.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_cache::{Derived, Snapshot};
use apiserver_cluster::Cluster;
use apiserver_outbound::{Access, Client};
use apiserver_validation::fields::Fields;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_process::identity::{TlsFiles, Trust};
use serde_json::Value;

use super::{GROUP, RESOURCE};

const HTTPS: u16 = 443;

/// One version of a group that another server serves.
#[derive(PartialEq)]
pub struct Remote {
    /// The APIService's.
    pub name: String,
    pub group: String,
    pub version: String,
    pub namespace: String,
    pub service: String,
    pub port: u16,
    /// As it was last found.
    pub is_available: bool,
    pub group_priority: i64,
    pub version_priority: i64,
    access: Access,
}

impl Remote {
    /// None: this server responds itself.
    pub fn of(object: &Value) -> Option<Remote> {
        let spec = object.sub("spec");
        let service = Some(spec.sub("service")).filter(|service| !service.is_null())?;
        let conditions = object.sub("status").items("conditions");
        let (name, namespace) = (service.text("name"), service.text("namespace"));
        let trust = Trust {
            ca: BASE64_STANDARD
                .decode(spec.text("caBundle"))
                .unwrap_or_default(),
            anybody: spec.flag("insecureSkipTLSVerify") == Some(true),
        };
        Some(Remote {
            name: object.sub("metadata").text("name").to_owned(),
            group: spec.text("group").to_owned(),
            version: spec.text("version").to_owned(),
            namespace: namespace.to_owned(),
            service: name.to_owned(),
            port: service
                .int("port")
                .and_then(|port| u16::try_from(port).ok())
                .unwrap_or(HTTPS),
            is_available: conditions.iter().any(|condition| {
                condition.text("type") == "Available" && condition.text("status") == "True"
            }),
            group_priority: spec.int("groupPriorityMinimum").unwrap_or(0),
            version_priority: spec.int("versionPriority").unwrap_or(0),
            access: Access {
                server_name: format!("{name}.{namespace}.svc"),
                trust,
            },
        })
    }

    /// What it serves lies below this path.
    pub fn root(&self) -> String {
        if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        }
    }

    /// The name by which it is asked, and that its certificate has.
    pub fn host(&self) -> &str {
        &self.access.server_name
    }

    /// A client that shows who this server is, so that the other believes what it says of users.
    pub fn client(&self, cluster: &Cluster) -> Result<Client, apiserver_outbound::Error> {
        let own = cluster
            .settings()
            .proxy_client
            .as_ref()
            .map(TlsFiles::load)
            .transpose();
        apiserver_cluster::reach::client(
            cluster,
            &self.access,
            own.map_err(apiserver_outbound::Error::configuration)?
                .as_ref(),
            None,
        )
    }
}

type ByVersion = HashMap<String, HashMap<String, Arc<Remote>>>;

/// All of them, by group and version.
#[derive(Default)]
pub struct Remotes(Derived<ByVersion>);

impl Remotes {
    fn by_version(&self, cluster: &Cluster) -> Option<Arc<ByVersion>> {
        let services = cluster.snapshot(GROUP, RESOURCE)?;
        Some(self.0.of(&services, read))
    }

    pub fn find(&self, cluster: &Cluster, group: &str, version: &str) -> Option<Arc<Remote>> {
        self.by_version(cluster)?.get(group)?.get(version).cloned()
    }

    pub fn all(&self, cluster: &Cluster) -> Vec<Arc<Remote>> {
        let all = self.by_version(cluster).unwrap_or_default();
        all.values()
            .flat_map(|versions| versions.values().cloned())
            .collect()
    }
}

fn read(services: &Snapshot) -> ByVersion {
    let mut found = ByVersion::new();
    for remote in services
        .iter()
        .filter_map(|entry| Remote::of(&entry.value().ok()?))
    {
        found
            .entry(remote.group.clone())
            .or_default()
            .insert(remote.version.clone(), Arc::new(remote));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_services_make_a_remote() {
        let mut object = json!({"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": {
            "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100}});
        assert!(Remote::of(&object).is_none());
        object["spec"]["service"] = json!({"name": "metrics-server", "namespace": "kube-system"});
        let remote = Remote::of(&object).expect("a remote");
        assert_eq!(
            (remote.host(), remote.port),
            ("metrics-server.kube-system.svc", 443)
        );
        assert_eq!(
            (remote.root().as_str(), remote.is_available),
            ("/apis/metrics.k8s.io/v1beta1", false)
        );
        object["status"] = json!({"conditions": [{"type": "Available", "status": "True"}]});
        assert!(Remote::of(&object).expect("a remote").is_available);
    }
}
