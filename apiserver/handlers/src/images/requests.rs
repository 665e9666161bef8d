//! The requests of `keelson images`. A push is one `Begin`, a `Write` for each chunk of the missing
//! blobs, and one `Commit`.

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::Cluster;
use apiserver_cluster::caller::{Caller, Parameters};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use keelson_objects::status::{GroupResource, StatusError};
use keelson_pushed_images::catalog::Content;
use keelson_pushed_images::protocol::{Destination, Hold, Route};
use keelson_pushed_images::{Blob, Catalog, Digest, Image, Scope, placement, pushed_name};
use serde_json::json;

use super::agents::{self, LONG_TIMEOUT, MAX_CANDIDATES, SHORT_TIMEOUT};
use super::{catalog, copies};

const GROUP: &str = "keelson.dev";
const RESOURCE: &str = "images";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    List,
    Begin,
    Write,
    Commit,
    /// Returns a chunk, for a backup. All others return JSON.
    Read,
    Remove,
}

pub fn respond<'a>(
    operation: Operation,
    caller: &'a Caller,
    parameters: &'a Parameters,
    body: Bytes,
) -> LocalBoxFuture<'a, Result<Bytes, StatusError>> {
    Box::pin(async move {
        let (cluster, namespace, node) = (
            &caller.cluster,
            parameters.get("namespace"),
            parameters.get("node"),
        );
        let scope = authorize(operation, caller, namespace).await?;
        let name = || pushed_name(parameters.get("name")).map_err(StatusError::bad_request);
        let digest = || {
            Digest::try_from(parameters.get("digest").to_owned()).map_err(StatusError::bad_request)
        };
        let number = |key| {
            parameters
                .get(key)
                .parse()
                .map_err(|_| StatusError::bad_request(format!("{key} must be a number")))
        };
        let blob = || {
            Ok::<_, StatusError>(Blob {
                digest: digest()?,
                size: number("size")?,
            })
        };
        let reply = match operation {
            Operation::List => json!(list(cluster, &scope)?),
            Operation::Begin => json!(begin(cluster, scope, &body).await?),
            Operation::Write => {
                let route = Route::Write(scope, blob()?, number("offset")?);
                // Agents remove what an unfinished push has left only if there is a catalog.
                catalog::create_if_missing(cluster).await?;
                return agents::send(cluster, node, &route, body, LONG_TIMEOUT).await;
            }
            Operation::Commit => {
                json!(
                    commit(
                        cluster,
                        node,
                        namespace,
                        name()?,
                        Content {
                            scope,
                            top: blob()?
                        }
                    )
                    .await?
                )
            }
            Operation::Read => {
                return agents::send(
                    cluster,
                    node,
                    &Route::Read(scope, digest()?, number("offset")?),
                    body,
                    LONG_TIMEOUT,
                )
                .await;
            }
            Operation::Remove => json!(remove(cluster, namespace, &name()?).await?),
        };
        Ok(reply.to_string().into())
    })
}

async fn authorize(
    operation: Operation,
    caller: &Caller,
    namespace: &str,
) -> Result<Scope, StatusError> {
    let verb = match operation {
        Operation::List => "list",
        Operation::Begin | Operation::Write | Operation::Commit => "create",
        Operation::Read => "get",
        Operation::Remove => "delete",
    };
    caller
        .require(RequestInfo {
            verb,
            ..RequestInfo::list(GROUP, RESOURCE, namespace)
        })
        .await?;
    catalog::scope_of(&caller.cluster, namespace)
        .ok_or_else(|| StatusError::not_found(&GroupResource::new("", "namespaces"), namespace))
}

/// A namespace sees the images that its pods can run. Only ready holders are shown, and first the
/// one from which a backup should read.
fn list(cluster: &Cluster, scope: &Scope) -> Result<Vec<Image>, StatusError> {
    let (mut images, ready) = (catalog::read(cluster)?.images, agents::ready_nodes(cluster));
    images.retain(|image| {
        scope.is_cluster() || image.content.scope.is_cluster() || image.content.scope == *scope
    });
    images.retain(|image| {
        catalog::scope_of(cluster, &image.namespace).as_ref() == Some(&image.content.scope)
    });
    for image in &mut images {
        image.holders.retain(|node| ready.contains(node));
        image
            .holders
            .sort_by_key(|node| !ready.is_beside_a_server(node));
    }
    images.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
    Ok(images)
}

async fn begin(cluster: &Cluster, scope: Scope, body: &[u8]) -> Result<Destination, StatusError> {
    let blobs: Vec<Blob> = serde_json::from_slice(body)
        .map_err(|error| StatusError::bad_request(error.to_string()))?;
    let candidates = placement::candidates(
        &catalog::read(cluster)?,
        &scope,
        &agents::ready_nodes(cluster),
        &[],
    );
    let (route, mut failures) = (Route::Missing(scope), Vec::new());
    for node in candidates.into_iter().take(MAX_CANDIDATES) {
        match agents::call(cluster, &node, &route, &blobs, SHORT_TIMEOUT).await {
            Ok(missing) => {
                return Ok(Destination {
                    node,
                    missing,
                    outdated: Vec::new(),
                });
            }
            Err(error) => failures.push(error),
        }
    }
    let reasons = Vec::from_iter(failures.iter().map(ToString::to_string)).join("; ");
    let message = format!(
        "no node can take the image: {}",
        if failures.is_empty() {
            "none is ready"
        } else {
            &reasons
        }
    );
    let is_final = !failures.is_empty() && failures.iter().all(|failure| failure.code() == 400);
    Err(if is_final {
        StatusError::bad_request(message)
    } else {
        StatusError::service_unavailable(message)
    })
}

/// The name is written last, so that it never stands for an image of which a part is missing.
async fn commit(
    cluster: &Cluster,
    node: &str,
    namespace: &str,
    name: String,
    content: Content,
) -> Result<Image, StatusError> {
    let mut hold = Hold {
        content,
        sources: Vec::new(),
    };
    let bytes = agents::call(cluster, node, &Route::Hold, &hold, LONG_TIMEOUT).await?;
    hold.sources.push(node.to_owned());
    let ready = agents::ready_nodes(cluster);
    let candidates = placement::candidates(
        &catalog::read(cluster)?,
        &hold.content.scope,
        &ready,
        &hold.sources,
    );
    let second = copies::add_copy(cluster, candidates, &hold).await;
    let mut holders = Vec::from_iter(hold.sources.into_iter().chain(second));
    holders.sort();
    let pushed = format!("{:.0}", jiff::Timestamp::now());
    let image = Image {
        namespace: namespace.to_owned(),
        name,
        content: hold.content,
        bytes,
        pushed,
        holders,
    };
    catalog::create_if_missing(cluster).await?;
    catalog::modify(cluster, |catalog| {
        catalog
            .insert(image.clone())
            .map_err(StatusError::bad_request)
    })
    .await?;
    Ok(image)
}

/// Returns whether there was such an image.
async fn remove(cluster: &Cluster, namespace: &str, name: &str) -> Result<bool, StatusError> {
    if !catalog::read(cluster)?
        .images
        .iter()
        .any(|image| image.is_named(namespace, name))
    {
        return Ok(false);
    }
    let remove = |catalog: &mut Catalog| {
        catalog
            .images
            .retain(|image| !image.is_named(namespace, name));
        Ok(())
    };
    catalog::modify(cluster, remove).await.map(|()| true)
}
