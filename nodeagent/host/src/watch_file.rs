//! Waits for a directory's files to change, by inotify.
//!
//! All watches share one inotify instance: the kernel gives a user 128 of them, and root's are for
//! the whole machine.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

const EVENTS: AddWatchFlags = AddWatchFlags::IN_MODIFY
    .union(AddWatchFlags::IN_CREATE)
    .union(AddWatchFlags::IN_DELETE)
    .union(AddWatchFlags::IN_MOVE)
    .union(AddWatchFlags::IN_CLOSE_WRITE)
    .union(AddWatchFlags::IN_DELETE_SELF);

struct Shared {
    /// Made for the first watch.
    inotify: Option<Arc<Inotify>>,
    watchers: BTreeMap<WatchDescriptor, Vec<Arc<Watcher>>>,
}

static SHARED: Mutex<Shared> = Mutex::new(Shared {
    inotify: None,
    watchers: BTreeMap::new(),
});

struct Watcher {
    changed: Notify,
    file: Option<OsString>,
    was_closed: AtomicBool,
}

/// Changes of the files of one directory.
pub struct DirectoryWatch {
    descriptor: WatchDescriptor,
    watcher: Arc<Watcher>,
}

impl DirectoryWatch {
    pub fn new(directory: &Path) -> io::Result<DirectoryWatch> {
        DirectoryWatch::start(directory, None)
    }

    /// Watches the directory of `file`, and notes when a writer closes the file that has this name.
    pub fn around(file: &Path) -> io::Result<DirectoryWatch> {
        DirectoryWatch::start(
            file.parent().unwrap_or(file),
            file.file_name().map(OsString::from),
        )
    }

    fn start(directory: &Path, file: Option<OsString>) -> io::Result<DirectoryWatch> {
        let mut shared = SHARED.lock();
        let inotify = match &shared.inotify {
            Some(inotify) => inotify.clone(),
            None => {
                let inotify = Arc::new(Inotify::init(
                    InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK,
                )?);
                let read = inotify.clone();
                keelson_process::spawn_thread("inotify", async move {
                    let Err(error) = keelson_process::supervised!("inotify", dispatch(&read)).await;
                    tracing::error!(%error, "cannot read changes of files; followed logs and static pods will lag");
                })?;
                shared.inotify.insert(inotify).clone()
            }
        };
        let descriptor = inotify.add_watch(directory, EVENTS)?;
        let watcher = Arc::new(Watcher {
            changed: Notify::new(),
            file,
            was_closed: AtomicBool::new(false),
        });
        shared
            .watchers
            .entry(descriptor)
            .or_default()
            .push(watcher.clone());
        Ok(DirectoryWatch {
            descriptor,
            watcher,
        })
    }

    /// Resolves when something has changed since the last call; changes that came together are one.
    pub async fn changed(&self) {
        self.watcher.changed.notified().await;
    }

    /// Whether the file of [`DirectoryWatch::around`] was closed.
    pub fn was_closed(&self) -> bool {
        self.watcher.was_closed.load(Ordering::Acquire)
    }
}

impl Drop for DirectoryWatch {
    fn drop(&mut self) {
        let mut shared = SHARED.lock();
        let Some(watchers) = shared.watchers.get_mut(&self.descriptor) else {
            return;
        };
        watchers.retain(|watcher| !Arc::ptr_eq(watcher, &self.watcher));
        if watchers.is_empty() {
            shared.watchers.remove(&self.descriptor);
            // The kernel has removed it already if the directory is gone.
            let _ = shared
                .inotify
                .as_ref()
                .map(|inotify| inotify.rm_watch(self.descriptor));
        }
    }
}

async fn dispatch(inotify: &Inotify) -> io::Result<!> {
    // SAFETY: the descriptor is borrowed, so it stays open for as long as it is registered.
    let readable = unsafe { AsyncFd::register_with_interest(inotify.as_fd(), Interest::READABLE) }?;
    // A panic may have lost events.
    wake_all(&SHARED.lock());
    loop {
        let events = readable
            .async_io(Interest::READABLE, |_| Ok(inotify.read_events()?))
            .await?;
        events.iter().for_each(deliver);
    }
}

fn wake_all(shared: &Shared) {
    shared
        .watchers
        .values()
        .flatten()
        .for_each(|watcher| watcher.changed.notify_one());
}

fn deliver(event: &InotifyEvent) {
    let shared = SHARED.lock();
    if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
        wake_all(&shared);
    }
    for watcher in shared.watchers.get(&event.wd).into_iter().flatten() {
        if event.mask.contains(AddWatchFlags::IN_CLOSE_WRITE) && event.name == watcher.file {
            watcher.was_closed.store(true, Ordering::Release);
        }
        watcher.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_wakes_more_watches_than_a_user_has_instances() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut watches: Vec<_> = (0..2000)
            .map(|_| DirectoryWatch::new(directory.path()).expect("a watch"))
            .collect();
        watches.pop();
        std::fs::write(directory.path().join("log"), "x").expect("written");
        for watch in &watches {
            watch.changed().await;
        }
    }
}
