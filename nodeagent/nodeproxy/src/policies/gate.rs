//! Where the node's agent asks before it starts a pod's containers: the response says that the
//! pod's rules are in force.
//!
//! One line on a socket in the file system, `NAMESPACE/NAME UID ADDRESS…`, gets another in
//! response, `ready`. The socket is there while there are policies, and while it is not known
//! whether there are any: who finds none need not ask. A file stands in its place then, so that an
//! agent which learns of a first policy before the proxy does knows that the socket will come.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use keelson_client::ObjectKey;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;

pub const SOCKET: &str = "policies.sock";
const IDLE: &str = "policies.idle";

/// Pods that wait at once; more wait for their turn.
const REQUESTS: usize = 256;
const MAX_LINE_LENGTH: u64 = 4096;
/// Nobody waits as long as this.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A pod that may not start before its rules are in force.
pub struct Request {
    pub pod: ObjectKey,
    pub uid: String,
    pub addresses: Vec<IpAddr>,
    /// To drop it is to say that it is worth asking again.
    pub response: oneshot::Sender<()>,
}

/// For a proxy that enforces no policies: no pod waits for it.
pub fn pass_all(directory: &Path) -> io::Result<()> {
    [IDLE, SOCKET]
        .iter()
        .try_for_each(|name| remove(&directory.join(name)))
}

pub struct Gate {
    path: PathBuf,
    sender: mpsc::Sender<Request>,
    requests: mpsc::Receiver<Request>,
    listener: Option<JoinHandle<()>>,
}

/// The socket stays: pods that start meanwhile wait for the next process.
impl Drop for Gate {
    fn drop(&mut self) {
        self.shut();
    }
}

impl Gate {
    /// Opens the gate in a directory of the process' own.
    pub fn open(directory: &Path) -> io::Result<Gate> {
        let (sender, requests) = mpsc::channel(REQUESTS);
        let mut gate = Gate {
            path: directory.join(SOCKET),
            sender,
            requests,
            listener: None,
        };
        gate.ask_all()?;
        Ok(gate)
    }

    /// From now on pods ask.
    pub fn ask_all(&mut self) -> io::Result<()> {
        if self.listener.is_some() {
            return Ok(());
        }
        let listener = keelson_process::local_socket::bind(&self.path)?;
        let requests = self.sender.clone();
        self.listener = Some(keelson_process::spawn(async move {
            keelson_process::supervised!("policy-listener", listen(&listener, &requests)).await
        }));
        Ok(())
    }

    /// From now on nobody needs to ask, and who has asked may go on.
    pub fn pass_all(&mut self) -> io::Result<()> {
        keelson_files::Volatile.write(&self.path.with_file_name(IDLE), b"", 0o600)?;
        remove(&self.path)?;
        self.shut();
        while let Ok(request) = self.requests.try_recv() {
            // A requester that no longer waits needs no response.
            let _ = request.response.send(());
        }
        Ok(())
    }

    fn shut(&mut self) {
        if let Some(listener) = self.listener.take() {
            listener.abort();
        }
    }

    pub async fn next(&mut self) -> Request {
        match self.requests.recv().await {
            Some(request) => request,
            // Never, since the gate has a sender of its own.
            None => std::future::pending().await,
        }
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

async fn listen(listener: &UnixListener, requests: &mpsc::Sender<Request>) {
    let permits = Arc::new(Semaphore::new(REQUESTS));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let requests = requests.clone();
                keelson_process::spawn(async move {
                    // A caller that hears nothing asks again.
                    let _ = tokio::time::timeout(TIMEOUT, serve(stream, requests)).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot let the agent ask for the rules of a pod");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(stream: UnixStream, requests: mpsc::Sender<Request>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    (&mut stream)
        .take(MAX_LINE_LENGTH)
        .read_line(&mut line)
        .await?;
    let (response, responded) = oneshot::channel();
    let Some(request) = read(&line, response) else {
        return stream.write_all(b"not NAMESPACE/NAME UID ADDRESS\n").await;
    };
    if requests.send(request).await.is_ok() && responded.await.is_ok() {
        stream.write_all(b"ready\n").await?;
    }
    Ok(())
}

fn read(line: &str, response: oneshot::Sender<()>) -> Option<Request> {
    let mut words = line.strip_suffix('\n')?.split(' ');
    let (namespace, name) = words.next()?.split_once('/')?;
    let uid = words.next()?.to_owned();
    let addresses = words
        .map(|word| word.parse().ok())
        .collect::<Option<Vec<IpAddr>>>()?;
    Some(Request {
        pod: ObjectKey::new(namespace, name),
        uid,
        addresses,
        response,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ask(directory: &Path, line: &str) -> io::Result<String> {
        let mut stream = UnixStream::connect(directory.join(SOCKET)).await?;
        stream.write_all(line.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    #[tokio::test]
    async fn who_asks_waits_for_the_response() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut gate = Gate::open(directory.path()).expect("a gate");
        let response = ask(directory.path(), "x/a uid 10.0.0.1\n");
        let responding = async {
            let request = gate.next().await;
            assert_eq!(
                (request.pod.to_string().as_str(), request.uid.as_str()),
                ("x/a", "uid")
            );
            assert_eq!(request.addresses, [IpAddr::from([10, 0, 0, 1])]);
            request.response.send(()).expect("it waits");
        };
        assert_eq!(
            tokio::join!(response, responding).0.expect("a response"),
            "ready\n"
        );
        for nonsense in ["", "x a\n", "x/a uid 1.2.3\n", "x/a uid 10.0.0.1"] {
            let mut stream = UnixStream::connect(directory.path().join(SOCKET))
                .await
                .expect("a socket");
            stream
                .write_all(nonsense.as_bytes())
                .await
                .expect("written");
            stream.shutdown().await.expect("shut");
            let mut response = String::new();
            stream
                .read_to_string(&mut response)
                .await
                .expect("a response");
            assert!(response.starts_with("not "), "{nonsense:?}: {response:?}");
        }
    }

    #[tokio::test]
    async fn without_policies_nobody_asks() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut gate = Gate::open(directory.path()).expect("a gate");
        gate.pass_all().expect("removed");
        let refused = ask(directory.path(), "x/a uid\n")
            .await
            .expect_err("no socket");
        assert_eq!(refused.kind(), io::ErrorKind::NotFound);
        gate.ask_all().expect("a gate");
        drop(gate);
        tokio::task::yield_now().await;
        assert!(
            directory.path().join(SOCKET).exists(),
            "pods wait for the next process"
        );
    }
}
