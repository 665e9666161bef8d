//! What is served: `/api`, `/apis`, group versions, and the aggregated form. The documents of a set
//! of kinds are made together.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use apiserver_handlers::aggregation::priorities;
use apiserver_registry::{Form, Kind, Kinds, Verb};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderValue};
use keelson_objects::versions::by_preference;
use serde_json::{Value, json};
use sha2::{Digest, Sha256, Sha512};

use crate::messages::message;
use crate::messages::message::{Build, Head, Response};

struct Document {
    body: Bytes,
    etag: HeaderValue,
}

pub(crate) struct Discovery {
    plain: HashMap<String, Document>,
    /// Path and version of the aggregated form to its document.
    aggregated: HashMap<(&'static str, &'static str), Document>,
}

const AGGREGATED_VERSIONS: &[&str] = &["v2", "v2beta1"];

impl Discovery {
    pub fn new(kinds: &Kinds, server_address: &str) -> Discovery {
        let groups = groups(kinds);
        let mut plain = HashMap::new();
        let mut add = |path: String, value: Value| drop(plain.insert(path, document(&value)));
        add("/api".to_owned(), core_versions(server_address));
        let listed: Vec<Value> = groups
            .iter()
            .filter(|group| !group.name.is_empty())
            .map(|group| group.as_api_group(false))
            .collect();
        add(
            "/apis".to_owned(),
            json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": listed }),
        );
        for group in &groups {
            if !group.name.is_empty() {
                add(format!("/apis/{}", group.name), group.as_api_group(true));
            }
            for version in &group.versions {
                add(group.path(version), resource_list(kinds, group, version));
            }
        }
        let mut aggregated = HashMap::new();
        for version in AGGREGATED_VERSIONS {
            for (path, core) in [("/api", true), ("/apis", false)] {
                let items: Vec<Value> = groups
                    .iter()
                    .filter(|group| group.name.is_empty() == core)
                    .map(|group| aggregated_group(kinds, group, &|_| true))
                    .collect();
                let list = json!({
                    "kind": "APIGroupDiscoveryList",
                    "apiVersion": format!("apidiscovery.k8s.io/{version}"),
                    "metadata": {},
                    "items": items,
                });
                aggregated.insert((path, *version), document(&list));
            }
        }
        Discovery { plain, aggregated }
    }

    /// None: the path is no discovery document.
    pub fn respond(&self, request: &Head) -> Option<Response> {
        self.respond_to(request.path(), request)
    }

    pub fn respond_to(&self, path: &str, request: &Head) -> Option<Response> {
        let path = match path {
            "/" => "/",
            path => path.trim_end_matches('/'),
        };
        let accept = request.text(header::ACCEPT);
        let wanted = aggregated_version(accept);
        let (document, content_type) = match (path, wanted) {
            ("/api" | "/apis", Some(version)) => {
                let path = if path == "/api" { "/api" } else { "/apis" };
                let content_type = format!(
                    "application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList"
                );
                (self.aggregated.get(&(path, version))?, content_type)
            }
            _ => (self.plain.get(path)?, "application/json".to_owned()),
        };
        Some(conditional(
            request,
            &document.body,
            &document.etag,
            &content_type,
        ))
    }
}

/// Every group of the cluster in one aggregated document, the core group too: what components ask
/// the gRPC listener for.
pub(crate) fn everything(kinds: &Kinds) -> Bytes {
    // Where a webhook converts they get the stored version, so that garbage and namespaces go
    // without it.
    let is_offered = |kind: &Kind| {
        kind.converter().is_none()
            || !kinds
                .other_versions(kind)
                .any(|other| other.form.as_ref().is_some_and(Form::is_stored))
    };
    let items: Vec<Value> = groups(kinds)
        .iter()
        .map(|group| aggregated_group(kinds, group, &is_offered))
        .collect();
    let list = json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {},
        "items": items,
    });
    Bytes::from(list.to_string())
}

/// 304 if the client has this very document.
pub(crate) fn conditional(
    request: &Head,
    body: &Bytes,
    etag: &HeaderValue,
    content_type: &str,
) -> Response {
    let is_known = request.text(header::IF_NONE_MATCH).as_bytes() == etag.as_bytes();
    message::with_status(if is_known {
        StatusCode::NOT_MODIFIED
    } else {
        StatusCode::OK
    })
    .header(header::CONTENT_TYPE, content_type)
    .header(header::ETAG, etag)
    .header(header::VARY, "Accept")
    .header(header::CACHE_CONTROL, "public")
    .bytes(if is_known { Bytes::new() } else { body.clone() })
}

