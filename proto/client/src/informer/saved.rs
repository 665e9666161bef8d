//! The copy of a watch's objects in the offline cache: a file for each object, and a marker with
//! their number.
//!
//! A copy is used whole or not at all, because a missing NetworkPolicy would open pods, and a
//! missing pod would lose its files.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keelson_files::Durable;
use keelson_grpc::api::watch_event::Type;
use keelson_grpc::api::{self as wire};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::offline::{Folder, MARKER, blocking, file_name, readiness};
use crate::watch::{decode, object};
use crate::{PartialObject, WatchEvent, key_of};

const RETRY: Duration = Duration::from_secs(10);
/// A slow disk holds back a batch of events for no longer than this.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Changes {
    /// The new content of each file, or `None` to remove it.
    files: HashMap<String, Option<Bytes>>,
    /// This is a whole list, so all other files go.
    is_list: bool,
}

impl Changes {
    fn append(&mut self, later: Changes) {
        if later.is_list {
            *self = later
        } else {
            self.files.extend(later.files)
        }
    }

    fn is_empty(&self) -> bool {
        !self.is_list && self.files.is_empty()
    }
}

#[derive(Default)]
struct Writer {
    unwritten: Changes,
    /// These are the files that the marker counts.
    names: HashSet<String>,
}

impl Writer {
    /// New files come before the marker and removals after it, so that no crash leaves fewer files
    /// than it says.
    fn write(&mut self, folder: &Folder) -> io::Result<()> {
        let Writer {
            unwritten: Changes { files, is_list },
            names,
        } = self;
        if *is_list {
            folder.create()?;
            for name in Folder::object_files(&folder.path)?
                .into_iter()
                .chain(names.drain())
            {
                files.entry(name).or_default();
            }
            *is_list = false;
        }
        let mut outcome = Ok(());
        files.retain(|name, content| {
            let Some(json) = content else {
                names.remove(name);
                return true;
            };
            names.insert(name.clone());
            Durable
                .write(&folder.path.join(name), json, 0o600)
                .map_err(|error| outcome = Err(error))
                .is_err()
        });
        outcome = outcome.and_then(|()| {
            Durable.write(
                &folder.path.join(MARKER),
                names.len().to_string().as_bytes(),
                0o600,
            )
        });
        files.retain(|name, content| {
            content.is_some()
                || Durable
                    .remove(&folder.path.join(name))
                    .map_err(|error| outcome = Err(error))
                    .is_err()
        });
        outcome
    }

    fn write_or_invalidate(&mut self, folder: &Folder) -> io::Result<()> {
        self.write(folder)
            .or_else(|error| Durable.remove(&folder.path.join(MARKER)).and(Err(error)))
    }
}

pub(super) struct Saved {
    folder: Arc<Folder>,
    /// This is the initial list while it arrives.
    listing: Mutex<Option<Changes>>,
    queued: Mutex<Changes>,
    was_queued: Notify,
    /// This is true from the time that a change is queued until the attempt to write it has ended.
    is_behind: watch::Sender<bool>,
}

impl Saved {
    pub fn new(folder: Arc<Folder>) -> Saved {
        let (listing, queued, was_queued, is_behind) = Default::default();
        Saved {
            folder,
            listing,
            queued,
            was_queued,
            is_behind,
        }
    }

    pub fn begin_list(&self) {
        *self.listing.lock() = Some(Changes {
            is_list: true,
            ..Changes::default()
        });
    }

