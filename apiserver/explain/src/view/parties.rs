//! Who had an address when a node saw it, as far as the caller may know.

use std::collections::HashMap;
use std::fmt::{self, Display};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use ipnet::IpNet;
use keelson_objects::meta;
use serde_json::Value;

use super::{View, parsed};
use crate::cache::Entry;
use crate::fields::Fields;
use crate::objects::{NODES, PODS, Ref, SERVICES};

#[derive(Clone)]
pub struct Party {
    pub address: IpAddr,
    pub identity: Identity,
}

#[derive(Clone)]
pub enum Identity {
    Pod(Rc<Value>),
    /// Its outline, which is for decisions and not to be shown.
    HiddenPod(Rc<Value>),
    Service(Rc<Value>),
    /// The cluster DNS.
    NameServer,
    Gateway,
    Node(String),
    /// An address of pods that none has any more.
    Gone,
    /// Also a Service or a node that the caller may not read.
    Other,
}

impl Party {
    pub fn pod(&self) -> Option<&Value> {
        if let Identity::Pod(pod) = &self.identity { Some(pod) } else { None }
    }

    /// For a text about `namespace`.
    pub fn seen_from<'a>(&'a self, namespace: &'a str) -> impl Display + 'a {
        fmt::from_fn(move |formatter| match &self.identity {
            Identity::Pod(it) | Identity::Service(it) if meta::namespace(it) == namespace => Ref::of(it).fmt(formatter),
            Identity::Pod(it) | Identity::Service(it) => {
                write!(formatter, "{} in namespace {}", Ref::of(it), meta::namespace(it))
            }
            Identity::NameServer => formatter.write_str("the cluster DNS"),
            Identity::Gateway => formatter.write_str("the gateway"),
            Identity::Node(name) => write!(formatter, "{} ({})", self.address, Ref::new("Node", "", name)),
            Identity::HiddenPod(_) | Identity::Gone | Identity::Other => self.address.fmt(formatter),
        })
    }
}

pub(super) struct Directory<'a> {
    view: &'a View,
    /// Pods that have ended keep their addresses in their status.
    pods: HashMap<IpAddr, Vec<Arc<Entry>>>,
    services: HashMap<IpAddr, Vec<Arc<Entry>>>,
    of_nodes: HashMap<IpAddr, Identity>,
    ranges: Vec<IpNet>,
    /// By kind and key. None: there was no memory for it.
    opened: HashMap<(&'static str, String), Option<Rc<Value>>>,
}

/// By the addresses in a list of theirs, which is found without parsing the object.
fn by_address(entries: Vec<Arc<Entry>>, list: &str) -> HashMap<IpAddr, Vec<Arc<Entry>>> {
    let (mut index, start) = (HashMap::<_, Vec<_>>::new(), format!("\"{list}\":["));
    for entry in entries {
        let json = entry.to_json();
        // In a string the quotes would be escaped. A label or an annotation of that name has no list.
        let Some(at) = memchr::memmem::rfind(&json, start.as_bytes()) else { continue };
        let list = json[at..].split(|byte| *byte == b']').next().unwrap_or_default();
        for address in list.split(|byte| *byte == b'"').filter_map(|word| str::from_utf8(word).ok()?.parse().ok()) {
            index.entry(address).or_default().push(entry.clone());
        }
    }
    index
}

impl<'a> Directory<'a> {
    pub fn new(view: &'a View) -> Directory<'a> {
        let (mut of_nodes, mut ranges) = (HashMap::new(), Vec::new());
        for node in parsed(&view.entries_unchecked(NODES, "")) {
            let identity =
                if view.may_list(NODES, "") { Identity::Node(meta::name(&node).to_owned()) } else { Identity::Other };
            let addresses =
                node.sub("status").items("addresses").iter().filter_map(|it| it.text("address").parse().ok());
            of_nodes.extend(addresses.map(|address: IpAddr| (address, identity.clone())));
            for range in node.sub("spec").strings("podCIDRs").filter_map(|range| range.parse::<IpNet>().ok()) {
                // The first is that of its tunnel, and the second that of its bridge, from which its gateway connects.
                let bridge = range.hosts().find(|address| *address != range.network());
                of_nodes.insert(range.network(), identity.clone());
                of_nodes.extend(bridge.map(|address| (address, Identity::Gateway)));
                ranges.push(range);
            }
        }
        let pods = by_address(view.entries_unchecked(PODS, ""), "podIPs");
        let services = by_address(view.entries_unchecked(SERVICES, ""), "clusterIPs");
        Directory { view, pods, services, of_nodes, ranges, opened: HashMap::new() }
    }

    /// Whether the address may be a pod's in a namespace that is wanted. It parses nothing.
    pub fn may_be_of(&self, address: IpAddr, is_wanted: impl Fn(&str) -> bool) -> bool {
        let mut pods = self.pods.get(&address).into_iter().flatten();
        !self.of_nodes.contains_key(&address) && pods.any(|pod| is_wanted(pod.namespace()))
    }

    pub fn party(&mut self, address: IpAddr, seconds_ago: u32) -> Party {
        Party { address, identity: self.identity(address, seconds_ago.into()) }
    }

    fn identity(&mut self, address: IpAddr, seconds_ago: i64) -> Identity {
        let view = self.view;
        if let Some(identity) = self.of_nodes.get(&address) {
            return identity.clone();
        }
        if let Some(service) = self.services.get(&address).and_then(|all| all.first()).cloned() {
            return match (service.namespace(), service.name()) {
                ("kube-system", "kube-dns") => Identity::NameServer,
                (namespace, _) if view.may_list(SERVICES, namespace) => {
                    self.open(SERVICES, &service).map_or(Identity::Other, Identity::Service)
                }
                _ => Identity::Other,
            };
        }
        let entries = self.pods.get(&address).cloned().unwrap_or_default();
        let age = |pod: &Rc<Value>| view.age(meta::creation_timestamp(pod));
        let pods = entries.iter().filter_map(|pod| self.open(PODS, pod));
        match pods.filter(|pod| age(pod) >= seconds_ago).min_by_key(age) {
            Some(pod) if view.may_list(PODS, meta::namespace(&pod)) => Identity::Pod(pod),
            Some(pod) => Identity::HiddenPod(pod),
            None if self.ranges.iter().any(|range| range.contains(&address)) => Identity::Gone,
            None => Identity::Other,
        }
    }

    fn open(&mut self, resource: (&'static str, &'static str), entry: &Entry) -> Option<Rc<Value>> {
        let open = || {
            let object = self.view.outline(resource, entry.namespace(), entry.name())?;
            self.view.memory.take(&object, 1).ok().map(|()| Rc::new(object))
        };
        self.opened.entry((resource.1, entry.key().to_owned())).or_insert_with(open).clone()
    }
}
