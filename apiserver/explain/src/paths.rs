//! Finds the faults of the network between machines in the results of probes. `view::paths` does
//! the I/O.
//!
//! A host may ignore ICMP, so silence alone is never a fault. All paths with the same symptom are
//! one fault.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keelson_grpc::paths::{Layer, Path};

use crate::objects::listed;

const SLOW_MILLISECONDS: u32 = 300;
const LOSS_PERCENT: u32 = 10;
const MIN_LOST: u32 = 4;

/// It is displayed as the nodes at the ends of its paths.
#[derive(Clone)]
pub struct Fault {
    pub symptom: Symptom,
    /// The node that most of the paths have in common. Of two, it is the receiver. A store member
    /// without a node has its own name.
    pub node: String,
    pub paths: Vec<Path>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// These are all closed ports of the receiver, so that a machine which is cut off is one fault.
    Closed(BTreeSet<u32>),
    /// The same, while the machine replies to echoes, and so something filters these ports.
    Filtered(BTreeSet<u32>),
    /// The tunnels and the Nodes report these four.
    NoKey,
    NoTunnelPath,
    /// The tunnel finds no path to a node that gives no other sign of life either.
    SilentPeer,
    NoHandshake,
    RouteBlocked,
    TunnelBlocked,
    NotForwarded,
    NodeMtu,
    PodMtu,
    Loss,
    Delay,
}

#[derive(Default)]
pub struct Survey {
    pub faults: Vec<Fault>,
    /// The senders and receivers between which the pod network has carried a probe and its reply.
    working: BTreeSet<(String, String)>,
}

impl Survey {
    pub fn of(paths: &[Path]) -> Survey {
        let working = paths
            .iter()
            .filter(|path| matches!(path.layer(), Layer::Route | Layer::Pod) && path.received > 0);
        Survey {
            faults: find(paths),
            working: working
                .map(|path| (path.from.clone(), path.to.clone()))
                .collect(),
        }
    }

    pub fn carries(&self, one: &str, other: &str) -> bool {
        [(one, other), (other, one)]
            .iter()
            .any(|(from, to)| self.working.contains(&((*from).into(), (*to).into())))
    }

    /// Adds the faults that the tunnels report, unless a probe has passed just now. They explain
    /// the probes that were lost.
    pub fn add_reported(&mut self, broken: Vec<(Symptom, &String, &String)>) {
        let mut found = BTreeMap::<Symptom, Vec<Path>>::new();
        for (symptom, from, to) in broken
            .into_iter()
            .filter(|(_, from, to)| !self.carries(from, to))
        {
            found.entry(symptom).or_default().push(Path {
                from: from.clone(),
                to: to.clone(),
                ..Path::default()
            });
        }
        let reported = Vec::from_iter(
            found
                .into_iter()
                .filter_map(|(symptom, paths)| fault(symptom, paths)),
        );
        let is_explained = |path: &Path| match path.layer() {
            // The sender may be an API server without a node.
            Layer::Port => {
                is_in_tunnel(path) && reported.iter().any(|fault| fault.touches(&path.to))
            }
            _ => reported
                .iter()
                .any(|fault| fault.joins(&path.from, &path.to)),
        };
        let others = std::mem::take(&mut self.faults).into_iter().filter_map(
            |Fault {
                 symptom, mut paths, ..
             }| {
                paths.retain(|path| !is_explained(path));
                fault(symptom, paths)
            },
        );
        self.faults = Vec::from_iter(others);
        self.faults.extend(reported);
    }
}

/// Returns true if the path is encrypted. The address of a node behind NAT exists only in the
/// encrypted network.
pub fn is_in_tunnel(path: &Path) -> bool {
    let is_overlay = path
        .address
        .parse()
        .is_ok_and(|address| keelson_mesh::is_overlay_address(&path.to, address));
    is_overlay || !path.wireguard.is_empty()
}

impl Fault {
    pub fn joins(&self, one: &str, other: &str) -> bool {
        self.paths
            .iter()
            .any(|path| [(one, other), (other, one)].contains(&(&path.from, &path.to)))
    }

    pub fn receivers(&self) -> BTreeSet<&String> {
        self.paths.iter().map(|path| &path.to).collect()
    }

    pub fn touches(&self, node: &str) -> bool {
        self.paths
            .iter()
            .any(|path| path.from == node || path.to == node)
    }

    pub fn is_pod_network(&self) -> bool {
        !matches!(self.symptom, Symptom::Closed(_) | Symptom::Filtered(_))
    }

    pub fn loss_percent(&self) -> u32 {
        self.paths.iter().map(loss_percent).sum::<u32>() / self.paths.len() as u32
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (
            BTreeSet::from_iter(self.paths.iter().map(|path| &path.from)),
            self.receivers(),
        );
        if from.is_disjoint(&to) {
            write!(formatter, "from {} to {}", listed(from), listed(to))
        } else if self
            .paths
            .iter()
            .all(|path| path.from == self.node || path.to == self.node)
        {
            write!(
                formatter,
                "between {} and {}",
                self.node,
                listed(from.union(&to).filter(|it| ***it != self.node))
            )
        } else {
            write!(formatter, "among {}", listed(from.union(&to)))
        }
    }
}