pub(crate) fn etag_of(body: &[u8]) -> HeaderValue {
    let tag = format!("\"{}\"", hex::encode_upper(Sha512::digest(body)));
    HeaderValue::from_str(&tag).unwrap_or(HeaderValue::from_static("\"\""))
}

/// The first aggregated form in the Accept header that is known, unless plain JSON is preferred.
fn aggregated_version(accept: &str) -> Option<&'static str> {
    for clause in accept.split(',') {
        let mut parts = clause.split(';').map(str::trim);
        if parts.next() != Some("application/json") {
            continue;
        }
        let parameters: Vec<&str> = parts
            .filter(|parameter| !parameter.starts_with("q="))
            .collect();
        if parameters.is_empty() {
            return None;
        }
        if !parameters.contains(&"g=apidiscovery.k8s.io")
            || !parameters.contains(&"as=APIGroupDiscoveryList")
        {
            continue;
        }
        let version = parameters
            .iter()
            .find_map(|parameter| parameter.strip_prefix("v="));
        if let Some(known) = AGGREGATED_VERSIONS
            .iter()
            .find(|known| Some(**known) == version)
        {
            return Some(known);
        }
    }
    None
}

struct Group {
    name: String,
    /// The group's versions, in order of preference.
    versions: Vec<String>,
}

impl Group {
    fn path(&self, version: &str) -> String {
        if self.name.is_empty() {
            format!("/api/{version}")
        } else {
            format!("/apis/{}/{version}", self.name)
        }
    }

    fn group_version(&self, version: &str) -> String {
        keelson_objects::meta::join_api_version(&self.name, version)
    }

    fn as_api_group(&self, alone: bool) -> Value {
        let entry = |version: &String| json!({ "groupVersion": self.group_version(version), "version": version });
        let versions: Vec<Value> = self.versions.iter().map(entry).collect();
        let mut group =
            json!({ "name": self.name, "versions": versions, "preferredVersion": versions[0] });
        if alone {
            group["kind"] = "APIGroup".into();
            group["apiVersion"] = "v1".into();
        }
        group
    }
}

/// All groups with their versions, in upstream's order. Clients that look for a resource without
/// its group take the first that has it.
fn groups(kinds: &Kinds) -> Vec<Group> {
    let own = kinds.iter().map(|kind| {
        (
            &*kind.group,
            &*kind.version,
            priorities(&kind.group, &kind.version),
        )
    });
    let others = kinds.extensions.iter().map(|other| {
        (
            &*other.group,
            &*other.version,
            (other.group_priority, other.version_priority),
        )
    });
    let mut by_name: BTreeMap<&str, BTreeMap<&str, (i64, i64)>> = BTreeMap::new();
    for (group, version, priorities) in own.chain(others) {
        by_name
            .entry(group)
            .or_default()
            .insert(version, priorities);
    }
    let mut ranked = Vec::from_iter(by_name);
    ranked.sort_by_key(|(_, versions)| {
        Reverse(versions.values().map(|(of_group, _)| *of_group).max())
    });
    let mut groups = Vec::new();
    for (name, priorities) in ranked {
        let mut versions: Vec<String> = priorities.keys().map(ToString::to_string).collect();
        let rank = |version: &str| Reverse(priorities[version].1);
        versions.sort_by(|left, right| {
            rank(left)
                .cmp(&rank(right))
                .then_with(|| by_preference(left, right))
        });
        groups.push(Group {
            name: name.to_owned(),
            versions,
        });
    }
    groups
}

fn core_versions(server_address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{ "clientCIDR": "0.0.0.0/0", "serverAddress": server_address }],
    })
}

fn kinds_of<'a>(
    kinds: &'a Kinds,
    group: &'a Group,
    version: &'a str,
) -> impl Iterator<Item = &'a Kind> {
    kinds
        .iter()
        .map(|kind| kind.as_ref())
        .filter(move |kind| kind.group == group.name && kind.version == version)
}

fn verb_names(verbs: &[Verb]) -> Vec<&'static str> {
    verbs.iter().map(|verb| verb.name()).collect()
}

fn resource_list(kinds: &Kinds, group: &Group, version: &str) -> Value {
    let mut resources = Vec::new();
    for kind in kinds_of(kinds, group, version) {
        let mut resource = json!({
            "name": kind.resource,
            "singularName": kind.singular,
            "namespaced": kind.namespaced(),
            "kind": kind.kind,
            "verbs": verb_names(kind.shown_verbs()),
        });
        add_names(&mut resource, kind);
        if !kind.is_virtual {
            resource["storageVersionHash"] = storage_version_hash(kind).into();
        }
        resources.push(resource);
        for subresource in &kind.subresources {
            let (own_group, own_version, own_kind) = kind.shown_at(subresource.name);
            let mut resource = json!({
                "name": format!("{}/{}", kind.resource, subresource.name),
                "singularName": "",
                "namespaced": kind.namespaced(),
                "kind": own_kind,
                "verbs": verb_names(subresource.verbs),
            });
            if own_group != kind.group || own_version != kind.version {
                resource["group"] = own_group.into();
                resource["version"] = own_version.into();
            }
            resources.push(resource);
        }
    }
    resources.sort_by(|left, right| left["name"].as_str().cmp(&right["name"].as_str()));
    json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": group.group_version(version),
        "resources": resources,
    })
}

