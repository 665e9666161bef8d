//! `keelson plan delete`: finds the objects as `kubectl delete` does, and plans their deletion
//! together.

use clap::{ArgGroup, Args};
use keelson_objects::meta;
use keelson_remote::{Remote, Resource, Target, resources_named, split_object, with_query};
use keelson_terminal::{Error, Result};
use serde_json::{Value, json};

use super::files::{Files, check_namespaces, resource_of};
use super::report::{self, Report};

#[derive(Args)]
#[command(group(ArgGroup::new("source").args(["objects", "files", "kustomize"]).required(true)))]
pub struct Delete {
    /// KIND/NAME, such as namespace/shop; or KIND and names; or KIND with -l or --all
    #[arg(value_name = "OBJECT")]
    objects: Vec<String>,
    #[command(flatten)]
    files: Files,
    /// All objects of the kind in the namespace
    #[arg(long, conflicts_with = "selector")]
    all: bool,
    /// Pass over objects that do not exist
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    ignore_not_found: Option<bool>,
    /// With orphan, the objects' dependents stay
    #[arg(long, value_parser = ["background", "foreground", "orphan"], default_value = "background")]
    cascade: String,
}

impl Delete {
    pub(super) async fn plan(
        self,
        remote: &Remote,
        namespace_flag: Option<&str>,
    ) -> Result<Report> {
        let (resources, objects) = (remote.resources().await?, self.files.objects()?);
        check_namespaces(&objects, &resources, namespace_flag)?;
        let mut targets = Vec::new();
        for object in &objects {
            let unknown = format!(
                "the cluster has no kind {} in {}",
                meta::kind(object),
                meta::api_version(object)
            );
            let resource = resource_of(&resources, object).ok_or(Error::new(unknown))?;
            let namespace = Some(meta::namespace(object))
                .filter(|it| !it.is_empty())
                .unwrap_or(&remote.namespace);
            targets.push(Target::new(resource, namespace, meta::name(object)));
        }
        for (kind, name) in
            kinds_and_names(&self.objects, self.all || self.files.selector.is_some())?
        {
            for resource in resources_named(&resources, kind)? {
                let names = match name {
                    Some(name) => vec![name.to_owned()],
                    None => self.selected(remote, resource).await?,
                };
                targets.extend(
                    names
                        .iter()
                        .map(|name| Target::new(resource, &remote.namespace, name)),
                );
            }
        }
        let mut targets = targets
            .iter()
            .map(|target| Value::from_iter(target.query()));
        let Some(mut request) = targets.next() else {
            let mut report = Report::default();
            report.note("No object was found, so nothing would be deleted.");
            return Ok(report);
        };
        request["action"] = "delete".into();
        request["others"] =
            json!(Some(Vec::from_iter(targets)).filter(|others| !others.is_empty()));
        request["orphan"] = (self.cascade == "orphan").into();
        request["ignoreNotFound"] = self.ignore_not_found.into();
        report::request(remote, request).await
    }

    async fn selected(&self, remote: &Remote, resource: &Resource) -> Result<Vec<String>> {
        let Resource {
            group,
            version,
            resource,
            is_namespaced,
            ..
        } = resource;
        let root = if group.is_empty() {
            "/api".to_owned()
        } else {
            format!("/apis/{group}")
        };
        let within = if *is_namespaced {
            format!("/namespaces/{}", remote.namespace)
        } else {
            String::new()
        };
        let query = [(
            "labelSelector",
            self.files.selector.as_deref().unwrap_or_default(),
        )];
        let list: Value = remote
            .get(&with_query(
                &format!("{root}/{version}{within}/{resource}"),
                &query,
            ))
            .await?;
        Ok(list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|object| meta::name(object).to_owned())
            .collect())
    }
}

/// Reads `KIND/NAME...` or `KIND[,KIND] NAME...`. If `-l` or `--all` selects the objects, there are
/// only kinds.
fn kinds_and_names(words: &[String], is_selected: bool) -> Result<Vec<(&str, Option<&str>)>> {
    let Some((kinds, names)) = words.split_first() else {
        return Ok(Vec::new());
    };
    let has_slash = words.iter().any(|word| word.contains('/'));
    if is_selected && (has_slash || !names.is_empty()) {
        return Err(Error::new("-l and --all take a kind, and no names"));
    }
    if is_selected {
        return Ok(kinds.split(',').map(|kind| (kind, None)).collect());
    }
    if has_slash || names.is_empty() {
        return words
            .iter()
            .map(|word| split_object(word).map(|(kind, name)| (kind, Some(name))))
            .collect();
    }
    Ok(kinds
        .split(',')
        .flat_map(|kind| names.iter().map(move |name| (kind, Some(name.as_str()))))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str, is_selected: bool) -> Option<String> {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let found = kinds_and_names(&words, is_selected).ok()?;
        Some(
            Vec::from_iter(
                found
                    .iter()
                    .map(|(kind, name)| format!("{kind}/{}", name.unwrap_or("*"))),
            )
            .join(" "),
        )
    }

    #[test]
    fn objects_are_named_as_for_kubectl() {
        assert_eq!(read("po/a svc/b", false).unwrap(), "po/a svc/b");
        assert_eq!(read("po,svc a b", false).unwrap(), "po/a po/b svc/a svc/b");
        assert_eq!(read("po,svc", true).unwrap(), "po/* svc/*");
        for (line, is_selected) in [
            ("po", false),
            ("po svc/b", false),
            ("po/a b", false),
            ("po a", true),
            ("po/a", true),
        ] {
            assert_eq!(read(line, is_selected), None, "{line}");
        }
    }
}
