//! The network between nodes: what probes find, and what the tunnels know. A fault takes the place
//! of the symptoms that it explains.

use std::collections::BTreeSet;

use apiserver_cluster::backups::LEASES;
use keelson_questions::findings::Finding as Found;

use super::prelude::*;
use crate::paths::{Fault, Survey, Symptom};

/// The keys of so many nodes are compared.
const MAX_NODES: usize = 64;
/// So many nodes of a fault are searched for changes.
const MAX_INVOLVED: usize = 3;
const NODE_LEASES: &str = "kube-node-lease";

pub fn add_to(inquiry: &Inquiry, asked: Option<&Meta>, problems: &mut Vec<Problem>) {
    let (mut followed, node) = (
        inquiry.nodes.take(),
        asked.filter(|it| it.group_and_kind() == ("", "Node")),
    );
    let silent = Vec::from_iter(problems.iter().filter(|it| it.cause.is(Tag::Silence)));
    followed.extend(
        silent
            .iter()
            .flat_map(|it| it.involved_nodes())
            .map(str::to_owned),
    );
    let nodes = match node {
        Some(node) => vec![&*node.name],
        None if !inquiry.is_direct() => Vec::new(),
        None if followed.is_empty() && silent.is_empty() => return,
        None => followed.iter().map(String::as_str).collect(),
    };
    if !inquiry.may_list(NODES, "") && !nodes.is_empty() {
        inquiry.note("You may not list nodes, so the network between them was not checked.");
    }
    let mut survey = inquiry.sources.ask.paths(&nodes);
    add_tunnels(inquiry, &nodes, &mut survey);
    let is_about_nodes = inquiry.sources.namespace.is_empty();
    for fault in survey
        .faults
        .iter()
        .filter(|fault| is_about_nodes || fault.is_pod_network())
    {
        let is_effect = |problem: &Problem| explains(&survey, fault, problem);
        let mut found = PathCause::from(fault.clone())
            .at(Ref::new("Node", "", &fault.node))
            .keyed(fault);
        let ends = BTreeSet::from_iter(fault.paths.iter().flat_map(|path| [&path.from, &path.to]));
        found.involved.extend(
            ends.into_iter()
                .take(MAX_INVOLVED)
                .map(|node| Ref::new("Node", "", node)),
        );
        // A fault that nothing was seen to suffer from does not go before a workload's own
        // problems.
        let index = if is_about_nodes {
            0
        } else {
            problems
                .iter()
                .position(is_effect)
                .unwrap_or(problems.len())
        };
        for effect in problems.extract_if(.., |it| is_effect(it)) {
            if found.details.is_empty() {
                found.details.push(Detail::Effect(effect.message()));
                found.details.extend(effect.details);
                (found.chain, found.log_source) = (effect.chain, effect.log_source);
            }
            found.affected.extend(effect.affected);
        }
        let probed = fault.paths.iter().filter(|path| !path.address.is_empty());
        let tried = BTreeSet::from_iter(
            probed.map(|path| format!("{} to {} at {}", path.from, path.to, path.address)),
        );
        found
            .details
            .splice(..0, List::if_any(tried).map(Detail::Tried));
        problems.insert(index, found);
    }
    for problem in problems.iter_mut().filter(|it| it.cause.is(Tag::Silence)) {
        let ruled_out = match problem.involved_nodes()[..] {
            [one, other] if survey.carries(one, other) => {
                Some(RuledOut::Path(one.into(), other.into()))
            }
            _ => None,
        };
        problem.ruled_out.extend(ruled_out);
    }
}

/// The first node of a problem is the one that waits for the others.
fn explains(survey: &Survey, fault: &Fault, problem: &Problem) -> bool {
    let is_broken = |one: &str, other: &str| {
        // A large cluster does not probe all pairs of nodes.
        fault.joins(one, other)
            || (one != other && [one, other].contains(&&*fault.node) && !survey.carries(one, other))
    };
    let is_on_the_way = match problem.involved_nodes()[..] {
        [] => true,
        [only] => fault.touches(only),
        [first, ref others @ ..] => others.iter().any(|other| is_broken(first, other)),
    };
    problem.cause.is(Tag::Silence) && fault.is_pod_network() && is_on_the_way
}

/// Adds what `keelson status` says of an encrypted network. The API server may be cut off from a
/// node, but not from all of its peers.
fn add_tunnels(inquiry: &Inquiry, wanted: &[&str], survey: &mut Survey) {
    let entries = inquiry.entries_if_allowed(NODES, "");
    if !entries
        .iter()
        .any(|node| mentions(node, keelson_mesh::ANNOTATION))
    {
        return;
    }
    let mut real = Vec::from_iter(
        entries
            .into_iter()
            .filter(|node| mentions(node, "containerd://")),
    );
    real.sort_by_key(|node| !wanted.contains(&node.name()));
    let (mut with_key, mut without_key) = (Vec::new(), Vec::new());
    for node in Node::each(real).filter(Node::is_ready).take(MAX_NODES) {
        let group = if node.annotation(keelson_mesh::ANNOTATION).is_some() {
            &mut with_key
        } else {
            &mut without_key
        };
        group.push(node.name.clone());
    }
    let mut broken = Vec::new();
    for from in &with_key {
        broken.extend(without_key.iter().map(|to| (Symptom::NoKey, from, to)));
        // A node is believed only about its own tunnel.
        broken.extend(
            inquiry
                .sources
                .findings(from)
                .into_iter()
                .flatten()
                .filter_map(|finding| match finding {
                    Found::NoTunnelPath { to, .. } if with_key.contains(to) => Some((
                        if is_alive(inquiry, to) {
                            Symptom::NoTunnelPath
                        } else {
                            Symptom::SilentPeer
                        },
                        from,
                        to,
                    )),
                    Found::NoHandshake { to, .. } if with_key.contains(to) => {
                        Some((Symptom::NoHandshake, from, to))
                    }
                    _ => None,
                }),
        );
    }
    broken.retain(|(_, from, to)| {
        wanted.is_empty() || wanted.iter().any(|node| node == from || node == to)
    });
    survey.add_reported(broken);
}

/// Returns true if the node's agent has responded, or has renewed its lease since the question was
/// asked. That goes past the tunnel.
///
/// A machine that has just lost its power is Ready for most of a minute, and the tunnels find no
/// path to it.
fn is_alive(inquiry: &Inquiry, node: &str) -> bool {
    let renewed = || {
        Some(Time::from(
            inquiry.get(LEASES, NODE_LEASES, node).found()?["spec"]["renewTime"]
                .as_str()?
                .to_owned(),
        ))
    };
    inquiry.sources.findings(node).is_some() || renewed().is_some_and(|time| inquiry.age(time) <= 0)
}
