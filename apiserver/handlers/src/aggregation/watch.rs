//! A watch on an extension API server, for the cluster's own components.

use apiserver_cluster::Cluster;
use apiserver_validation::fields::{Fields, FieldsMut};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

use super::ask::{Question, unreached};
use super::remote::Remote;

const MAX_EVENT_BYTES: usize = 16 << 20;

/// WatchEvents about what `list` asks for, after a resourceVersion. Without one the present state
/// comes first, and a bookmark ends it (KEP-3157); that is made of a list here, since few extension
/// servers can send it.
#[keelson_process::boxed]
pub async fn watch(
    cluster: &Cluster,
    remote: &Remote,
    list: Question,
    after: Option<String>,
) -> Result<BoxStream<'static, Result<Value, StatusError>>, StatusError> {
    let mut initial = Vec::new();
    let after = match after {
        Some(version) => version,
        None => {
            let mut present = list.read(cluster, remote).await?;
            let version = meta::resource_version(&present).to_owned();
            initial.extend(
                present
                    .items_mut("items")
                    .iter_mut()
                    .map(|item| json!({ "type": "ADDED", "object": item.take() })),
            );
            let metadata = json!({ "resourceVersion": version, "annotations": { "k8s.io/initial-events-end": "true" } });
            initial.push(json!({ "type": "BOOKMARK", "object": { "metadata": metadata } }));
            version
        }
    };
    let question = list
        .with("watch", "true")
        .with("allowWatchBookmarks", "true")
        .with("resourceVersion", &after);
    let pieces = question
        .open(cluster, remote)
        .await?
        .into_body()
        .into_data_stream();
    let reader = StreamReader::new(TryStreamExt::map_err(pieces, std::io::Error::other));
    let events =
        FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_EVENT_BYTES)).map(|line| {
            let event: Value =
                serde_json::from_str(&line.map_err(unreached)?).map_err(unreached)?;
            if event.sub("object").is_object() {
                Ok(event)
            } else {
                Err(unreached("an event without an object"))
            }
        });
    Ok(stream::iter(initial).map(Ok).chain(events).boxed())
}
