//! Records what works before the old cluster stops, and checks the same afterwards. This also finds
//! what the table of settings lacks.
//!
//! The first server looks at the whole cluster. When another machine follows, the old cluster is no
//! longer whole, so that machine records only what still works on itself.

mod candidates;
mod probes;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::object::{self, items, text};
use super::old::Old;
use super::source;

const AT_ONCE: usize = 64;
/// The comparison ends when no further check has come to hold for this long.
const SETTLING: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);

/// Something that was true of the old cluster. Pods and Services are named as `NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Check {
    /// A TCP port of a machine took connections, or did not.
    Port {
        address: SocketAddr,
        owner: Owner,
        is_open: bool,
    },
    /// The API server rejected a request without credentials.
    NoAnonymous,
    /// `container` is the ID of the pod's first container then. As long as its status shows that
    /// one, it is the old kubelet's.
    Ready { pod: String, container: String },
    /// A pod on this machine reached a port of one on another.
    Path { from: String, to: String, port: u16 },
    /// A pod on this machine got a name's address from the cluster's DNS server.
    Name {
        from: String,
        server: IpAddr,
        name: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Owner {
    Api,
    Service(String),
    Pod(String),
}

/// Shows the difference if the check does not hold.
impl fmt::Display for Check {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Check::Port {
                address,
                owner,
                is_open,
            } => {
                let change = if *is_open {
                    "no longer responds"
                } else {
                    "was closed, and now responds"
                };
                match owner {
                    Owner::Api => write!(out, "the API {change} at {address}"),
                    Owner::Service(key) => write!(out, "the Service {key} {change} at {address}"),
                    Owner::Pod(key) => write!(out, "the pod {key} {change} at {address}"),
                }
            }
            Check::NoAnonymous => write!(out, "the API now responds without credentials"),
            Check::Ready { pod, .. } => write!(out, "the pod {pod} is no longer ready"),
            Check::Path { from, to, port } => write!(
                out,
                "the pod {from} no longer reaches port {port} of {to}, on another node; is UDP port 4790 open?"
            ),
            Check::Name { from, name, .. } => {
                write!(out, "the pod {from} no longer resolves {name}")
            }
        }
    }
}

/// The objects that checks are about, at one moment.
struct View {
    pods: HashMap<String, Value>,
    services: Vec<Value>,
    service_keys: HashSet<String>,
}

/// Reads a cluster as one machine sees it.
pub struct Surveyor<'a> {
    pub old: &'a Old,
    pub api: &'a Remote,
    pub node: &'a str,
    /// A machine that follows has a kubelet's rights, and reads only its own pods.
    pub is_follower: bool,
}

impl Surveyor<'_> {
    async fn view(&self) -> Result<View> {
        let own = format!("spec.nodeName={}", self.node);
        let filter = Vec::from_iter(self.is_follower.then_some(("fieldSelector", own.as_str())));
        let mut pods = source::list(self.api, "/api/v1/pods", &filter).await?;
        pods.retain(|pod| meta::deletion_timestamp(pod).is_none());
        let services = source::list(self.api, "/api/v1/services", &[]).await?;
        Ok(View {
            pods: pods.into_iter().map(|pod| (meta::key(&pod), pod)).collect(),
            service_keys: services.iter().map(meta::key).collect(),
            services,
        })
    }

    /// Returns what works now. `kept` says whether a pod will be in the new cluster.
    pub async fn record(&self, domain: &str, kept: impl Fn(&str) -> bool) -> Result<Vec<Check>> {
        let mut view = self.view().await?;
        view.pods.retain(|key, _| kept(key));
        let nodes = match self.is_follower {
            true => Vec::new(),
            false => source::list(self.api, "/api/v1/nodes", &[]).await?,
        };
        let mut all = candidates::ports(&view, &probes::own_addresses(), &nodes, self.node);
        if !self.is_follower {
            all.push(Check::NoAnonymous);
            all.extend(candidates::between_pods(&view, &nodes, self.node, domain));
        }
        let failed = self.failing(&view, all.clone()).await;
        all.retain(|check| !failed.contains(check));
        if !self.is_follower {
            all.extend(candidates::closed(failed, &all, &view));
        }
        all.extend(candidates::ready(&view));
        Ok(all)
    }

    /// Waits for the checks to hold, and returns those that do not.
    pub async fn compare(&self, checks: &[Check]) -> Result<Vec<Check>> {
        // A port is closed anyway until its Service is served, so these come last.
        let is_closed = |check: &Check| matches!(check, Check::Port { is_open: false, .. });
        let (closed, mut pending): (Vec<_>, Vec<_>) = checks.iter().cloned().partition(is_closed);
        let mut progressed = Instant::now();
        while !pending.is_empty() && progressed.elapsed() < SETTLING {
            tokio::time::sleep(POLL).await;
            // The API may restart meanwhile, as when the network's encryption begins.
            let Ok(view) = self.view().await else {
                continue;
            };
            let before = pending.len();
            pending = self.failing(&view, pending).await;
            if pending.len() < before {
                progressed = Instant::now();
            }
        }
        pending.extend(self.failing(&self.view().await?, closed).await);
        Ok(pending)
    }

    async fn failing(&self, view: &View, checks: Vec<Check>) -> Vec<Check> {
        let tried = futures::stream::iter(checks)
            .map(async |check| (!self.holds(view, &check).await).then_some(check));
        let tried: Vec<_> = tried.buffered(AT_ONCE).collect().await;
        tried.into_iter().flatten().collect()
    }

    /// A check also holds if the user has deleted what it is about.
    async fn holds(&self, view: &View, check: &Check) -> bool {
        match check {
            Check::Port {
                owner: Owner::Service(key),
                ..
            } if !view.service_keys.contains(key) => true,
            Check::Port {
                owner: Owner::Pod(key),
                ..
            } if !view.pods.contains_key(key) => true,
            Check::Port {
                address, is_open, ..
            } => probes::connects(None, *address).await == *is_open,
            Check::NoAnonymous => probes::rejects_anonymous(self.old).await,
            Check::Ready { pod, container } => (view.pods.get(pod))
                .is_none_or(|pod| object::is_ready(pod) && first_container(pod) != container),
            Check::Path { from, to, port } => {
                let Some((from, to)) = view.pods.get(from).zip(view.pods.get(to)) else {
                    return true;
                };
                match text(to, "/status/podIP").parse() {
                    Ok(ip) => {
                        probes::connects(Some(meta::uid(from)), SocketAddr::new(ip, *port)).await
                    }
                    Err(_) => false,
                }
            }
            Check::Name { from, server, name } => match view.pods.get(from) {
                Some(from) => probes::resolves(meta::uid(from), *server, name).await,
                None => true,
            },
        }
    }
}

fn first_container(pod: &Value) -> &str {
    let first = items(pod, "/status/containerStatuses").first();
    first.map_or("", |status| text(status, "/containerID"))
}
