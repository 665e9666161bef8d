//! `keelson plan apply`.

use clap::{ArgGroup, Args};
use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Error, Result};
use serde_json::{Value, json};

use super::files::{Files, check_namespaces};
use super::report::{self, Report};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The API's limit for all annotations of an object together.
const MAX_ANNOTATION_BYTES: usize = 256 << 10;
const TOO_LARGE: &str = "kubectl copies it into an annotation, which holds only 256 KiB, so this plan needs --server-side";

#[derive(Args)]
#[command(group(ArgGroup::new("source").args(["files", "kustomize"]).required(true)))]
pub struct Apply {
    #[command(flatten)]
    files: Files,
    /// As a server-side apply, which fails if it changes another manager's field
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    server_side: Option<bool>,
    /// Take such fields over
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
}

impl Apply {
    pub(super) async fn plan(
        self,
        remote: &Remote,
        namespace_flag: Option<&str>,
    ) -> Result<Report> {
        let objects = self.files.objects()?;
        if objects.is_empty() {
            return Err(Error::new("there is no object to apply")
                .hint("of a directory, the .yaml, .yml and .json files are read, and subdirectories only with -R"));
        }
        check_namespaces(&objects, &remote.resources().await?, namespace_flag)?;
        let is_server_side = self.server_side == Some(true);
        let request = json!({ "action": "apply", "namespace": remote.namespace, "objects": objects,
                              "serverSide": is_server_side, "forceConflicts": self.force_conflicts });
        let mut report = report::request(remote, request).await?;
        for object in objects
            .iter()
            .filter(|object| !is_server_side && !fits_into_annotation(object))
        {
            report.reject(object, TOO_LARGE);
        }
        Ok(report)
    }
}

/// Returns true if a client-side apply can record the object in its own annotations.
fn fits_into_annotation(object: &Value) -> bool {
    let mut object = object.clone();
    meta::remove_annotation(&mut object, LAST_APPLIED);
    let annotations = object["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten();
    let own: usize = annotations
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    let copy = object.to_string();
    // Go writes each of these characters as an escape of six bytes.
    let escapes = 5 * copy.matches(['<', '>', '&']).count();
    own + LAST_APPLIED.len() + copy.len() + escapes < MAX_ANNOTATION_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_counts_as_kubectl_would_record_it() {
        let data = |text: &str, kib: usize| json!({ "metadata": {}, "data": { "a": text.repeat(kib << 10) } });
        let annotated =
            |key: &str| json!({ "metadata": { "annotations": { key: "a".repeat(200 << 10) } } });
        let objects = [
            data("a", 255),
            data("a", 256),
            data("<", 50),
            annotated("a"),
            annotated(LAST_APPLIED),
        ];
        assert_eq!(
            objects.each_ref().map(fits_into_annotation),
            [true, false, false, false, true]
        );
    }
}
