//! Work that waits for the disk, away from the threads that serve.
//!
//! In the simulation there is one thread, and such work is done at once.

#[cfg(not(test))]
pub use threads::{run, stream};

#[cfg(not(test))]
mod threads {
    use futures::Stream;
    use tokio::sync::mpsc;
    use tokio::task::JoinError;
    use tokio_stream::wrappers::ReceiverStream;

    /// Runs `work` on a blocking thread and returns its result.
    pub async fn run<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        keelson_process::spawn_blocking(work).await
    }

    /// Runs `work` on a blocking thread and streams the items that it sends, buffering up to
    /// `capacity`. The send function returns false once the stream is dropped.
    pub fn stream<T, Work>(capacity: usize, work: Work) -> impl Stream<Item = T> + Send + 'static
    where
        T: Send + 'static,
        Work: FnOnce(&mut dyn FnMut(T) -> bool) + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(capacity);
        keelson_process::spawn_blocking(move || {
            work(&mut |item| sender.blocking_send(item).is_ok())
        });
        ReceiverStream::new(receiver)
    }
}

/// Runs `work` inline, because the simulation has only one thread.
#[cfg(test)]
pub async fn run<T>(work: impl FnOnce() -> T) -> Result<T, tokio::task::JoinError> {
    Ok(work())
}

/// Runs `work` inline to its end, and streams the items that it sent.
#[cfg(test)]
pub fn stream<T, Work>(
    _capacity: usize,
    work: Work,
) -> impl futures::Stream<Item = T> + Send + 'static
where
    T: Send + 'static,
    Work: FnOnce(&mut dyn FnMut(T) -> bool),
{
    let mut items = Vec::new();
    work(&mut |item| {
        items.push(item);
        true
    });
    futures::stream::iter(items)
}
