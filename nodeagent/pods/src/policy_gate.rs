//! A pod's containers start when the rules of the NetworkPolicies that select it are in force: the
//! node's proxy says so.
//!
//! It is asked on a socket that is there while the cluster has policies, so without any a pod costs
//! one look for a file. The agent watches the policies too, because a proxy that is stalled does
//! not learn of the first one. While the proxy is away though there are policies, no container
//! starts. What the kernel holds of running pods stays in force.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use keelson_client::Client;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_process::Shutdown;
use nodeagent_runtime::PodIdentity;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

/// How long one attempt to start a container waits. It is longer than the proxy takes to start
/// anew.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);

pub struct PolicyGate {
    socket: PathBuf,
    timeout: Duration,
    policies: Option<Informer<NetworkPolicy>>,
}

impl PolicyGate {
    /// The proxy's directory lies in the agent's.
    pub fn new(runtime_dir: &Path) -> PolicyGate {
        PolicyGate {
            socket: runtime_dir.join("proxy/policies.sock"),
            timeout: TIMEOUT,
            policies: None,
        }
    }

    /// Lets the gate know by itself which namespaces have policies.
    pub fn watching(self, client: &Client, shutdown: &Shutdown) -> PolicyGate {
        let without_rules =
            InformerOptions::default().transform(|policy: &mut NetworkPolicy| policy.spec = None);
        PolicyGate {
            policies: Some(Informer::start(client, without_rules, shutdown)),
            ..self
        }
    }

    pub(crate) fn knows_policies_in(&self, namespace: &str) -> bool {
        self.policies
            .as_ref()
            .is_some_and(|policies| policies.store().namespace(namespace).next().is_some())
    }

    /// Returns true if the proxy says in time that the pod's rules are in force.
    pub(crate) async fn confirms(&self, pod: &PodIdentity, addresses: &[IpAddr]) -> bool {
        let mut request = format!("{}/{} {}", pod.namespace, pod.name, pod.uid);
        addresses
            .iter()
            .for_each(|address| request.push_str(&format!(" {address}")));
        request.push('\n');
        let asking = async {
            while !self.gets_response(&request, &pod.namespace).await {
                sleep(RETRY).await;
            }
        };
        timeout(self.timeout, asking).await.is_ok()
    }

    async fn gets_response(&self, request: &str, namespace: &str) -> bool {
        let response = async {
            let mut stream = UnixStream::connect(&self.socket).await?;
            stream.write_all(request.as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok::<bool, io::Error>(response == "ready\n")
        };
        // Without a socket, the proxy knows no policy. It has left the other file unless it is told
        // to enforce none.
        let is_behind =
            || self.knows_policies_in(namespace) && self.socket.with_extension("idle").exists();
        response
            .await
            .unwrap_or_else(|error| error.kind() == io::ErrorKind::NotFound && !is_behind())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    fn pod() -> PodIdentity {
        PodIdentity {
            namespace: "x".to_owned(),
            name: "a".to_owned(),
            uid: "uid".to_owned(),
        }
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
        let (is_confirmed, request) = tokio::join!(gate.confirms(&pod, &addresses), proxy);
        assert!(is_confirmed);
        assert_eq!(request, "x/a uid 10.0.0.1\n");
    }

    #[tokio::test]
    async fn a_proxy_that_is_away_confirms_nothing() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut gate = PolicyGate::new(directory.path());
        gate.timeout = Duration::MAX;
        assert!(gate.confirms(&pod(), &[]).await);

        // Without policies it did not wait. Now there is a socket, but nobody listens to it any
        // more.
        std::fs::create_dir(directory.path().join("proxy")).expect("a directory");
        drop(UnixListener::bind(&gate.socket).expect("a socket"));
        gate.timeout = RETRY;
        assert!(!gate.confirms(&pod(), &[]).await);
    }
}
