//! Reads all objects of the old cluster through its API, as they were at one instant.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use keelson_machine::cluster::Ports;
use keelson_machine::files;
use keelson_objects::meta;
use keelson_remote::{Remote, Resource, with_query};
use keelson_terminal::{Error, Result, retry};
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde_json::{Value, json};

use super::object::{Object, items, text};
use super::old::Old;

const PAGE_SIZE: &str = "500";
const START_TIMEOUT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(500);
/// These resources are not read. Events expire within an hour, and IPAddresses follow from the
/// Services.
const NOT_READ: [(&str, &str); 4] = [
    ("", "componentstatuses"),
    ("", "events"),
    ("events.k8s.io", "events"),
    ("networking.k8s.io", "ipaddresses"),
];

pub async fn connect(kubeconfig: &Path) -> Result<Remote> {
    Remote::connect(&keelson_remote::Options {
        kubeconfig: Some(kubeconfig.to_owned()),
        ..Default::default()
    })
    .await
}

/// Connects to the first server with the old kubelet's credentials. Keelson has the old CAs, so
/// these hold for both clusters.
pub async fn connect_as_kubelet(old: &Old, server: &str) -> Result<Remote> {
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    let server = format!("{host}:{}", Ports::of(0).api);
    connect_at(old, files::yaml(&old.kubelet_kubeconfig())?, &server).await
}

/// Connects with the first cluster of a kubeconfig, but to the server at `HOST:PORT`.
pub async fn connect_at(old: &Old, mut kubeconfig: Value, server: &str) -> Result<Remote> {
    if let Some(url) = kubeconfig.pointer_mut("/clusters/0/cluster/server") {
        *url = format!("https://{server}").into();
    }
    let directory = tempfile::tempdir_in(old.path("/run"))
        .map_err(|error| Error::tried("make a directory", error))?;
    let file = directory.path().join("kubeconfig");
    files::write_volatile(&file, kubeconfig.to_string().as_bytes(), 0o600)?;
    connect(&file).await
}

/// Fails unless the API server responds from its store.
pub async fn probe(api: &Remote) -> Result<()> {
    api.get::<Value>("/api/v1/namespaces/default")
        .await
        .map(drop)
}

pub async fn wait_until_served(api: &Remote) -> Result<()> {
    retry(START_TIMEOUT, POLL, async || probe(api).await).await
}

pub async fn read_all(api: &Remote) -> Result<Vec<Object>> {
    let first: Value = api.get("/api/v1/namespaces?limit=1").await?;
    let instant = [
        ("resourceVersion", meta::resource_version(&first)),
        ("resourceVersionMatch", "Exact"),
    ];
    let served = api.resources().await?;
    if served.is_empty() {
        return Err(Error::new("the old API server has no aggregated discovery")
            .hint("upgrade it to 1.30 or later"));
    }
    let definitions = list(
        api,
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &instant,
    )
    .await?;
    let services = list(api, "/apis/apiregistration.k8s.io/v1/apiservices", &instant).await?;
    let mut objects = Vec::new();
    for resource in to_read(&served, &definitions, &services) {
        let api_version = meta::join_api_version(&resource.group, &resource.version);
        let root = if resource.group.is_empty() {
            "api"
        } else {
            "apis"
        };
        for item in list(
            api,
            &format!("/{root}/{api_version}/{}", resource.resource),
            &instant,
        )
        .await?
        {
            // The items of a built-in kind's list do not say what they are.
            let mut value = json!({ "apiVersion": api_version, "kind": resource.kind });
            value
                .as_object_mut()
                .into_iter()
                .zip(item.as_object())
                .for_each(|(all, own)| all.extend(own.clone()));
            objects.push(Object {
                resource: resource.resource.clone(),
                value,
            });
        }
    }
    Ok(objects)
}

/// Chooses one version of each resource that the old store holds. For a custom resource that is the
/// stored version, so that Keelson needs no conversion webhook to read it.
fn to_read<'a>(
    served: &'a [Resource],
    definitions: &[Value],
    services: &[Value],
) -> Vec<&'a Resource> {
    let extensions = services
        .iter()
        .filter(|service| service["spec"]["service"].is_object());
    let aggregated: HashSet<&str> = extensions.map(meta::name).collect();
    let stored_version = |definition| {
        let version = items(definition, "/spec/versions")
            .iter()
            .find(|version| version["storage"] == true)?;
        (version["served"] == true).then(|| (meta::name(definition), text(version, "/name")))
    };
    let stored: HashMap<&str, &str> = definitions.iter().filter_map(stored_version).collect();
    let is_wanted = |it: &&Resource| {
        it.can_be_listed
            && !NOT_READ.contains(&(&it.group, &it.resource))
            && !aggregated.contains(format!("{}.{}", it.version, it.group).as_str())
            && stored
                .get(format!("{}.{}", it.resource, it.group).as_str())
                .is_none_or(|version| *version == it.version)
    };
    let mut seen = HashSet::new();
    served
        .iter()
        .filter(is_wanted)
        .filter(|it| seen.insert((&it.group, &it.resource)))
        .collect()
}

/// Lists a collection in pages. Of `filter`, only selectors are repeated: the token of the next
/// page has the resourceVersion.
pub async fn list(api: &Remote, path: &str, filter: &[(&str, &str)]) -> Result<Vec<Value>> {
    let (mut all, mut next) = (Vec::new(), String::new());
    loop {
        let mut query = vec![("limit", PAGE_SIZE), ("continue", &next)];
        query.extend(
            filter
                .iter()
                .filter(|(name, _)| next.is_empty() || name.ends_with("Selector")),
        );
        let page = api.get::<Value>(&with_query(path, &query)).await;
        let mut page = page.map_err(|error| Error::tried(format!("list {path}"), error))?;
        all.extend(
            page["items"]
                .as_array_mut()
                .map(std::mem::take)
                .unwrap_or_default(),
        );
        next = text(&page, "/metadata/continue").to_owned();
        if next.is_empty() {
            return Ok(all);
        }
    }
}

pub async fn patch(api: &Remote, path: &str, merge_patch: &Value) -> Result<()> {
    let headers = HeaderMap::from_iter([(
        CONTENT_TYPE,
        HeaderValue::from_static("application/merge-patch+json"),
    )]);
    let response = api
        .send(
            Method::PATCH,
            path,
            headers,
            merge_patch.to_string().into_bytes(),
        )
        .await?;
    keelson_remote::decode::<Value>(path, response)
        .await
        .map(drop)
}

/// Uncordons nodes of the old cluster.
pub async fn uncordon(api: &Remote, nodes: &[String]) -> Result<()> {
    for node in nodes {
        let open = json!({ "spec": { "unschedulable": false } });
        patch(api, &format!("/api/v1/nodes/{node}"), &open).await?;
    }
    Ok(())
}