    /// Queues the events for [`Saved::write`].
    pub fn record(&self, batch: &[wire::WatchEvent]) {
        let (mut listing, mut queued) = (self.listing.lock(), self.queued.lock());
        for event in batch {
            let (key, content) = match decode::<PartialObject>(event, &object) {
                Ok(Some(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                    // The event is a slice of its whole batch, which a file that cannot be written
                    // would keep in memory.
                    (
                        key_of(&object.metadata),
                        Some(Bytes::copy_from_slice(&event.object)),
                    )
                }
                Ok(Some(WatchEvent::Deleted(object))) => (key_of(&object.metadata), None),
                Ok(Some(WatchEvent::Bookmark {
                    initial_end: true, ..
                })) => {
                    queued.append(listing.take().unwrap_or_default());
                    continue;
                }
                _ => continue,
            };
            listing
                .as_mut()
                .unwrap_or(&mut queued)
                .files
                .insert(file_name(&[&key.namespace, &key.name]), content);
        }
        if !queued.is_empty() {
            self.is_behind.send_replace(true);
            self.was_queued.notify_one();
        }
    }

    /// Waits a while until the recorded events are on the disk, or the copy is invalid.
    pub async fn written(&self) {
        let _ = timeout(
            WRITE_TIMEOUT,
            self.is_behind.subscribe().wait_for(|is_behind| !is_behind),
        )
        .await;
    }

    /// Writes the queued changes as they come. It never returns.
    pub async fn write(&self) {
        let (writer, mut has_failed) = (Arc::new(Mutex::new(Writer::default())), false);
        loop {
            tokio::select! {
                () = self.was_queued.notified() => {}
                () = sleep(RETRY), if has_failed => {}
            }
            writer
                .lock()
                .unwritten
                .append(std::mem::take(&mut self.queued.lock()));
            let (folder, writer) = (self.folder.clone(), writer.clone());
            let outcome = blocking(move || writer.lock().write_or_invalidate(&folder)).await;
            if let (Err(error), false) = (&outcome, has_failed) {
                let folder = self.folder.path.display();
                tracing::error!(%folder, %error, "cannot write the offline cache; a start now would need a server");
            }
            has_failed = outcome.is_err();
            self.folder.expect(MARKER);
            let queued = self.queued.lock();
            self.is_behind.send_replace(!queued.is_empty());
        }
    }

    /// Waits until the process is offline, and returns the objects as the events of an initial
    /// list.
    pub async fn load(&self, resource: &str) -> io::Result<Vec<wire::WatchEvent>> {
        self.folder.until_offline().await;
        let (folder, has_endpoints) = (self.folder.clone(), resource == "endpointslices");
        blocking(move || {
            let mut events = Vec::new();
            for name in Folder::all_object_files(&folder.path)? {
                let mut json = keelson_files::read(&folder.path.join(name))?;
                // Some file systems keep no checksums.
                serde_json::from_slice::<PartialObject>(&json)?;
                if has_endpoints && let Ok(mut slice) = serde_json::from_slice(&json) {
                    readiness::presume(&mut slice, &folder.node);
                    json = serde_json::to_vec(&slice)?;
                }
                events.push(wire::WatchEvent {
                    r#type: Type::Added.into(),
                    object: json.into(),
                });
            }
            Ok(events)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Records `+name` as a new object, `-name` as a deletion and `.` as the end of a list. Returns
    /// the names that a start would find.
    async fn play(saved: &Saved, script: &str) -> Option<String> {
        saved.record(&Vec::from_iter(script.split_whitespace().map(|word| {
            let (kind, metadata) = match word.split_at(1) {
                ("+", name) => (Type::Added, json!({ "name": name })),
                ("-", name) => (Type::Deleted, json!({ "name": name })),
                _ => (
                    Type::Bookmark,
                    json!({ "annotations": { "k8s.io/initial-events-end": "true" } }),
                ),
            };
            wire::WatchEvent {
                r#type: kind.into(),
                object: json!({ "metadata": metadata }).to_string().into(),
            }
        })));
        saved
            .is_behind
            .subscribe()
            .wait_for(|is_behind| !is_behind)
            .await
            .expect("the sender lives");
        let name = |event: &wire::WatchEvent| {
            object::<PartialObject>(&event.object)
                .expect("JSON")
                .metadata
                .name
        };
        let mut names = Vec::from_iter(saved.load("secrets").await.ok()?.iter().filter_map(name));
        names.sort();
        Some(names.join(" "))
    }

    #[tokio::test]
    async fn a_copy_follows_the_watch_and_is_used_only_whole() -> io::Result<()> {
        let (directory, offline) = (tempfile::tempdir()?, watch::Sender::new(true));
        let folder = Folder::new(
            directory.path().join("secrets"),
            "home".into(),
            offline.subscribe(),
        );
        let saved = Arc::new(Saved::new(folder.into()));
        let (writer, file) = (saved.clone(), |name| {
            saved.folder.path.join(file_name(&["", name]))
        });
        tokio::spawn(async move { writer.write().await });

        saved.begin_list();
        assert_eq!(play(&saved, "+a +b").await, None);
        assert_eq!(play(&saved, ". -a +../c").await.as_deref(), Some("../c b"));
        saved.begin_list();
        assert_eq!(
            play(&saved, "+b +d").await.as_deref(),
            Some("../c b"),
            "the list is not whole yet"
        );
        assert_eq!(play(&saved, ".").await.as_deref(), Some("b d"));

        std::fs::create_dir(file("e"))?;
        play(&saved, "+e").await;
        std::fs::remove_dir(file("e"))?;
        assert_eq!(play(&saved, "").await, None, "a write has failed");
        assert_eq!(play(&saved, "-b").await.as_deref(), Some("d e"));

        std::fs::write(file("d"), "{")?;
        assert_eq!(play(&saved, "").await, None, "a file is damaged");
        std::fs::remove_file(file("d"))?;
        assert_eq!(play(&saved, "+f").await, None, "a file is missing");
        saved.begin_list();
        assert_eq!(play(&saved, "+f .").await.as_deref(), Some("f"));
        Ok(())
    }
}