fn find(paths: &[Path]) -> Vec<Fault> {
    let mut echoes = BTreeMap::<_, Vec<&Path>>::new();
    for path in paths
        .iter()
        .filter(|path| path.layer() != Layer::Port && path.sent > 0)
    {
        echoes
            .entry((&path.from, &path.to, path.address.contains(':')))
            .or_default()
            .push(path);
    }
    let mut found = BTreeMap::<Symptom, Vec<Path>>::new();
    for (&(from, to, is_ipv6), out) in &echoes {
        let back = echoes
            .get(&(to, from, is_ipv6))
            .map_or(&[][..], Vec::as_slice);
        if let Some((symptom, path)) = outage(out, back).or_else(|| degradation(out)) {
            found.entry(symptom).or_default().push(path.clone());
        }
    }
    // The pods' MTU follows the node's, and a lossy path also loses the packets that open a
    // connection.
    if found.contains_key(&Symptom::NodeMtu) {
        found.remove(&Symptom::PodMtu);
    }
    let lossy = found.get(&Symptom::Loss).cloned().unwrap_or_default();
    let mut closed = Vec::from_iter(
        paths
            .iter()
            .filter(|path| path.layer() == Layer::Port && path.received == 0),
    );
    closed.retain(|path| {
        path.is_refused
            || !lossy
                .iter()
                .any(|it| it.from == path.from && it.to == path.to)
    });
    for &path in &closed {
        let ports = closed
            .iter()
            .filter(|it| it.to == path.to)
            .map(|it| it.port)
            .collect();
        let is_echo = |it: &Path| {
            it.layer() == Layer::Node
                && it.received > 0
                && (&it.from, &it.to) == (&path.from, &path.to)
        };
        let symptom = match paths.iter().any(is_echo) {
            _ if path.is_refused => Symptom::Closed(ports),
            true => Symptom::Filtered(ports),
            false if is_in_tunnel(path) => Symptom::TunnelBlocked,
            false => Symptom::Closed(ports),
        };
        found.entry(symptom).or_default().push(path.clone());
    }
    found
        .into_iter()
        .filter_map(|(symptom, paths)| fault(symptom, paths))
        .collect()
}

/// Says how each of `nodes` reaches its peers in an encrypted network.
pub fn describe_wireguard(paths: &[Path], nodes: &[&str]) -> BTreeSet<String> {
    let encrypted = paths
        .iter()
        .filter(|path| !path.wireguard.is_empty() && nodes.contains(&path.from.as_str()));
    encrypted
        .map(|path| {
            format!(
                "WireGuard from {} to {}: {:.400}.",
                path.from, path.to, path.wireguard
            )
        })
        .collect()
}

fn loss_percent(path: &Path) -> u32 {
    100_u32.saturating_sub(path.received.saturating_mul(100) / path.sent.max(1))
}

/// One pod may have just ended, so the best target stands for its layer.
fn best<'a>(paths: &[&'a Path], layer: Layer) -> Option<&'a Path> {
    paths
        .iter()
        .copied()
        .filter(|path| path.layer() == layer)
        .min_by_key(|path| loss_percent(path))
}

/// An echo needs both directions. What each node saw arrive tells which of them is blocked.
fn outage<'a>(out: &[&'a Path], back: &[&Path]) -> Option<(Symptom, &'a Path)> {
    let (route, route_back) = (best(out, Layer::Route)?, best(back, Layer::Route)?);
    let is_silent = out
        .iter()
        .chain(back)
        .all(|path| path.layer() == Layer::Node || path.received == 0);
    if is_silent && (route.saw_no_probe || route_back.saw_no_probe) {
        let symptom = if route.is_tunnel {
            Symptom::TunnelBlocked
        } else {
            Symptom::RouteBlocked
        };
        return route_back.saw_no_probe.then_some((symptom, route));
    }
    // A node offers only pods that have replied to it, so a sender with such a pod does not drop
    // the replies itself.
    let accepts_replies = route.received > 0 || best(back, Layer::Pod).is_some();
    best(out, Layer::Pod)
        .filter(|pod| pod.received == 0 && accepts_replies)
        .map(|pod| (Symptom::NotForwarded, pod))
}

fn degradation<'a>(out: &[&'a Path]) -> Option<(Symptom, &'a Path)> {
    let replying = |layer| best(out, layer).filter(|path| path.received > 0);
    let (node, pods) = (
        replying(Layer::Node),
        replying(Layer::Pod).or(replying(Layer::Route)),
    );
    // A host's limit on the rate of ICMP does not apply to its pods.
    let path = pods.or(node)?;
    if out
        .iter()
        .all(|it| it.received == 0 || it.milliseconds >= SLOW_MILLISECONDS)
    {
        return Some((Symptom::Delay, path));
    }
    if loss_percent(path) >= LOSS_PERCENT && path.sent.saturating_sub(path.received) >= MIN_LOST {
        return Some((Symptom::Loss, path));
    }
    let is_narrow = |path: &&Path| path.largest < path.mtu && loss_percent(path) < LOSS_PERCENT;
    Some(Symptom::NodeMtu)
        .zip(node.filter(is_narrow))
        .or(Some(Symptom::PodMtu).zip(pods.filter(is_narrow)))
}

fn fault(symptom: Symptom, paths: Vec<Path>) -> Option<Fault> {
    let mut counts = BTreeMap::<&String, (usize, usize)>::new();
    for (node, received) in paths
        .iter()
        .flat_map(|path| [(&path.from, 0), (&path.to, 1)])
    {
        let count = counts.entry(node).or_default();
        *count = (count.0 + 1, count.1 + received);
    }
    let node = counts
        .into_iter()
        .max_by_key(|(_, count)| *count)?
        .0
        .clone();
    Some(Fault {
        symptom,
        node,
        paths,
    })
}
