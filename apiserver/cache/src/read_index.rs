//! Consistent reads: one question to the store for all readers that wait at a moment.
//!
//! A reader that arrives while a question is under way waits for the next one, because the response
//! under way may be from before it came. Each worker thread asks for its own readers.

use std::time::Duration;

use apiserver_storage::{Error, Lane, PerThread, Store};
use tokio::sync::{mpsc, oneshot, watch};

/// Readers that wait to be taken along.
const WAITING: usize = 4096;
/// How long the cache may take to reach what the store has.
const TIMEOUT: Duration = Duration::from_secs(5);

type Reader = oneshot::Sender<Result<(), Error>>;

#[derive(Clone)]
struct Readers(mpsc::Sender<Reader>);

impl Lane for Readers {
    fn has_ended(&self) -> bool {
        self.0.is_closed()
    }
}

pub(super) struct ReadIndex {
    readers: PerThread<Readers>,
}

impl ReadIndex {
    pub fn start(store: Store, revision: watch::Receiver<i64>) -> ReadIndex {
        let readers = PerThread::new(move || {
            let (readers, mut waiting) = mpsc::channel(WAITING);
            let (store, revision) = (store.clone(), revision.clone());
            keelson_process::spawn(async move {
                keelson_process::supervised!("read-index", serve(&mut waiting, &store, &revision))
                    .await
            });
            Readers(readers)
        });
        ReadIndex { readers }
    }

    /// Returns when the cache holds everything that was committed before the call.
    pub async fn confirmed(&self) -> Result<(), Error> {
        let (reader, confirmed) = oneshot::channel();
        self.readers
            .get()
            .0
            .send(reader)
            .await
            .map_err(|_| Error::Stopped)?;
        confirmed.await.unwrap_or(Err(Error::Stopped))
    }
}

async fn serve(
    waiting: &mut mpsc::Receiver<Reader>,
    store: &Store,
    revision: &watch::Receiver<i64>,
) {
    loop {
        let mut readers = Vec::new();
        if waiting.recv_many(&mut readers, WAITING).await == 0 {
            return;
        }
        match store.read_index().await {
            Ok(index) if *revision.borrow() >= index => respond(readers, &Ok(())),
            // The cache lags: let these wait aside, and take the next ones along meanwhile.
            Ok(index) => drop(keelson_process::spawn(wait(
                readers,
                index,
                revision.clone(),
            ))),
            Err(error) => respond(readers, &Err(error)),
        }
    }
}

async fn wait(readers: Vec<Reader>, index: i64, mut revision: watch::Receiver<i64>) {
    let reached =
        tokio::time::timeout(TIMEOUT, revision.wait_for(|revision| *revision >= index)).await;
    let result = match reached {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(Error::Stopped),
        Err(_) => Err(Error::TimedOut),
    };
    respond(readers, &result);
}

fn respond(readers: Vec<Reader>, result: &Result<(), Error>) {
    for reader in readers {
        // A reader that left needs no response.
        let _ = reader.send(result.clone());
    }
}
