//! Pods that stand in files on the node (`--pod-manifest-path`).
//!
//! Each is made in the API as upstream's mirror pods are, and the agent runs it from there as any other: it goes when its file
//! goes, and comes back when somebody deletes it in the API only. Other than upstream's agent, this one needs the API server to
//! start them.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_client::DeleteOptions;
use keelson_client::informer::Informer;
use keelson_process::BoxError;
use sha2::{Digest, Sha256};

use super::memory::{NODE_SHUTDOWN, TERMINATED};
use crate::context::Context;
use crate::spec::{self, MIRROR};
use crate::watch_file::DirectoryWatch;

const HASH: &str = "kubernetes.io/config.hash";
const SOURCE: &str = "kubernetes.io/config.source";
/// Upstream's agent looks as often, beside being told of changes.
const PERIOD: Duration = Duration::from_secs(20);
const LARGEST: u64 = 1 << 20;

/// By namespace and name.
type Pods = BTreeMap<(String, String), Pod>;

/// Runs until the process stops.
pub async fn run(context: Context, pods: Informer<Pod>, directory: Option<PathBuf>) -> Result<(), BoxError> {
    // Also without a directory: a pod that only says that it is static would never be evicted.
    if !pods.synced().await {
        return Ok(());
    }
    let mut changes = pods.subscribe();
    let mut refused = HashSet::new();
    loop {
        // There may be no such directory yet.
        let watch = directory.as_ref().and_then(|directory| DirectoryWatch::new(directory).ok());
        let wanted = directory.as_ref().map(|directory| read(directory, &context.node.name)).unwrap_or_default();
        settle(&context, &pods, wanted, &mut refused).await;
        let changed = async {
            match &watch {
                Some(watch) => drop(watch.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = changed => {}
            change = changes.batch() => if change.is_none() { return Ok(()) },
            () = tokio::time::sleep(PERIOD) => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

/// Removes what has no file any more, or another one, and makes what is missing.
async fn settle(context: &Context, pods: &Informer<Pod>, wanted: Pods, refused: &mut HashSet<String>) {
    let present: Vec<Arc<Pod>> =
        pods.store().values().filter(|pod| annotation(pod, MIRROR).is_some()).cloned().collect();
    let key = |pod: &Pod| (spec::namespace(pod).to_owned(), spec::name(pod).to_owned());
    for pod in &present {
        let is_wanted = wanted.get(&key(pod)).is_some_and(|wanted| annotation(wanted, HASH) == annotation(pod, HASH));
        // One that a shutdown has ended is made anew when the node is back.
        let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
        let is_spent = matches!(reason, Some(TERMINATED | NODE_SHUTDOWN)) && !context.is_shutting_down();
        if (is_wanted && !is_spent) || spec::is_deleted(pod) {
            continue;
        }
        let api = context.client.namespaced::<Pod>(spec::namespace(pod));
        match api.delete(spec::name(pod), &DeleteOptions::of_uid(spec::uid(pod))).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => {
                tracing::warn!(pod = spec::long_name(pod), %error, "cannot remove a static pod");
            }
            _ => {}
        }
    }
    for (place, pod) in &wanted {
        if present.iter().any(|known| key(known) == *place) {
            continue;
        }
        if let Err(error) = make(context, pod).await {
            let hash = annotation(pod, HASH).unwrap_or_default().to_owned();
            // Said once for each version of the file.
            if refused.insert(hash) {
                tracing::warn!(pod = place.1, namespace = place.0, %error, "cannot make a static pod");
            }
        }
    }
}

async fn make(context: &Context, pod: &Pod) -> Result<(), keelson_client::Error> {
    let node = context.client.all::<Node>().get(&context.node.name).await?;
    let mut pod = pod.clone();
    pod.metadata.owner_references = Some(vec![OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: context.node.name.clone(),
        uid: node.metadata.uid.unwrap_or_default(),
        controller: Some(true),
        ..OwnerReference::default()
    }]);
    match context.client.namespaced::<Pod>(spec::namespace(&pod)).create(&pod).await {
        Err(error) if error.is_already_exists() => Ok(()),
        outcome => outcome.map(drop),
    }
}

fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

fn read(directory: &Path, node: &str) -> Pods {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.filter(|entry| {
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        !is_hidden && entry.path().metadata().is_ok_and(|file| file.is_file() && file.len() <= LARGEST)
    });
    let mut pods = Pods::new();
    for file in files {
        let text = std::fs::read_to_string(file.path()).unwrap_or_default();
        match serde_yaml_ng::from_str::<Pod>(&text) {
            Ok(pod) => {
                let pod = mirrored(pod, &text, node);
                pods.insert((spec::namespace(&pod).to_owned(), spec::name(&pod).to_owned()), pod);
            }
            Err(error) => tracing::warn!(file = %file.path().display(), %error, "holds no pod"),
        }
    }
    pods
}

/// As upstream's agent shows it in the API.
fn mirrored(mut pod: Pod, text: &str, node: &str) -> Pod {
    let hash = hex::encode(&Sha256::digest(format!("{node}\n{text}"))[..16]);
    let metadata = &mut pod.metadata;
    metadata.name = Some(format!("{}-{node}", metadata.name.as_deref().unwrap_or_default()));
    metadata.namespace = Some(metadata.namespace.take().unwrap_or_else(|| "default".to_owned()));
    metadata.uid = None;
    let annotations = metadata.annotations.get_or_insert_default();
    for (name, value) in [(HASH, hash.as_str()), (MIRROR, hash.as_str()), (SOURCE, "file")] {
        annotations.insert(name.to_owned(), value.to_owned());
    }
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = Some(node.to_owned());
    // Whoever put the file there wants the pod to stay, whatever befalls the node.
    spec.tolerations.get_or_insert_default().push(Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        ..Toleration::default()
    });
    pod
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_a_pod_of_this_node() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).expect("written");
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: a, image: b}]}\n";
        write("web.yaml", text);
        write(".web.yaml.swp", text);
        write("broken.yaml", "kind: [");
        let pods = read(directory.path(), "n1");
        assert_eq!(pods.keys().collect::<Vec<_>>(), [&("default".to_owned(), "web-n1".to_owned())]);
        let pod = pods.into_values().next().expect("one");
        assert_eq!(spec::spec(&pod).node_name.as_deref(), Some("n1"));
        assert_eq!(annotation(&pod, HASH), annotation(&pod, MIRROR));
        assert!(read(&directory.path().join("none"), "n1").is_empty());
    }
}
