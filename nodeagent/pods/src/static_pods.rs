//! Pods that stand in files on the node (`--pod-manifest-path`).
//!
//! They run without the API server, so what it does for other pods is done here: the defaults that
//! the agent relies on, and a check of the names that become paths. A pod's uid is the hash of what
//! its file says: one that says otherwise is another pod.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod, PodSpec, Toleration, Volume};
use keelson_objects::names;
use nodeagent_host::watch_file::DirectoryWatch;
use nodeagent_resources::spec::{self, MIRROR};
use nodeagent_resources::volumes::payload;
use sha2::{Digest, Sha256};

use crate::references;

const HASH: &str = "kubernetes.io/config.hash";
const SOURCE: &str = "kubernetes.io/config.source";
/// Upstream's agent polls as often, beside being told of changes.
const PERIOD: Duration = Duration::from_secs(20);
/// A file that is written in place is empty for a moment, which is no reason to end its pod.
const SETTLE: Duration = Duration::from_millis(200);
const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// A directory of manifests, or one file.
pub struct Files {
    path: Option<PathBuf>,
    node: String,
    watch: Option<DirectoryWatch>,
    /// What was wrong at the last poll: it is said once.
    complaints: HashSet<String>,
    next_poll: tokio::time::Instant,
}

impl Files {
    pub fn new(path: Option<PathBuf>, node: &str) -> Files {
        let next_poll = tokio::time::Instant::now();
        Files {
            path,
            node: node.to_owned(),
            watch: None,
            complaints: HashSet::new(),
            next_poll,
        }
    }

    /// Resolves when it is time to read again. May be given up and asked anew.
    pub async fn changed(&mut self) {
        if self.path.is_none() {
            return std::future::pending().await;
        }
        if let Some(watch) = &self.watch {
            let _ = tokio::time::timeout_at(self.next_poll, watch.changed()).await;
            self.watch = None;
            self.next_poll = self.next_poll.min(tokio::time::Instant::now() + SETTLE);
        }
        tokio::time::sleep_until(self.next_poll).await;
    }

    /// Reads the static pod manifests. If two files name the same pod, the first file wins.
    pub fn read(&mut self) -> Vec<Arc<Pod>> {
        let Some(path) = &self.path else {
            return Vec::new();
        };
        // There may be no such directory yet.
        self.watch = DirectoryWatch::new(path).ok();
        self.next_poll = tokio::time::Instant::now() + PERIOD;
        let (mut pods, mut complaints) = (BTreeMap::new(), HashSet::new());
        for file in manifests(path) {
            let text = keelson_formats::text::read(&file).map_err(|error| error.to_string());
            match text.and_then(|text| pod_of(&text, &self.node)) {
                Ok(pod) => {
                    pods.entry((pod.metadata.namespace.clone(), pod.metadata.name.clone()))
                        .or_insert(Arc::new(pod));
                }
                Err(why) => drop(complaints.insert(format!("{}: {why}", file.display()))),
            }
        }
        for complaint in complaints.difference(&self.complaints) {
            tracing::warn!(error = complaint, "a file holds no static pod");
        }
        self.complaints = complaints;
        pods.into_values().collect()
    }
}

fn manifests(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let mut files: Vec<PathBuf> = visible
        .map(|entry| entry.path())
        .chain([path.to_owned()])
        .collect();
    files.retain(|file| {
        file.metadata()
            .is_ok_and(|file| file.is_file() && file.len() <= MAX_MANIFEST_BYTES)
    });
    files.sort();
    files
}

fn pod_of(text: &str, node: &str) -> Result<Pod, String> {
    let mut pod: Pod = keelson_formats::yaml::from_slice(text.as_bytes(), &Default::default())
        .map_err(|error| error.to_string())?;
    let said = serde_json::to_string(&pod).map_err(|error| error.to_string())?;
    let hash = hex::encode(&Sha256::digest(format!("{node}\n{said}"))[..16]);
    let said = std::mem::take(&mut pod.metadata);
    let metadata = &mut pod.metadata;
    metadata.name = Some(format!("{}-{node}", said.name.unwrap_or_default()));
    metadata.namespace = Some(
        said.namespace
            .filter(|name| !name.is_empty())
            .unwrap_or_else(|| "default".to_owned()),
    );
    metadata.uid = Some(hash.clone());
    metadata.labels = said.labels;
    let annotations = metadata
        .annotations
        .insert(said.annotations.unwrap_or_default());
    annotations.remove(spec::MIRROR_UID);
    for (name, value) in [
        (HASH, hash.as_str()),
        (MIRROR, hash.as_str()),
        (SOURCE, "file"),
    ] {
        annotations.insert(name.to_owned(), value.to_owned());
    }
    pod.status = None;
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = Some(node.to_owned());
    fill_in(spec);
    check(&pod).map(|()| pod)
}

fn fill_in(spec: &mut PodSpec) {
    // Whoever put the file there wants the pod to stay, whatever befalls the node.
    spec.tolerations.get_or_insert_default().push(Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        ..Toleration::default()
    });
    for container in spec
        .containers
        .iter_mut()
        .chain(spec.init_containers.iter_mut().flatten())
    {
        if let Some(resources) = &mut container.resources {
            for (name, limit) in resources.limits.iter().flatten() {
                resources
                    .requests
                    .get_or_insert_default()
                    .entry(name.clone())
                    .or_insert_with(|| limit.clone());
            }
        }
        if spec.host_network == Some(true) {
            container
                .ports
                .iter_mut()
                .flatten()
                .for_each(|port| port.host_port = Some(port.container_port));
        }
    }
    for volume in spec.volumes.iter_mut().flatten() {
        if *volume
            == (Volume {
                name: volume.name.clone(),
                ..Volume::default()
            })
        {
            volume.empty_dir = Some(EmptyDirVolumeSource::default());
        }
    }
}

