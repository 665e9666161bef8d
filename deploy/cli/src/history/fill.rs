//! Creates the objects that a backup has of a namespace, as `undelete` creates those of the
//! history.

use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Result, output};
use keelson_volumes::storage::kept::UNDELETED_FROM;
use serde_json::Value;

use super::mentions::Original;
use super::named::Named;
use super::outcome::{Outcome, report};
use super::restore::Restorer;
use super::revive::{self, Fate};
use super::stopped;

/// The type of the Secrets in which Helm keeps a release's manifests, with their namespace.
const HELM_RELEASE: &str = "helm.sh/release.v1";
const HELM_NAMESPACE: &str = "meta.helm.sh/release-namespace";

/// The objects were in `original`, and go into `namespace`, which exists. Claims keep the volumes
/// that they name.
///
/// A copy is [stopped], and the fields that still name the original are listed.
pub async fn fill_namespace(
    common: &keelson_remote::Options,
    original: &str,
    namespace: &str,
    objects: Vec<Value>,
) -> Result<()> {
    let remote = Remote::connect(common).await?;
    let resources = remote.resources().await?;
    let (mut wanted, mut others, words) =
        (Vec::new(), Vec::new(), Original::new(original, &objects));
    for mut object in objects {
        let (group, kind) = (
            meta::split_api_version(meta::api_version(&object))
                .0
                .to_owned(),
            meta::kind(&object).to_owned(),
        );
        let resource = resources
            .iter()
            .find(|it| it.group == group && it.kind == kind)
            .map(|it| it.resource.clone());
        let named = Named {
            group,
            resource: resource.unwrap_or_default(),
            namespace: namespace.into(),
            name: meta::name(&object).into(),
        };
        let (result, note) = match revive::fate(&named, &object) {
            Fate::Derived | Fate::LeftToOperator => continue,
            Fate::Finished => ("skipped", "it had finished, and would run again"),
            Fate::Snapshot => ("skipped", "a backup has no data of snapshots"),
            Fate::Restored if named.resource.is_empty() => {
                ("failed", "the cluster has no such kind")
            }
            Fate::Restored if original != namespace && routes_traffic(&named) => {
                ("skipped", "a copy must not get the original's requests")
            }
            Fate::Restored if original != namespace && object["type"] == HELM_RELEASE => (
                "skipped",
                "by it, Helm would change the original; `helm upgrade --install` adopts the copy",
            ),
            Fate::Restored => {
                meta::remove_annotation(&mut object, UNDELETED_FROM);
                if original != namespace {
                    as_copy(&named, original, &mut object);
                }
                wanted.push((named, object));
                continue;
            }
        };
        others.push(Outcome {
            named,
            kind,
            result,
            notes: vec![note.to_owned()],
        });
    }
    let mut mentions = Vec::new();
    if original != namespace {
        stopped::stop(namespace, &mut wanted);
        mentions = describe_mentions(&words, original, &wanted);
    }
    let outcomes = Restorer::new(&remote, false)
        .with_volumes_as_named()
        .restore_all(wanted, None, others)
        .await?;
    let reported = report(&outcomes, common.output);
    output::lines(mentions).and(reported)
}

/// Returns the lines that tell the user what to check before the copy starts.
fn describe_mentions(words: &Original, original: &str, objects: &[(Named, Value)]) -> Vec<String> {
    let (mut mentions, mut custom) = (Vec::new(), Vec::new());
    for (named, object) in objects {
        let shown = named.shown(meta::kind(object));
        mentions.extend(
            words
                .mentions_in(object)
                .iter()
                .map(|field| format!("  {shown}: {field}")),
        );
        if named.group.contains('.') && !named.group.ends_with(".k8s.io") {
            custom.push(format!("  {shown}"));
        }
    }
    let heading = match mentions.is_empty() {
        true => format!("No field of the copy names the namespace {original}."),
        false => {
            format!(
                "These fields of the copy name the namespace {original} or its Services, or mount what it mounts:"
            )
        }
    };
    let mut lines = [vec![String::new(), heading], mentions].concat();
    if !custom.is_empty() {
        lines.push(
            "Operators get no pods for these custom resources, but may act on them outside the namespace:".to_owned(),
        );
        lines.extend(custom);
    }
    lines.push(
        "Addresses and credentials of anything outside the cluster are still the original's."
            .to_owned(),
    );
    lines.push(String::new());
    lines
}

fn routes_traffic(named: &Named) -> bool {
    named.is("networking.k8s.io", "ingresses") || named.group == "gateway.networking.k8s.io"
}

/// Moves an object into its new namespace, without the addresses and the accounts of the original.
fn as_copy(named: &Named, original: &str, object: &mut Value) {
    meta::set_text(object, "namespace", &named.namespace);
    if meta::annotation(object, HELM_NAMESPACE) == Some(original) {
        object["metadata"]["annotations"][HELM_NAMESPACE] = named.namespace.as_str().into();
    }
    if named.is("", "services") {
        revive::without_allocations(object);
        revive::remove(object, "/spec", &["externalIPs", "loadBalancerIP"]);
    }
    if named.is("rbac.authorization.k8s.io", "rolebindings") {
        let subjects = object
            .get_mut("subjects")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten();
        for subject in subjects.filter(|subject| subject["namespace"] == original) {
            subject["namespace"] = named.namespace.as_str().into();
        }
    }
}
