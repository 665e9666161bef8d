//! Reads and writes the catalog's ConfigMap.

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_registry::Verb;
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_pushed_images::catalog::{KEY, NAME, NAMESPACE};
use keelson_pushed_images::{Catalog, Scope};
use serde_json::{Value, json};

const RESOURCE: &str = "configmaps";

fn parse(object: &Value) -> Result<Catalog, StatusError> {
    Catalog::parse(object.sub("data").text(KEY)).map_err(StatusError::internal)
}

pub fn exists(cluster: &Cluster) -> bool {
    cluster.cached("", RESOURCE, NAMESPACE, NAME).is_some()
}

pub fn read(cluster: &Cluster) -> Result<Catalog, StatusError> {
    cluster
        .cached("", RESOURCE, NAMESPACE, NAME)
        .map_or(Ok(Catalog::default()), |entry| parse(&entry.value()?))
}

pub async fn create_if_missing(cluster: &Cluster) -> Result<(), StatusError> {
    if exists(cluster) {
        return Ok(());
    }
    let kind = cluster
        .registry()
        .served_resource("", RESOURCE)
        .ok_or_else(StatusError::no_such_resource)?;
    let object = json!({"metadata": {"name": NAME}, "data": {KEY: Catalog::default().to_json()}});
    match cluster
        .call(Request::to_create(&kind, NAMESPACE, NAME, &object))
        .await
    {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}

/// `change` is called again if another write came between.
pub async fn modify(
    cluster: &Cluster,
    mut change: impl FnMut(&mut Catalog) -> Result<(), StatusError> + Send,
) -> Result<(), StatusError> {
    let kind = cluster
        .registry()
        .served_resource("", RESOURCE)
        .ok_or_else(StatusError::no_such_resource)?;
    let apply = |object: &mut Value| {
        let mut catalog = parse(object)?;
        change(&mut catalog)?;
        object["data"][KEY] = catalog.to_json().into();
        Ok(())
    };
    cluster
        .modify(
            &Request::own(Verb::Update, &kind, NAMESPACE, NAME),
            &kind,
            NAMESPACE,
            NAME,
            apply,
        )
        .await
        .map(drop)
}

/// Returns `None` if there is no such namespace. The empty name stands for the whole cluster.
pub fn scope_of(cluster: &Cluster, namespace: &str) -> Option<Scope> {
    if namespace.is_empty() {
        return Some(Scope::cluster());
    }
    let object = cluster
        .cached("", "namespaces", "", namespace)?
        .value()
        .ok()?;
    Scope::try_from(meta::uid(&object).to_owned())
        .ok()
        .filter(|scope| !scope.is_cluster())
}
