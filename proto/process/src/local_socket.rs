//! One request and its response between two processes of a node, on a socket that only root may
//! open. Each side ends its message by closing its half of the connection.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

const MAX_REQUEST_BYTES: u64 = 4 << 10;
const MAX_RESPONSE_BYTES: u64 = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_CONNECTIONS: usize = 4;

/// Binds a Unix socket that only its owner may open, and atomically replaces any earlier socket at
/// `path`.
pub fn bind(path: &Path) -> io::Result<UnixListener> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let new = path.with_extension("new");
    fs::remove_file(&new).or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })?;
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o600))?;
    keelson_files::Volatile.rename(&new, path)?;
    Ok(listener)
}

/// Serves requests at `path` with `respond` until the future is dropped. The process works without
/// the socket too, so a failure to open it is only logged.
pub async fn serve<Response: Future<Output = Vec<u8>>>(
    path: &Path,
    respond: impl Fn(Vec<u8>) -> Response,
) {
    match bind(path) {
        Ok(listener) => drop(
            futures::future::join_all((0..MAX_CONNECTIONS).map(|_| accept(&listener, &respond)))
                .await,
        ),
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "cannot open a socket for the node's other processes")
        }
    }
    std::future::pending().await
}

/// Accepts connections forever, one at a time, and serves one request on each.
async fn accept<Response: Future<Output = Vec<u8>>>(
    listener: &UnixListener,
    respond: &impl Fn(Vec<u8>) -> Response,
) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let exchange = async {
            let request = read(&mut stream, MAX_REQUEST_BYTES).await?;
            stream.write_all(&respond(request).await).await
        };
        // The client may have given up.
        let _ = tokio::time::timeout(TIMEOUT, exchange).await;
    }
}

/// Sends one request to the Unix socket at `path` and returns the response.
pub async fn ask(path: &Path, request: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let exchange = async {
        let mut stream = UnixStream::connect(path).await?;
        stream.write_all(request).await?;
        stream.shutdown().await?;
        read(&mut stream, MAX_RESPONSE_BYTES).await
    };
    tokio::time::timeout(timeout, exchange).await?
}

/// Reads the stream to its end. Fails if it has more than `limit` bytes.
async fn read(stream: &mut UnixStream, limit: u64) -> io::Result<Vec<u8>> {
    let mut message = Vec::new();
    let length = stream.take(limit + 1).read_to_end(&mut message).await?;
    if length as u64 > limit {
        Err(io::ErrorKind::FileTooLarge.into())
    } else {
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_gets_its_response_and_a_long_one_gets_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, minute) = (
            directory.path().join("part/a.sock"),
            Duration::from_secs(60),
        );
        drop(bind(&path).expect("the socket of an earlier process"));
        let asking = async {
            assert_eq!(
                ask(&path, b"ab", minute).await.expect("a response"),
                b"abab"
            );
            assert_eq!(
                ask(&path, &[0; 5000], minute).await.unwrap_or_default(),
                b""
            );
            assert_eq!(
                path.metadata().expect("the socket").permissions().mode() & 0o777,
                0o600
            );
        };
        tokio::select! {
            biased;
            () = serve(&path, async |request| request.repeat(2)) => unreachable!("it serves for ever"),
            () = asking => {}
        }
    }
}