/// Migration tools learn by its change that objects are to be stored anew.
fn storage_version_hash(kind: &Kind) -> String {
    let (group, version) = kind
        .translation
        .map_or((&*kind.group, &*kind.version), |translation| {
            translation.stored
        });
    let stored = kind.form.as_ref().map_or_else(
        || format!("{group}/{version}"),
        |form| form.stored_as.clone(),
    );
    BASE64_STANDARD.encode(&Sha256::digest(format!("{stored}/{}", kind.kind))[..8])
}

fn add_names(resource: &mut Value, kind: &Kind) {
    if !kind.short_names.is_empty() {
        resource["shortNames"] = json!(kind.short_names);
    }
    if !kind.categories.is_empty() {
        resource["categories"] = json!(kind.categories);
    }
}

fn aggregated_group(kinds: &Kinds, group: &Group, is_offered: &dyn Fn(&Kind) -> bool) -> Value {
    let versions: Vec<Value> = group
        .versions
        .iter()
        .map(|version| {
            if let Some(extension) = kinds.extension(&group.name, version) {
                let freshness = if extension.is_current { "Current" } else { "Stale" };
                return json!({ "version": version, "resources": extension.resources, "freshness": freshness });
            }
            let mut resources: Vec<Value> =
                kinds_of(kinds, group, version).filter(|kind| is_offered(kind)).map(aggregated_resource).collect();
            resources.sort_by(|left, right| left["resource"].as_str().cmp(&right["resource"].as_str()));
            json!({ "version": version, "resources": resources, "freshness": "Current" })
        })
        .collect();
    let mut metadata = json!({ "creationTimestamp": null });
    if !group.name.is_empty() {
        metadata["name"] = group.name.as_str().into();
    }
    json!({ "metadata": metadata, "versions": versions })
}

fn aggregated_resource(kind: &Kind) -> Value {
    let scope = if kind.namespaced() {
        "Namespaced"
    } else {
        "Cluster"
    };
    let mut resource = json!({
        "resource": kind.resource,
        "responseKind": { "group": kind.group, "version": kind.version, "kind": kind.kind },
        "scope": scope,
        "singularResource": kind.singular,
        "verbs": verb_names(kind.shown_verbs()),
    });
    add_names(&mut resource, kind);
    let mut subresources: Vec<Value> = kind
        .subresources
        .iter()
        .map(|subresource| {
            let (group, version, name) = kind.shown_at(subresource.name);
            json!({
                "subresource": subresource.name,
                "responseKind": { "group": group, "version": version, "kind": name },
                "verbs": verb_names(subresource.verbs),
            })
        })
        .collect();
    if !subresources.is_empty() {
        subresources.sort_by(|left, right| {
            left["subresource"]
                .as_str()
                .cmp(&right["subresource"].as_str())
        });
        resource["subresources"] = subresources.into();
    }
    resource
}

fn document(value: &Value) -> Document {
    let body = Bytes::from(format!("{value}\n"));
    Document {
        etag: etag_of(&body),
        body,
    }
}

#[cfg(test)]
mod tests {
    use apiserver_registry::Registry;

    use super::*;

    #[test]
    fn the_most_mature_version_of_a_custom_group_is_preferred() {
        let peers = Kind::new("example.com", "v1beta1", "Peer", "peers");
        let registry = Registry::new(vec![peers, Kind::new("example.com", "v1", "Pool", "pools")]);
        assert_eq!(groups(&registry.present())[0].versions, ["v1", "v1beta1"]);
    }

    #[test]
    fn the_aggregated_form_is_chosen_by_the_accept_header() {
        let table = [
            (
                "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json",
                Some("v2"),
            ),
            (
                "application/json;as=APIGroupDiscoveryList;v=v2beta1;g=apidiscovery.k8s.io",
                Some("v2beta1"),
            ),
            ("application/json", None),
            (
                "application/json, application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
                None,
            ),
            ("*/*", None),
        ];
        for (accept, expected) in table {
            assert_eq!(aggregated_version(accept), expected, "{accept}");
        }
    }
}
