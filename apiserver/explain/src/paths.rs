//! Finds the faults of the network between machines in the results of probes, and words them. `view::paths` does the I/O.
//!
//! A host may ignore ICMP, so silence alone is never a fault. All paths with the same symptom are one fault.

#[cfg(test)]
mod tests;
mod wording;

use std::collections::{BTreeMap, BTreeSet};

use keelson_wire::paths::{Layer, Path};

const SLOW_MILLISECONDS: u32 = 300;
const LOSS_PERCENT: u32 = 10;
const MIN_LOST: u32 = 4;

#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    PortClosed { ends: Ends, ports: BTreeSet<u32>, is_refused: bool },
    TunnelBlocked(Ends),
    RouteBlocked(Ends),
    NotForwarded(Ends),
    NodeMtu { ends: Ends, mtu: u32, largest: u32 },
    PodMtu { ends: Ends, mtu: u32, largest: u32 },
    Loss { ends: Ends, percent: u32 },
    Delay { ends: Ends, milliseconds: u32 },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Ends {
    /// The node that most of the paths have in common. Of two, it is the receiver.
    node: String,
    paths: Vec<Path>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Symptom {
    /// These are all closed ports of the receiver, so that a machine which is cut off is one fault.
    Closed(BTreeSet<u32>),
    Blocked {
        is_tunnel: bool,
    },
    NotForwarded,
    TooLarge(Layer),
    Loss,
    Delay,
}

pub fn find(paths: &[Path]) -> Vec<Fault> {
    let mut echoes = BTreeMap::<_, Vec<&Path>>::new();
    for path in paths.iter().filter(|path| path.layer() != Layer::Port && path.sent > 0) {
        echoes.entry((&path.from, &path.to, path.address.contains(':'))).or_default().push(path);
    }
    let mut found = BTreeMap::<Symptom, Vec<Path>>::new();
    for (&(from, to, is_ipv6), out) in &echoes {
        let back = echoes.get(&(to, from, is_ipv6)).map_or(&[][..], Vec::as_slice);
        if let Some((symptom, path)) = outage(out, back).or_else(|| degradation(out)) {
            found.entry(symptom).or_default().push(path.clone());
        }
    }
    // The pods' MTU follows the node's, and a lossy path also loses the packets that open a connection.
    if found.contains_key(&Symptom::TooLarge(Layer::Node)) {
        found.remove(&Symptom::TooLarge(Layer::Pod));
    }
    let lossy = found.get(&Symptom::Loss).cloned().unwrap_or_default();
    let mut closed = Vec::from_iter(paths.iter().filter(|path| path.layer() == Layer::Port && path.received == 0));
    closed.retain(|path| path.is_refused || !lossy.iter().any(|it| it.from == path.from && it.to == path.to));
    for &path in &closed {
        let ports = closed.iter().filter(|it| it.to == path.to).map(|it| it.port).collect();
        found.entry(Symptom::Closed(ports)).or_default().push(path.clone());
    }
    found.into_iter().filter_map(|(symptom, paths)| fault(symptom, paths)).collect()
}

fn loss_percent(path: &Path) -> u32 {
    100_u32.saturating_sub(path.received.saturating_mul(100) / path.sent.max(1))
}

/// One pod may have just ended, so the best target stands for its layer.
fn best<'a>(paths: &[&'a Path], layer: Layer) -> Option<&'a Path> {
    paths.iter().copied().filter(|path| path.layer() == layer).min_by_key(|path| loss_percent(path))
}

/// An echo needs both directions. What each node saw arrive tells which of them is blocked.
fn outage<'a>(out: &[&'a Path], back: &[&Path]) -> Option<(Symptom, &'a Path)> {
    let (route, route_back) = (best(out, Layer::Route)?, best(back, Layer::Route)?);
    let is_silent = out.iter().chain(back).all(|path| path.layer() == Layer::Node || path.received == 0);
    if is_silent && (route.saw_no_probe || route_back.saw_no_probe) {
        return route_back.saw_no_probe.then_some((Symptom::Blocked { is_tunnel: route.is_tunnel }, route));
    }
    // A node offers only pods that have replied to it, so a sender with such a pod does not drop the replies itself.
    let accepts_replies = route.received > 0 || best(back, Layer::Pod).is_some();
    best(out, Layer::Pod).filter(|pod| pod.received == 0 && accepts_replies).map(|pod| (Symptom::NotForwarded, pod))
}

fn degradation<'a>(out: &[&'a Path]) -> Option<(Symptom, &'a Path)> {
    let replying = |layer| best(out, layer).filter(|path| path.received > 0);
    let (node, pods) = (replying(Layer::Node), replying(Layer::Pod).or(replying(Layer::Route)));
    // A host's limit on the rate of ICMP does not apply to its pods.
    let path = pods.or(node)?;
    if out.iter().all(|it| it.received == 0 || it.milliseconds >= SLOW_MILLISECONDS) {
        return Some((Symptom::Delay, path));
    }
    if loss_percent(path) >= LOSS_PERCENT && path.sent.saturating_sub(path.received) >= MIN_LOST {
        return Some((Symptom::Loss, path));
    }
    let too_large = |(layer, path): (Layer, Option<&'a Path>)| {
        Some((Symptom::TooLarge(layer), path.filter(|it| it.largest < it.mtu && loss_percent(it) < LOSS_PERCENT)?))
    };
    [(Layer::Node, node), (Layer::Pod, pods)].into_iter().find_map(too_large)
}

fn fault(symptom: Symptom, paths: Vec<Path>) -> Option<Fault> {
    let mut counts = BTreeMap::<&String, (usize, usize)>::new();
    for (node, received) in paths.iter().flat_map(|path| [(&path.from, 0), (&path.to, 1)]) {
        let count = counts.entry(node).or_default();
        *count = (count.0 + 1, count.1 + received);
    }
    let node = counts.into_iter().max_by_key(|(_, count)| *count)?.0.clone();
    let (largest, mtu) = paths.iter().map(|path| (path.largest, path.mtu)).min()?;
    let percent = paths.iter().map(loss_percent).sum::<u32>() / paths.len() as u32;
    let milliseconds = paths.iter().map(|path| path.milliseconds).max()?;
    let (is_refused, ends) = (paths.iter().all(|path| path.is_refused), Ends { node, paths });
    Some(match symptom {
        Symptom::Closed(ports) => Fault::PortClosed { ends, ports, is_refused },
        Symptom::Blocked { is_tunnel: true } => Fault::TunnelBlocked(ends),
        Symptom::Blocked { is_tunnel: false } => Fault::RouteBlocked(ends),
        Symptom::NotForwarded => Fault::NotForwarded(ends),
        Symptom::TooLarge(Layer::Node) => Fault::NodeMtu { ends, mtu, largest },
        Symptom::TooLarge(_) => Fault::PodMtu { ends, mtu, largest },
        Symptom::Loss => Fault::Loss { ends, percent },
        Symptom::Delay => Fault::Delay { ends, milliseconds },
    })
}
