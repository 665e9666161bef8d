//! What a watch yields, and how it is framed.

use std::sync::Arc;

use bytes::Bytes;

use crate::event::{chunk, frame};
use crate::{Change, Entry, Event};

/// One event of a watch stream.
#[derive(Clone)]
pub enum WatchItem {
    /// An object of the initial state.
    Initial(Arc<Entry>),
    Change(Arc<Event>, Change),
    /// A bookmark object in JSON.
    Bookmark(Bytes),
    /// A Status in JSON; nothing follows.
    Error(Bytes),
}

impl WatchItem {
    /// Returns the event's type, such as `ADDED` or `BOOKMARK`.
    pub fn kind(&self) -> &'static str {
        match self {
            WatchItem::Initial(_) => "ADDED",
            WatchItem::Change(_, change) => change.name(),
            WatchItem::Bookmark(_) => "BOOKMARK",
            WatchItem::Error(_) => "ERROR",
        }
    }

    /// Returns the event's object as JSON.
    pub fn object(&self) -> Bytes {
        match self {
            WatchItem::Initial(entry) => entry.to_json(),
            WatchItem::Change(event, change) => event.object(*change),
            WatchItem::Bookmark(object) | WatchItem::Error(object) => object.clone(),
        }
    }

    /// Encodes the event as one line of a JSON watch stream.
    pub fn frame(&self) -> Bytes {
        match self {
            WatchItem::Change(event, change) => event.frame(*change),
            other => frame(other.kind(), &other.object()),
        }
    }

    /// Encodes the event's JSON line as one chunk of an HTTP/1.1 response.
    pub fn chunk(&self) -> Bytes {
        match self {
            WatchItem::Change(event, change) => event.chunk(*change),
            other => chunk(&other.frame()),
        }
    }
}
