//! One watch stream, decoded.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use keelson_grpc::api::watch_event::Type;
use keelson_grpc::api::{self as wire, WatchResponse};
use keelson_objects::status::StatusError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tonic::Streaming;

use crate::Error;
use crate::error::status_error;
use crate::transport::{Transport, transport_error};

/// The annotation on the bookmark that ends the initial events (KEP-3157).
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// One change, or what the stream says of itself.
#[derive(Clone, Debug)]
pub enum WatchEvent<K> {
    Added(K),
    Modified(K),
    /// The object's last state.
    Deleted(K),
    /// All changes up to this version have been sent; `initial_end` marks the end of the initial
    /// events.
    Bookmark {
        resource_version: String,
        initial_end: bool,
    },
    /// The stream ends after this.
    Error(StatusError),
}

#[derive(Deserialize)]
struct Bookmark {
    metadata: BookmarkMeta,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BookmarkMeta {
    #[serde(default)]
    resource_version: String,
    #[serde(default)]
    annotations: std::collections::BTreeMap<String, String>,
}

/// What a watch sends, not decoded yet.
pub(crate) struct Events {
    transport: Arc<Transport>,
    stream: Streaming<WatchResponse>,
    server: Arc<str>,
    waiting: VecDeque<wire::WatchEvent>,
}

impl Events {
    pub(crate) fn new(
        transport: Arc<Transport>,
        stream: Streaming<WatchResponse>,
        server: Arc<str>,
    ) -> Events {
        Events {
            transport,
            stream,
            server,
            waiting: VecDeque::new(),
        }
    }

    async fn next(&mut self) -> Result<Option<wire::WatchEvent>, Error> {
        while self.waiting.is_empty() {
            match self.message().await? {
                Some(events) => self.waiting.extend(events),
                None => return Ok(None),
            }
        }
        Ok(self.waiting.pop_front())
    }

    /// What came together; `None` when the server ended the stream.
    pub(crate) async fn batch(&mut self) -> Result<Option<Vec<wire::WatchEvent>>, Error> {
        if self.waiting.is_empty() {
            return self.message().await;
        }
        Ok(Some(self.waiting.drain(..).collect()))
    }

    async fn message(&mut self) -> Result<Option<Vec<wire::WatchEvent>>, Error> {
        match self
            .transport
            .response_of(&self.server, self.stream.message())
            .await
        {
            Ok(Some(response)) => Ok(Some(response.events)),
            Ok(None) => Ok(None),
            Err(status) => Err(transport_error(&self.server, &status)),
        }
    }
}

/// A watch stream. Events that the server sent together come out together by
/// [`WatchStream::batch`].
pub struct WatchStream<K> {
    events: Events,
    kind: PhantomData<fn() -> K>,
}

impl<K: DeserializeOwned> WatchStream<K> {
    pub(crate) fn new(events: Events) -> WatchStream<K> {
        WatchStream {
            events,
            kind: PhantomData,
        }
    }

    /// The next event; `None` when the server ended the stream. An object that is not a `K` is an
    /// error, and the stream goes on after it.
    pub async fn next(&mut self) -> Result<Option<WatchEvent<K>>, Error> {
        while let Some(event) = self.events.next().await? {
            if let Some(event) = decode(&event, &object)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// What came together, each decoded on its own; `None` when the server ended the stream.
    pub async fn batch(&mut self) -> Result<Option<Vec<Result<WatchEvent<K>, Error>>>, Error> {
        let events = self.events.batch().await?;
        Ok(events.map(|events| {
            events
                .iter()
                .filter_map(|event| decode(event, &object).transpose())
                .collect()
        }))
    }
}

/// An event with its object as `read` reads it.
pub(crate) fn decode<K>(
    event: &wire::WatchEvent,
    read: &dyn Fn(&Bytes) -> Result<K, Error>,
) -> Result<Option<WatchEvent<K>>, Error> {
    Ok(Some(match event.r#type() {
        Type::Added => WatchEvent::Added(read(&event.object)?),
        Type::Modified => WatchEvent::Modified(read(&event.object)?),
        Type::Deleted => WatchEvent::Deleted(read(&event.object)?),
        Type::Bookmark => {
            let bookmark: Bookmark = object(&event.object)?;
            let annotations = bookmark.metadata.annotations;
            WatchEvent::Bookmark {
                resource_version: bookmark.metadata.resource_version,
                initial_end: annotations
                    .get(INITIAL_EVENTS_END)
                    .is_some_and(|value| value == "true"),
            }
        }
        Type::Error => WatchEvent::Error(status_error(&event.object, 500)),
        // A type of a later protocol: nothing that a client of this one can act on.
        Type::Unspecified => return Ok(None),
    }))
}

pub(crate) fn object<T: DeserializeOwned>(json: &Bytes) -> Result<T, Error> {
    crate::json::decode("a watch event", json)
}
