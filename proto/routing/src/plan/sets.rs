//! ListenerSets: which of them a Gateway takes, and how their listeners and its own get along.
//!
//! A ListenerSet claims for its own namespace. On the nodes' addresses it is one more tenant beside
//! all others. At a Gateway's own address its only rivals are the Gateway and the other
//! ListenerSets.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_host_claims::Since;

use super::{GatewayReport, Objects, Plan};
use crate::gateway::{Gateway, Listener};
use crate::hosts::{ByPattern, Pattern};
use crate::meta::Problem;
use crate::table::{Owner, Site};

/// A Gateway or a ListenerSet of ours.
pub(super) struct Member<'a> {
    pub gateway: &'a Gateway,
    pub report: GatewayReport,
    /// The index of its Gateway, which may be itself.
    pub parent: usize,
    /// No claim of a ListenerSet is older than its Gateway's consent.
    pub admitted: Since,
}

impl<'a> Member<'a> {
    /// The listeners against which nothing is known so far, with their indices.
    pub fn candidates(&self) -> impl Iterator<Item = (usize, &'a Listener)> {
        self.gateway
            .listeners
            .iter()
            .enumerate()
            .filter(|(index, listener)| {
                let is_rejected = self.report.rejected.is_some() || listener.rejected.is_some();
                !is_rejected && self.report.listeners[*index].conflict.is_none()
            })
    }
}

/// Adds those whose Gateway is among the members.
pub(super) fn add<'a>(objects: &'a Objects, members: &mut Vec<Member<'a>>) {
    let parents: HashMap<_, _> = members
        .iter()
        .map(|member| (&member.gateway.meta.key, member.parent))
        .collect();
    for set in &objects.gateways {
        let Some(&parent) = set.parent.as_ref().and_then(|key| parents.get(key)) else {
            continue;
        };
        let Member {
            gateway, report, ..
        } = &members[parent];
        let allowed = gateway.sets.as_ref().filter(|(namespaces, _)| {
            namespaces.include(
                &set.meta.key.namespace,
                &gateway.meta.key.namespace,
                &objects.namespaces,
            )
        });
        let rejected = match allowed {
            None => Some(Problem::new(
                "NotAllowed",
                "The Gateway's allowedListeners do not have this namespace",
            )),
            Some(_) => report
                .rejected
                .as_ref()
                .map(|_| Problem::new("ParentNotAccepted", "The Gateway is not accepted")),
        };
        let (service_type, own_addresses) = (report.service_type, report.own_addresses.clone());
        let report = GatewayReport {
            gateway: set.clone(),
            rejected,
            service_type,
            own_addresses,
            listeners: Vec::new(),
        };
        members.push(Member {
            gateway: set,
            report,
            parent,
            admitted: allowed.map(|it| it.1).unwrap_or_default(),
        });
    }
}

/// Reports conflicts between listeners that cannot both be served. The Gateway's own listener wins,
/// and then the listener that was there first.
pub(super) fn report_conflicts(members: &mut [Member<'_>]) {
    let mut all = Vec::new();
    for (at, member) in members.iter().enumerate() {
        all.extend(
            member
                .candidates()
                .map(|(index, listener)| (at, index, listener)),
        );
    }
    all.sort_by_key(|&(at, _, listener)| {
        let of_set =
            (members[at].parent != at).then(|| listener.port_since.and(listener.host_since));
        (of_set, listener.protocol.is_forwarded())
    });
    let (mut protocols, mut hostnames) = (HashMap::new(), HashMap::new());
    for (at, index, listener) in all {
        let Member {
            gateway,
            report,
            parent,
            ..
        } = &mut members[at];
        let (port, is_shared) = (
            (*parent, listener.listener_port()),
            report.service_type.is_none(),
        );
        // On the nodes' addresses, protocols and the hosts of different namespaces are decided
        // among all Gateways.
        let namespace = is_shared.then_some(&gateway.meta.key.namespace);
        report.listeners[index].conflict = if !is_shared
            && *protocols.entry(port).or_insert(listener.protocol) != listener.protocol
        {
            Some(Problem::new(
                "ProtocolConflict",
                "An earlier listener has another protocol on this port",
            ))
        } else if *hostnames
            .entry((
                port,
                listener.protocol.name(),
                &listener.hostname,
                namespace,
            ))
            .or_insert(at)
            != at
        {
            Some(Problem::new(
                "HostnameConflict",
                "An earlier listener of the Gateway has this hostname and port",
            ))
        } else {
            None
        };
    }
}

/// At the own address of a Gateway with ListenerSets, a name belongs to the namespace of its most
/// specific listener. So no other namespace's route or certificate is used for it.
pub(super) fn isolate(plan: &mut Plan) {
    let attached = plan
        .gateways
        .iter()
        .filter(|report| report.rejected.is_none() && report.service_type.is_some());
    let parents: HashSet<_> = attached
        .clone()
        .filter_map(|report| report.gateway.parent.as_ref())
        .collect();
    let mut owners: HashMap<Site, ByPattern<Owner>> = HashMap::new();
    for report in
        attached.filter(|it| it.gateway.parent.is_some() || parents.contains(&it.gateway.meta.key))
    {
        let all = report.gateway.listeners.iter().zip(&report.listeners);
        for (listener, _) in
            all.filter(|(listener, own)| own.is_served && !listener.hostname.is_empty())
        {
            for site in report.sites(listener) {
                for pattern in Pattern::all_of(&listener.hostname, true) {
                    let namespace = report.gateway.meta.key.namespace.clone();
                    let owner = Owner {
                        namespace,
                        gateways: Vec::new(),
                        lender: None,
                        is_open: false,
                    };
                    owners.entry(site).or_default().insert(pattern, owner);
                }
            }
        }
    }
    for (site, names) in owners {
        plan.table
            .frontends
            .entry(site)
            .and_modify(|frontend| frontend.owners = Arc::new(names));
    }
}