fn check(pod: &Pod) -> Result<(), String> {
    let spec = spec::spec(pod);
    if spec.containers.is_empty() {
        return Err("spec.containers: Required value".to_owned());
    }
    let containers: Vec<&str> = spec::all_containers(pod)
        .map(|(container, _)| container.name.as_str())
        .collect();
    let volumes: Vec<&str> = spec
        .volumes
        .iter()
        .flatten()
        .map(|volume| volume.name.as_str())
        .collect();
    for names in [vec![spec::namespace(pod)], containers, volumes] {
        for (index, name) in names.iter().enumerate() {
            if let Some(why) = names::dns1123_label(name).first() {
                return Err(format!("Invalid value: {name:?}: {why}"));
            }
            if names[..index].contains(name) {
                return Err(format!("Duplicate value: {name:?}"));
            }
        }
    }
    if let Some(why) = names::dns1123_subdomain(spec::name(pod)).first() {
        return Err(format!(
            "metadata.name: Invalid value: {:?}: {why}",
            spec::name(pod)
        ));
    }
    let has_account = spec
        .service_account_name
        .as_ref()
        .is_some_and(|name| !name.is_empty());
    // The API server refuses the mirror of a pod with any of these.
    let names_others = spec
        .resource_claims
        .as_ref()
        .is_some_and(|claims| !claims.is_empty())
        || spec.volumes.iter().flatten().any(|volume| {
            let mut sources = spec::projections(volume).iter();
            volume.csi.is_some()
                || volume.glusterfs.is_some()
                || sources.any(|source| {
                    source.cluster_trust_bundle.is_some() || source.pod_certificate.is_some()
                })
        });
    if has_account
        || names_others
        || references::names_any(pod)
        || !payload::token_requests(pod).is_empty()
    {
        return Err(
            "static pods may not reference API objects: service accounts, ConfigMaps, Secrets, claims, CSI drivers"
                .to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: a, image: b}]}\n";

    #[tokio::test]
    async fn a_file_is_a_pod_of_this_node() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            std::fs::write(directory.path().join(name), text).expect("written")
        };
        write("web.yaml", WEB);
        write("web.yaml.old", &WEB.replace("image: b", "image: a"));
        write(".other.swp", &WEB.replace("web", "other"));
        write("broken.yaml", "kind: [");
        let read = |name: &str| Files::new(Some(directory.path().join(name)), "n1").read();
        let pods = read("");
        assert_eq!(pods, read("web.yaml"));
        assert_eq!(
            (spec::namespace(&pods[0]), spec::name(&pods[0])),
            ("default", "web-n1")
        );
        assert_eq!(spec::spec(&pods[0]).node_name.as_deref(), Some("n1"));
        assert!(spec::is_static(&pods[0]) && spec::api_uid(&pods[0]).is_none());
        assert!(read("none").is_empty());
    }

    #[test]
    fn only_another_meaning_or_another_node_makes_another_pod() {
        let uid = |text: &str, node: &str| pod_of(text, node).expect("a pod").metadata.uid;
        assert_eq!(uid(WEB, "n1"), uid(&format!("# a remark\n{WEB}"), "n1"));
        assert_ne!(uid(WEB, "n1"), uid(WEB, "n2"));
        assert_ne!(
            uid(WEB, "n1"),
            uid(&WEB.replace("image: b", "image: c"), "n1")
        );
    }

    #[test]
    fn it_gets_the_defaults_that_the_agent_relies_on() {
        let container = json!({"name": "a", "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": "1"}}});
        let spec =
            json!({"hostNetwork": true, "containers": [container], "volumes": [{"name": "v"}]});
        let pod = pod_of(
            &json!({"metadata": {"name": "web"}, "spec": spec}).to_string(),
            "n1",
        )
        .expect("a pod");
        let spec = serde_json::to_value(&pod.spec).expect("plain data");
        assert_eq!(spec["containers"][0]["ports"][0]["hostPort"], 80);
        assert_eq!(spec["containers"][0]["resources"]["requests"]["cpu"], "1");
        assert_eq!(spec["volumes"][0]["emptyDir"], json!({}));
    }

    #[test]
    fn what_the_api_server_would_refuse_or_have_to_give_is_refused() {
        let table = [
            ("name: web", "name: ../web", "metadata.name: Invalid value"),
            (
                "name: web",
                "name: web, namespace: a/b",
                "Invalid value: \"a/b\"",
            ),
            ("name: a,", "name: ..,", "Invalid value: \"..\""),
            ("image: b}", "image: b}, {name: a}", "Duplicate value"),
            ("{name: a, image: b}", "", "spec.containers: Required"),
            (
                "image: b",
                "envFrom: [{secretRef: {name: s}}]",
                "static pods may not",
            ),
        ];
        for (from, to, complaint) in table {
            let rejection = pod_of(&WEB.replace(from, to), "n1").expect_err(to);
            assert!(rejection.starts_with(complaint), "{rejection}");
        }
    }
}
