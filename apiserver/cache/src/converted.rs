//! Entries that are stored in another version of a custom kind, which a webhook converts.
//!
//! The feed never waits for a webhook, so one that is gone harms only those who read such an
//! object. The first reader has it converted, and the entry keeps the result for all others.

use std::sync::Arc;
use std::time::Duration;

use apiserver_registry::{Converter, Kind};
use bytes::Bytes;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{Entry, Event, Selection, WatchItem, decode, encode};

/// A review takes no further object when it has so many bytes: webhooks have limits of their own.
const REVIEW: usize = 512 << 10;
/// Watchers come for the same object at once. So long they wait for the first one's result, and
/// then ask themselves.
const TURN: Duration = Duration::from_secs(1);

/// The entry as its kind shows it.
pub async fn one(kind: &Kind, entry: Arc<Entry>) -> Result<Arc<Entry>, StatusError> {
    let mut entries = [entry];
    all(kind, &mut entries).await?;
    let [entry] = entries;
    Ok(entry)
}

/// Makes entries what their kind shows.
pub async fn all(kind: &Kind, entries: &mut [Arc<Entry>]) -> Result<(), StatusError> {
    let Some(converter) = kind.converter() else {
        return Ok(());
    };
    // Boxed, so that requests for other kinds do not carry its state around.
    Box::pin(convert(kind, converter, entries)).await?;
    for entry in entries {
        *entry = shown(entry);
    }
    Ok(())
}

fn shown(entry: &Arc<Entry>) -> Arc<Entry> {
    entry.converted().unwrap_or(entry).clone()
}

#[keelson_process::boxed]
async fn convert(
    kind: &Kind,
    converter: &dyn Converter,
    mut rest: &[Arc<Entry>],
) -> Result<(), StatusError> {
    while let Some(first) = rest.iter().find_map(|entry| {
        entry
            .foreign
            .as_ref()
            .filter(|_| entry.converted().is_none())
    }) {
        let _turn = tokio::time::timeout(TURN, first.turn.lock()).await;
        let (mut asked, mut objects, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < REVIEW
            && let Some(entry) = rest.split_off_first()
        {
            let Some(foreign) = entry
                .foreign
                .as_ref()
                .filter(|_| entry.converted().is_none())
            else {
                continue;
            };
            let mut object = entry.value()?;
            object["apiVersion"] = foreign.api_version.as_str().into();
            bytes += entry.json_length();
            objects.push(object);
            asked.push((entry, foreign));
        }
        let converted = converter.convert(objects, &kind.api_version()).await?;
        for ((entry, foreign), object) in asked.into_iter().zip(converted) {
            let mut own = decode(kind, entry.key(), &encode(&object), entry.revision())
                .map_err(StatusError::internal)?;
            own.json.admit_beside(&entry.json);
            foreign.converted.get_or_init(|| Arc::new(own));
        }
    }
    Ok(())
}

/// What a watcher with this selection sees of items that nobody has chosen by their labels or
/// fields yet.
pub async fn items(
    kind: &Kind,
    selection: &Selection,
    items: Vec<WatchItem>,
) -> Result<Vec<WatchItem>, StatusError> {
    let mut entries = Vec::new();
    for item in &items {
        match item {
            WatchItem::Initial(entry) => entries.push(entry.clone()),
            WatchItem::Change(event, _) => {
                entries.extend(event.current.iter().chain(&event.previous).cloned())
            }
            WatchItem::Bookmark(_) | WatchItem::Error(_) => {}
        }
    }
    all(kind, &mut entries).await?;
    let seen = |item| match item {
        WatchItem::Initial(entry) => selection
            .matches(&entry)
            .then(|| WatchItem::Initial(shown(&entry))),
        WatchItem::Change(mut event, _) => {
            let change = event.seen_by(|entry| selection.matches(entry))?;
            if event
                .current
                .iter()
                .chain(&event.previous)
                .any(|entry| entry.foreign.is_some())
            {
                event = Arc::new(Event::new(
                    event.revision,
                    event.current.as_ref().map(shown),
                    event.previous.as_ref().map(shown),
                ));
            }
            Some(WatchItem::Change(event, change))
        }
        told => Some(told),
    };
    Ok(items.into_iter().filter_map(seen).collect())
}

/// An object that is to be written: as its writer gets it back, and as it is stored.
pub async fn written(
    kind: &Kind,
    object: &Value,
    traceparent: Option<&str>,
) -> Result<(Bytes, Bytes), StatusError> {
    let json = super::encode::encode_traced(object, traceparent);
    let Some(form) = kind.form.as_ref().filter(|form| !form.is_stored()) else {
        return Ok(super::canonical::to_store(kind, json));
    };
    let Some(converter) = kind.converter() else {
        return Ok((json.clone(), form.stored(&kind.opening, json)));
    };
    let stored = converter
        .convert_one(object.clone(), &form.stored_as)
        .await?;
    // And back, since the writer is to see what readers will.
    let mut shown = converter
        .convert_one(stored.clone(), &kind.api_version())
        .await?;
    form.revive(&mut shown);
    Ok((encode(&shown), encode(&stored)))
}
