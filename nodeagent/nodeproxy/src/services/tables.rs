//! The kernel's side of the proxy: everything here waits for the kernel, so it has a thread while
//! it works.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use ipnet::IpNet;
use keelson_nftables::conntrack::{self, Flow, Which};
use keelson_nftables::{Connection, Error, IpVersion, Monitor};

use super::frontend::{Frontend, Protocol, Route};
use super::same_bridge::SameBridge;
use super::table::{Kernel, Layout, NAME};

/// How long a handshake with an endpoint that has been taken out may still succeed. A client
/// repeats its SYN after one second.
const HANDSHAKE_TIME: Duration = Duration::from_millis(500);

pub struct Tables {
    connection: Connection,
    kernels: Vec<Kernel>,
    same_bridge: SameBridge,
}

/// What the tables are to serve.
pub enum Work {
    /// These frontends and no others.
    All(Vec<(Frontend, Route)>),
    /// These frontends as their routes say, or no longer; all others as before.
    Some(Vec<(Frontend, Option<Route>)>),
}

impl Tables {
    /// For the families of the cluster's pods.
    pub fn open(pods: Vec<IpNet>) -> Result<Tables, Error> {
        let kernel =
            |pods: &IpNet| Kernel::new(Layout::new(IpVersion::of(pods.addr()), Some(*pods)));
        let kernels = pods.iter().map(kernel).collect();
        Ok(Tables {
            connection: Connection::open()?,
            kernels,
            same_bridge: SameBridge::new(pods),
        })
    }

    /// Whether the kernel holds what was last written, as far as known. Until it does, only
    /// [`Work::All`] helps.
    pub fn are_synchronized(&self) -> bool {
        self.kernels.iter().all(Kernel::is_synchronized)
    }

    /// The connection's number, by which a monitor tells our changes from others'.
    pub fn port(&self) -> Result<u32, Error> {
        self.connection.port()
    }

    /// Where Services have their addresses. If that is new, only [`Work::All`] helps afterwards.
    pub fn set_ranges(&mut self, ranges: &BTreeSet<IpNet>) {
        self.kernels
            .iter_mut()
            .for_each(|kernel| kernel.set_ranges(ranges));
    }

    /// Lets frontends at 127.0.0.1 reach pods, from the next [`Work::All`] on.
    pub fn route_loopback(&mut self) {
        self.kernels.iter_mut().for_each(Kernel::guard_loopback);
    }

    /// Catches up with a bridge that has appeared or changed since the last [`Tables::apply`].
    pub fn follow_bridge(&mut self) {
        self.same_bridge.ensure(&mut self.connection);
    }

    pub fn apply(&mut self, work: Work) -> Result<(), Error> {
        if matches!(work, Work::All(_)) {
            self.same_bridge.forget();
        }
        self.follow_bridge();
        let changed = match work {
            Work::All(routes) => {
                for kernel in &mut self.kernels {
                    let version = kernel.version();
                    let ours = routes
                        .iter()
                        .filter(|(frontend, _)| version.has(frontend.address));
                    kernel.synchronize(&mut self.connection, ours.cloned())?;
                }
                routes.into_iter().map(|(frontend, _)| frontend).collect()
            }
            Work::Some(routes) => {
                let mut changed = HashSet::new();
                for kernel in &mut self.kernels {
                    let version = kernel.version();
                    let ours = routes
                        .iter()
                        .filter(|(frontend, _)| version.has(frontend.address));
                    changed.extend(kernel.change(&mut self.connection, ours.cloned())?);
                }
                changed
            }
        };
        if let Err(error) = self.forget_lost(&changed) {
            tracing::warn!(%error, "clients may wait for endpoints that are gone");
        }
        Ok(())
    }

    /// The kernel sends a client where it sent it first. One of UDP that keeps sending stays with
    /// an endpoint that is gone, or with none, and so does who still tries to connect; so they are
    /// forgotten, and what they send next finds its way anew.
    fn forget_lost(&self, frontends: &HashSet<Frontend>) -> Result<(), Error> {
        for kernel in &self.kernels {
            let ours = || {
                frontends
                    .iter()
                    .filter(|frontend| kernel.version().has(frontend.address))
            };
            let which = match ours().any(|frontend| frontend.protocol == Protocol::Udp) {
                true => Which::All,
                false if ours().next().is_some() => Which::Unanswered,
                false => continue,
            };
            let mut handshakes = Vec::new();
            let forgotten = conntrack::forget(kernel.version().family(), which, |flow| {
                let Some(protocol) = Protocol::ALL
                    .into_iter()
                    .find(|protocol| protocol.number() == flow.protocol)
                else {
                    return false;
                };
                let frontend = Frontend {
                    address: flow.destination.ip(),
                    protocol,
                    port: flow.destination.port(),
                };
                // A connection that was made ends by itself.
                let is_lost = (protocol == Protocol::Udp || !flow.answered)
                    && frontends.contains(&frontend)
                    && kernel.is_lost(&frontend, &flow.server);
                let may_get_reply = protocol != Protocol::Udp && flow.server != flow.destination;
                handshakes.extend((is_lost && may_get_reply).then_some(*flow));
                is_lost && !may_get_reply
            })?;
            forget_unless_answered(kernel.version(), handshakes)?;
            if forgotten > 0 {
                tracing::debug!(forgotten, "deleted stale conntrack entries");
            }
        }
        Ok(())
    }
}

/// Forgets those of the handshakes that still have no reply after [`HANDSHAKE_TIME`], and returns
/// at once.
///
/// An endpoint that is taken out still replies for a moment. If its reply is on the way when the
/// kernel forgets the connection, the client's next packet goes to another endpoint, which resets
/// it.
fn forget_unless_answered(version: IpVersion, handshakes: Vec<Flow>) -> Result<(), Error> {
    if handshakes.is_empty() {
        return Ok(());
    }
    let ends = |flow: &Flow| (flow.protocol, flow.client, flow.destination, flow.server);
    let waiting: HashSet<_> = handshakes.iter().map(ends).collect();
    let forget = move || {
        std::thread::sleep(HANDSHAKE_TIME);
        if let Err(error) = conntrack::forget(version.family(), Which::Unanswered, |it| {
            waiting.contains(&ends(it))
        }) {
            tracing::warn!(%error, "clients may wait for endpoints that are gone");
        }
    };
    Ok(std::thread::Builder::new().spawn(forget).map(drop)?)
}

/// Whether somebody else has changed our tables. `port` is [`Tables::port`].
pub fn were_changed(monitor: &Monitor, port: u32) -> Result<bool, Error> {
    monitor.changed(NAME, port)
}

#[cfg(test)]
mod tests;
