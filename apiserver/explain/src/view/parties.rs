//! Resolves an IP address to the object that had it when a node saw it, as far as the caller may
//! know.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_validation::fields::Fields;
use ipnet::IpNet;
use keelson_objects::meta;

use super::{Visible, parsed};
use crate::model::{Meta, Pod, Service, Stored};
use crate::objects::{NODES, PODS, Ref, SERVICES};

#[derive(Clone)]
pub struct Party {
    pub address: IpAddr,
    pub identity: Identity,
}

#[derive(Clone)]
pub enum Identity {
    Pod(Rc<Pod>),
    /// Its outline, which is for decisions and not to be shown.
    HiddenPod(Rc<Pod>),
    Service(Rc<Service>),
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
    pub fn pod(&self) -> Option<&Pod> {
        if let Identity::Pod(pod) = &self.identity {
            Some(pod)
        } else {
            None
        }
    }

    fn object(&self) -> Option<&Meta> {
        if let Identity::Service(service) = &self.identity {
            Some(service)
        } else {
            Some(self.pod()?)
        }
    }

    pub fn is(&self, object: &Meta) -> bool {
        self.object().is_some_and(|own| own.uid == object.uid)
    }

    /// Names the party for a text about `namespace`.
    pub fn seen_from(&self, namespace: &str) -> String {
        match (self.object(), &self.identity) {
            (Some(object), _) if object.namespace == namespace => object.to_ref().to_string(),
            (Some(object), _) => format!("{} in namespace {}", object.to_ref(), object.namespace),
            (_, Identity::NameServer) => "the cluster DNS".to_owned(),
            (_, Identity::Gateway) => "the gateway".to_owned(),
            (_, Identity::Node(name)) => {
                format!("{} ({})", self.address, Ref::new("Node", "", name))
            }
            _ => self.address.to_string(),
        }
    }
}

/// An object that is parsed when it is first needed, if there is memory for it.
struct Lazy<T> {
    entry: Arc<Entry>,
    object: OnceCell<Option<Rc<T>>>,
}

impl<T: Stored> Lazy<T> {
    fn open(&self, view: &Visible) -> Option<Rc<T>> {
        let open = || {
            let object = T::from_value(&view.outline(
                T::RESOURCE,
                self.entry.namespace(),
                self.entry.name(),
            )?);
            view.memory.take(&object, 1).ok().map(|()| Rc::new(object))
        };
        self.object.get_or_init(open).clone()
    }
}

pub(super) struct Directory<'a> {
    view: &'a Visible,
    /// Pods that have ended keep their addresses in their status.
    pods: HashMap<IpAddr, Vec<Lazy<Pod>>>,
    services: HashMap<IpAddr, Vec<Lazy<Service>>>,
    of_nodes: HashMap<IpAddr, Identity>,
    ranges: Vec<IpNet>,
}

/// Indexes objects by the IP addresses in their JSON array named `list`, which is found without
/// parsing the object.
fn by_address<T>(entries: Vec<Arc<Entry>>, list: &str) -> HashMap<IpAddr, Vec<Lazy<T>>> {
    let (mut index, start) = (HashMap::<_, Vec<_>>::new(), format!("\"{list}\":["));
    for entry in entries {
        let json = entry.to_json();
        // The search cannot match inside a string, where the quotes would be escaped, nor a label
        // or an annotation of that name, whose value is no array.
        let Some(at) = memchr::memmem::rfind(&json, start.as_bytes()) else {
            continue;
        };
        let list = json[at..]
            .split(|byte| *byte == b']')
            .next()
            .unwrap_or_default();
        for address in list
            .split(|byte| *byte == b'"')
            .filter_map(|word| str::from_utf8(word).ok()?.parse().ok())
        {
            index.entry(address).or_default().push(Lazy {
                entry: entry.clone(),
                object: OnceCell::new(),
            });
        }
    }
    index
}

impl<'a> Directory<'a> {
    pub fn new(view: &'a Visible) -> Directory<'a> {
        let (mut of_nodes, mut ranges) = (HashMap::new(), Vec::new());
        for node in parsed(&view.entries_unchecked(NODES, "")) {
            let identity = if view.may_list(NODES, "") {
                Identity::Node(meta::name(&node).to_owned())
            } else {
                Identity::Other
            };
            let addresses = node
                .sub("status")
                .items("addresses")
                .iter()
                .filter_map(|it| it.text("address").parse().ok());
            of_nodes.extend(addresses.map(|address: IpAddr| (address, identity.clone())));
            for range in node
                .sub("spec")
                .strings("podCIDRs")
                .filter_map(|range| range.parse::<IpNet>().ok())
            {
                // The first is that of its tunnel, and the second that of its bridge, from which
                // its gateway connects.
                let bridge = range.hosts().find(|address| *address != range.network());
                of_nodes.insert(range.network(), identity.clone());
                of_nodes.extend(bridge.map(|address| (address, Identity::Gateway)));
                ranges.push(range);
            }
        }
        let pods = by_address(view.entries_unchecked(PODS, ""), "podIPs");
        let services = by_address(view.entries_unchecked(SERVICES, ""), "clusterIPs");
        Directory {
            view,
            pods,
            services,
            of_nodes,
            ranges,
        }
    }

    /// Whether the address may be a pod's in a namespace that is wanted. It parses nothing.
    pub fn may_be_of(&self, address: IpAddr, is_wanted: impl Fn(&str) -> bool) -> bool {
        let mut pods = self.pods.get(&address).into_iter().flatten();
        !self.of_nodes.contains_key(&address) && pods.any(|pod| is_wanted(pod.entry.namespace()))
    }

    pub fn party(&self, address: IpAddr, seconds_ago: u32) -> Party {
        Party {
            address,
            identity: self.identity(address, seconds_ago.into()),
        }
    }

    fn identity(&self, address: IpAddr, seconds_ago: i64) -> Identity {
        let view = self.view;
        if let Some(identity) = self.of_nodes.get(&address) {
            return identity.clone();
        }
        if let Some(service) = self.services.get(&address).and_then(|all| all.first()) {
            return match (service.entry.namespace(), service.entry.name()) {
                ("kube-system", "kube-dns") => Identity::NameServer,
                (namespace, _) if view.may_list(SERVICES, namespace) => service
                    .open(view)
                    .map_or(Identity::Other, Identity::Service),
                _ => Identity::Other,
            };
        }
        let age = |pod: &Rc<Pod>| view.age(pod.created);
        let pods = self
            .pods
            .get(&address)
            .into_iter()
            .flatten()
            .filter_map(|pod| pod.open(view));
        match pods.filter(|pod| age(pod) >= seconds_ago).min_by_key(age) {
            Some(pod) if view.may_list(PODS, &pod.namespace) => Identity::Pod(pod),
            Some(pod) => Identity::HiddenPod(pod),
            None if self.ranges.iter().any(|range| range.contains(&address)) => Identity::Gone,
            None => Identity::Other,
        }
    }
}
