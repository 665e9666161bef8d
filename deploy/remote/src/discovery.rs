//! From KIND/NAME as people type it to a resource of the API, by the server's discovery.

use std::collections::HashSet;

use keelson_terminal::{Error, Result};
use reqwest::Method;
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use serde_json::Value;

use super::{Remote, decode};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    /// Plural and lower case, as in a path.
    pub resource: String,
    pub kind: String,
    pub is_namespaced: bool,
    pub can_be_listed: bool,
    /// All that it may be called, in lower case.
    names: Vec<String>,
    /// Such as `all`.
    categories: Vec<String>,
}

/// One object, which need not exist.
pub struct Target {
    pub resource: Resource,
    /// Empty if the resource is cluster-scoped.
    pub namespace: String,
    pub name: String,
}

impl Target {
    pub fn new(resource: &Resource, namespace: &str, name: &str) -> Target {
        let namespace = if resource.is_namespaced {
            namespace
        } else {
            ""
        };
        Target {
            resource: resource.clone(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// As the routes below `/keelson/v1/` take it.
    pub fn query(&self) -> Vec<(&str, &str)> {
        let Resource {
            group, resource, ..
        } = &self.resource;
        vec![
            ("group", group.as_str()),
            ("resource", resource),
            ("namespace", &self.namespace),
            ("name", &self.name),
        ]
    }
}

pub fn split_object(object: &str) -> Result<(&str, &str)> {
    let parts = object
        .split_once('/')
        .filter(|(kind, name)| !kind.is_empty() && !name.is_empty() && !name.contains('/'));
    parts.ok_or_else(|| {
        Error::new(format!("{object} names no object"))
            .hint("write KIND/NAME, such as deployment/test-nginx")
    })
}

impl Remote {
    /// All that the server serves, in the order of its preference.
    pub async fn resources(&self) -> Result<Vec<Resource>> {
        let list = async |path: &str| {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(AGGREGATED))]);
            decode::<Value>(
                path,
                self.send(Method::GET, path, headers, Vec::new()).await?,
            )
            .await
        };
        Ok([list("/api").await?, list("/apis").await?]
            .iter()
            .flat_map(listed)
            .collect())
    }

    /// KIND/NAME, where KIND is what kubectl takes: `deploy`, `Deployment`, `deployments.apps`,
    /// `deployment.v1.apps`.
    pub async fn resolve(&self, object: &str) -> Result<Target> {
        let (kind, name) = split_object(object)?;
        Ok(Target::new(
            resource_named(&self.resources().await?, kind)?,
            &self.namespace,
            name,
        ))
    }
}

/// Returns the resources of a category such as `all`, each in its preferred version, or else the
/// one of that name.
pub fn resources_named<'a>(resources: &'a [Resource], name: &str) -> Result<Vec<&'a Resource>> {
    let mut seen = HashSet::new();
    let members = resources
        .iter()
        .filter(|it| it.categories.iter().any(|category| category == name));
    let members = Vec::from_iter(members.filter(|it| seen.insert((&it.group, &it.resource))));
    if members.is_empty() {
        Ok(vec![resource_named(resources, name)?])
    } else {
        Ok(members)
    }
}

fn resource_named<'a>(resources: &'a [Resource], kind: &str) -> Result<&'a Resource> {
    find(resources, kind).ok_or_else(|| {
        Error::new(format!("the cluster has no kind {kind:?}"))
            .hint("`kubectl api-resources` lists its kinds")
    })
}

fn listed(document: &Value) -> Vec<Resource> {
    fn items<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        value[field].as_array().into_iter().flatten()
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut resources = Vec::new();
    for group in items(document, "items") {
        for version in items(group, "versions") {
            for resource in items(version, "resources") {
                let kind = &resource["responseKind"]["kind"];
                let names = [&resource["resource"], &resource["singularResource"], kind];
                let names = names.into_iter().chain(items(resource, "shortNames"));
                resources.push(Resource {
                    group: text(&group["metadata"]["name"]),
                    version: text(&version["version"]),
                    resource: text(&resource["resource"]),
                    kind: text(kind),
                    is_namespaced: resource["scope"] == "Namespaced",
                    can_be_listed: items(resource, "verbs").any(|verb| verb == "list"),
                    names: names.map(|name| text(name).to_lowercase()).collect(),
                    categories: items(resource, "categories").map(text).collect(),
                });
            }
        }
    }
    resources
}

fn find<'a>(resources: &'a [Resource], kind: &str) -> Option<&'a Resource> {
    let kind = kind.to_lowercase();
    let (name, qualifier) = kind.split_once('.').unwrap_or((&kind, ""));
    let is_in = |resource: &Resource| {
        let with_version = format!("{}.{}", resource.version, resource.group);
        qualifier.is_empty()
            || qualifier == resource.group
            || qualifier == with_version.trim_end_matches('.')
    };
    resources
        .iter()
        .find(|resource| resource.names.iter().any(|own| own == name) && is_in(resource))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_kind_is_found_by_every_name_that_kubectl_takes() {
        let group = |name: &str, plural: &str, kind: &str, short: &str| {
            let resource = json!({ "resource": plural, "singularResource": kind.to_lowercase(), "shortNames": [short],
                                   "responseKind": { "kind": kind }, "scope": "Namespaced", "categories": ["all"] });
            json!({ "metadata": { "name": name }, "versions": [{ "version": "v1", "resources": [resource] }] })
        };
        let groups = [
            group("", "services", "Service", "svc"),
            group("serving.knative.dev", "services", "Service", "ksvc"),
        ];
        let resources = listed(&json!({ "items": groups }));
        let group_of = |kind: &str| find(&resources, kind).map(|resource| resource.group.as_str());
        for kind in ["svc", "Service", "services", "service.v1"] {
            assert_eq!(group_of(kind), Some(""), "{kind}");
        }
        for kind in [
            "ksvc",
            "service.serving.knative.dev",
            "services.v1.serving.knative.dev",
        ] {
            assert_eq!(group_of(kind), Some("serving.knative.dev"), "{kind}");
        }
        assert_eq!(group_of("service.apps"), None);
        assert_eq!(
            ["all", "svc"].map(|name| resources_named(&resources, name).unwrap().len()),
            [2, 1]
        );
    }
}
