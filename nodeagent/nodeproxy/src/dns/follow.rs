//! Keeps the index equal to the cluster, and a copy of it on disk for a start without an API
//! server.

use std::io::{self, BufRead as _, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::Cached;
use keelson_client::informer::Event;
use keelson_files::Durable;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cluster::facts::{ServiceFacts, SliceFacts, service_of};
use super::cluster::index::Index;
use super::server::Server;
use crate::context::Context;

const FILE: &str = "names.json";
/// The copy on disk is so old at most, and is written no more often.
const WRITE_EVERY: Duration = Duration::from_secs(10);
/// Changes that are made at once; in between, queries are served.
const CHUNK: usize = 256;

/// What changes in the index. All changes from nothing are a whole index.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Change {
    Namespace(String, bool),
    Service(String, String, Option<ServiceFacts>),
    /// Namespace, Service, and the slice's own name.
    Slice(String, String, String, Option<SliceFacts>),
}

impl Change {
    fn apply(self, index: &mut Index) {
        match self {
            Change::Namespace(name, exists) => index.set_namespace(&name, exists),
            Change::Service(namespace, name, facts) => index.set_service(&namespace, &name, facts),
            Change::Slice(namespace, service, name, facts) => {
                index.set_slice(&namespace, &service, &name, facts)
            }
        }
    }

    fn of_namespace(namespace: &Namespace, exists: bool) -> Change {
        Change::Namespace(namespace.key().name.to_string(), exists)
    }

    fn of_service(service: &Service, exists: bool) -> Change {
        let key = service.key();
        let facts = if exists {
            ServiceFacts::of(service)
        } else {
            None
        };
        Change::Service(key.namespace.to_string(), key.name.to_string(), facts)
    }

    fn of_slice(slice: &EndpointSlice, exists: bool) -> Option<Change> {
        let key = slice.key();
        let facts = exists.then(|| SliceFacts::of(slice));
        Some(Change::Slice(
            key.namespace.to_string(),
            service_of(slice)?.to_owned(),
            key.name.to_string(),
            facts,
        ))
    }
}

/// The index as it was when this process last ran; empty if there is none.
pub fn load(directory: &Path) -> Index {
    let path = directory.join(FILE);
    let read = || -> io::Result<Index> {
        let mut index = Index::default();
        for line in keelson_files::read(&path)?.lines() {
            serde_json::from_str::<Change>(&line?)?.apply(&mut index);
        }
        index.is_complete = true;
        Ok(index)
    };
    match read() {
        Ok(index) => index,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "names of the last run are not used");
            }
            Index::default()
        }
    }
}

/// Follows the cluster until the process stops.
pub async fn run(context: &Context, server: &Server) {
    let synced = tokio::join!(
        context.services.synced(),
        context.endpoint_slices.synced(),
        context.namespaces.synced()
    );
    if synced != (true, true, true) {
        return;
    }
    let mut services = context.services.subscribe();
    let mut slices = context.endpoint_slices.subscribe();
    let mut namespaces = context.namespaces.subscribe();
    // What they bring first is the present state.
    rebuild(context, server);
    let mut write_at = Some(Instant::now());
    loop {
        let due = async {
            match write_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let mut changes = Changes::default();
        tokio::select! {
            Some(batch) = services.batch() => {
                changes.take(batch, |service, exists| Some(Change::of_service(service, exists)));
            }
            Some(batch) = slices.batch() => {
                // A slice can go from one Service to another.
                changes.list.extend(batch.iter().filter_map(|event| match event {
                    Event::Applied { old: Some(old), new } if service_of(old) != service_of(new) => {
                        Change::of_slice(old, false)
                    }
                    _ => None,
                }));
                changes.take(batch, Change::of_slice);
            }
            Some(batch) = namespaces.batch() => {
                changes.take(batch, |namespace, exists| Some(Change::of_namespace(namespace, exists)));
            }
            () = due => {
                write_at = None;
                write(context).await;
                continue;
            }
            () = context.process.shutdown.begun() => return,
        }
        if changes.is_lost {
            rebuild(context, server);
        } else {
            let mut list = changes.list.into_iter().peekable();
            while list.peek().is_some() {
                let mut index = server.index.write();
                list.by_ref()
                    .take(CHUNK)
                    .for_each(|change| change.apply(&mut index));
            }
        }
        write_at.get_or_insert_with(|| Instant::now() + WRITE_EVERY);
    }
}

#[derive(Default)]
struct Changes {
    list: Vec<Change>,
    /// Some were dropped on their way.
    is_lost: bool,
}

impl Changes {
    fn take<K>(&mut self, batch: Vec<Event<K>>, change: impl Fn(&K, bool) -> Option<Change>) {
        for event in batch {
            match event {
                Event::Applied { new, .. } => self.list.extend(change(&new, true)),
                Event::Deleted(last) => self.list.extend(change(&last, false)),
                Event::Resync => self.is_lost = true,
            }
        }
    }
}

fn rebuild(context: &Context, server: &Server) {
    let mut index = Index::default();
    for_each_present(context, |change| {
        change.apply(&mut index);
        Ok(())
    })
    .expect("nothing fails in memory");
    index.is_complete = true;
    // To take the old one apart takes its time, in which queries are served.
    let old = std::mem::replace(&mut *server.index.write(), index);
    drop(old);
}

fn for_each_present(
    context: &Context,
    mut each: impl FnMut(Change) -> io::Result<()>,
) -> io::Result<()> {
    for namespace in context.namespaces.store().values() {
        each(Change::of_namespace(namespace, true))?;
    }
    for service in context.services.store().values() {
        each(Change::of_service(service, true))?;
    }
    for change in context
        .endpoint_slices
        .store()
        .values()
        .filter_map(|slice| Change::of_slice(slice, true))
    {
        each(change)?;
    }
    Ok(())
}

async fn write(context: &Context) {
    let context = context.clone();
    let written = keelson_process::spawn_blocking(move || write_file(&context)).await;
    if let Err(error) = written.map_err(io::Error::other).flatten() {
        tracing::warn!(%error, "names cannot be kept for the next start");
    }
}

fn write_file(context: &Context) -> io::Result<()> {
    let directory: &PathBuf = &context.options.state_dir;
    Durable.create_directory(directory, 0o700)?;
    // The names of all Services and pods are not for the machine's other users.
    std::fs::set_permissions(
        directory,
        std::os::unix::fs::PermissionsExt::from_mode(0o700),
    )?;
    let mut file = BufWriter::new(Durable.draft(&directory.join(FILE), 0o600)?);
    for_each_present(context, |change| {
        serde_json::to_writer(&mut file, &change)?;
        file.write_all(b"\n")
    })?;
    file.into_inner()
        .map_err(io::IntoInnerError::into_error)?
        .commit()
}
