//! A pod's containers start when the rules of the NetworkPolicies that select it are in force: the node's proxy says so.
//!
//! It is asked on a socket that is there while the cluster has policies, so without any a pod costs one look for a file.
//! While the proxy is away though there are policies, a pod waits a little and starts all the same: what the kernel holds
//! of the pods before it stays in force, and a node whose proxy is broken goes on running pods. Upstream's network plugins
//! whose rules are written by an agent of their own do the same.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nodeagent_runtime::PodIdentity;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

/// Longer than the proxy takes to start anew.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);

pub struct PolicyGate {
    socket: PathBuf,
    timeout: Duration,
}

impl PolicyGate {
    /// The proxy's directory lies in the agent's.
    pub fn new(runtime_dir: &Path) -> PolicyGate {
        PolicyGate { socket: runtime_dir.join("proxy/policies.sock"), timeout: TIMEOUT }
    }

    /// Returns when the pod's rules are in force, or when that takes too long.
    pub async fn wait(&self, pod: &PodIdentity, addresses: &[IpAddr]) {
        if !self.confirms(pod, addresses).await {
            tracing::warn!(
                pod = pod.name,
                namespace = pod.namespace,
                "the node's proxy does not say that the pod's network policies are in force; it starts without"
            );
        }
    }

    /// Returns true if the proxy says in time that the pod's rules are in force.
    pub(crate) async fn confirms(&self, pod: &PodIdentity, addresses: &[IpAddr]) -> bool {
        let mut request = format!("{}/{} {}", pod.namespace, pod.name, pod.uid);
        addresses.iter().for_each(|address| request.push_str(&format!(" {address}")));
        request.push('\n');
        let asking = async {
            while !self.gets_response(&request).await {
                sleep(RETRY).await;
            }
        };
        timeout(self.timeout, asking).await.is_ok()
    }

    async fn gets_response(&self, request: &str) -> bool {
        let response = async {
            let mut stream = UnixStream::connect(&self.socket).await?;
            stream.write_all(request.as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok::<bool, io::Error>(response == "ready\n")
        };
        // Without a socket there are no policies.
        response.await.unwrap_or_else(|error| error.kind() == io::ErrorKind::NotFound)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    fn pod() -> PodIdentity {
        PodIdentity { namespace: "x".to_owned(), name: "a".to_owned(), uid: "uid".to_owned() }
    }

    #[tokio::test]
    async fn the_proxy_is_asked_until_it_responds() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(directory.path().join("proxy")).expect("a directory");
        let gate = PolicyGate::new(directory.path());
        let listener = UnixListener::bind(&gate.socket).expect("a socket");
        let proxy = async {
            // The first one ends before it knows the pod.
            drop(listener.accept().await.expect("a request"));
            let (stream, _) = listener.accept().await.expect("a request");
            let mut stream = BufReader::new(stream);
            let mut request = String::new();
            stream.read_line(&mut request).await.expect("a line");
            stream.write_all(b"ready\n").await.expect("written");
            request
        };
        let (pod, addresses) = (pod(), [IpAddr::from([10, 0, 0, 1])]);
        let ((), request) = tokio::join!(gate.wait(&pod, &addresses), proxy);
        assert_eq!(request, "x/a uid 10.0.0.1\n");
    }

    #[tokio::test]
    async fn no_pod_waits_for_ever() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut gate = PolicyGate::new(directory.path());
        gate.timeout = Duration::MAX;
        gate.wait(&pod(), &[]).await;

        // Without policies it did not wait. Now there is a socket, but nobody listens to it any more.
        std::fs::create_dir(directory.path().join("proxy")).expect("a directory");
        drop(UnixListener::bind(&gate.socket).expect("a socket"));
        gate.timeout = RETRY;
        gate.wait(&pod(), &[]).await;
    }
}
