//! Where names are looked up: changed piece by piece as the cluster changes, so that a query costs
//! one lookup.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use super::super::response::Response;
use super::facts::{Endpoint, Port, ServiceFacts, SliceFacts, Target};

/// The labels of a Service's name in the form of a packet: `\x03web\x04shop`.
pub type Key = Arc<[u8]>;

#[derive(Default)]
pub struct Index {
    namespaces: HashSet<Box<[u8]>>,
    services: HashMap<Key, Service>,
    cluster_ips: HashMap<IpAddr, Key>,
    /// An address with each Service that it is an endpoint of, and the slice that says so.
    endpoint_ips: BTreeSet<(IpAddr, Key, Arc<str>)>,
    /// Whether what is not here does not exist.
    pub is_complete: bool,
}

#[derive(Default)]
pub struct Service {
    /// None for slices whose Service is not known yet.
    facts: Option<ServiceFacts>,
    slices: BTreeMap<Arc<str>, SliceFacts>,
    /// The responses to who asks for its addresses, made when the first one does.
    pub ipv4: OnceLock<Arc<Response>>,
    pub ipv6: OnceLock<Arc<Response>>,
}

/// Where a part of a Service is reached.
#[derive(Clone, Copy)]
pub struct Instance<'a> {
    /// The endpoint's label; none for the Service's own address.
    pub label: Option<&'a str>,
    pub address: IpAddr,
    /// None if no port is named.
    pub port: Option<u16>,
}

/// Which parts of a Service are asked for; what is not said does not matter.
#[derive(Clone, Copy, Default)]
pub struct Part<'a> {
    pub label: Option<&'a [u8]>,
    /// Name and protocol.
    pub port: Option<(&'a [u8], &'a [u8])>,
}

/// None for what no packet can ask for.
pub fn key(labels: &[&str]) -> Option<Key> {
    let mut key = Vec::with_capacity(labels.iter().map(|label| label.len() + 1).sum());
    for label in labels {
        key.push(
            u8::try_from(label.len())
                .ok()
                .filter(|length| (1..64).contains(length))?,
        );
        key.extend_from_slice(label.to_ascii_lowercase().as_bytes());
    }
    Some(key.into())
}

impl Index {
    pub fn set_namespace(&mut self, name: &str, exists: bool) {
        let Some(key) = key(&[name]) else { return };
        if exists {
            self.namespaces.insert((*key).into());
        } else {
            self.namespaces.remove(&*key);
        }
    }

    pub fn set_service(&mut self, namespace: &str, name: &str, facts: Option<ServiceFacts>) {
        let Some(key) = key(&[name, namespace]) else {
            return;
        };
        let (key, service) = self.entry(key);
        let old = std::mem::replace(&mut service.facts, facts);
        service.forget_responses();
        let new = service
            .facts
            .as_ref()
            .map(|facts| facts.cluster_ips().to_vec());
        for address in old.iter().flat_map(ServiceFacts::cluster_ips) {
            if self.cluster_ips.get(address) == Some(&key) {
                self.cluster_ips.remove(address);
            }
        }
        for address in new.into_iter().flatten() {
            self.cluster_ips.insert(address, key.clone());
        }
        self.forget_if_empty(&key);
    }

    /// What a slice says of a Service; None if it is gone, or of another Service now.
    pub fn set_slice(
        &mut self,
        namespace: &str,
        service: &str,
        slice: &str,
        facts: Option<SliceFacts>,
    ) {
        let Some(key) = key(&[service, namespace]) else {
            return;
        };
        let (key, service) = self.entry(key);
        let name = service
            .slices
            .get_key_value(slice)
            .map_or_else(|| slice.into(), |(name, _)| name.clone());
        let new: Vec<IpAddr> = facts
            .iter()
            .flat_map(|facts| &facts.endpoints)
            .map(|one| one.address)
            .collect();
        let old = match facts {
            Some(facts) => service.slices.insert(name.clone(), facts),
            None => service.slices.remove(slice),
        };
        service.forget_responses();
        for endpoint in old.into_iter().flat_map(|old| old.endpoints) {
            self.endpoint_ips
                .remove(&(endpoint.address, key.clone(), name.clone()));
        }
        for address in new {
            self.endpoint_ips
                .insert((address, key.clone(), name.clone()));
        }
        self.forget_if_empty(&key);
    }

    fn entry(&mut self, key: Key) -> (Key, &mut Service) {
        // The key that is there already is shared by all who hold it.
        let key = self
            .services
            .get_key_value(&key)
            .map_or(key, |(key, _)| key.clone());
        let service = self.services.entry(key.clone()).or_default();
        (key, service)
    }

    fn forget_if_empty(&mut self, key: &Key) {
        if self
            .services
            .get(key)
            .is_some_and(|service| service.facts.is_none() && service.slices.is_empty())
        {
            self.services.remove(key);
        }
    }

    pub fn has_namespace(&self, label: &[u8]) -> bool {
        self.namespaces.contains(label)
    }

    pub fn service(&self, key: &[u8]) -> Option<&Service> {
        self.services.get(key)
    }

    /// The Service that has this address.
    pub fn service_at(&self, address: IpAddr) -> Option<&Key> {
        self.cluster_ips.get(&address)
    }

    /// The labels under which endpoints have this address, each with its Service. Behind a Service
    /// with an address of its own only those count that have a host name.
    pub fn endpoints_at(&self, address: IpAddr) -> Vec<(&str, &Key)> {
        let first = (address, Key::from([]), Arc::from(""));
        let there = self
            .endpoint_ips
            .range(first..)
            .take_while(|(other, ..)| *other == address);
        let mut found = Vec::new();
        for (_, key, slice) in there {
            let Some(service) = self.services.get(key) else {
                continue;
            };
            let is_headless = service
                .facts
                .as_ref()
                .is_some_and(|facts| matches!(facts.target, Target::Headless));
            let endpoints = service
                .slices
                .get(slice)
                .into_iter()
                .flat_map(|facts| &facts.endpoints);
            let endpoints = endpoints
                .filter(|one| one.address == address && (is_headless || one.has_hostname()));
            found.extend(endpoints.map(|endpoint| (&*endpoint.label, key)));
        }
        found.dedup();
        found
    }
}

impl Service {
    fn forget_responses(&mut self) {
        (self.ipv4, self.ipv6) = Default::default();
    }

    /// The name that it is another name for.
    pub fn external(&self) -> Option<&str> {
        match &self.facts.as_ref()?.target {
            Target::External(name) => Some(name),
            _ => None,
        }
    }

    /// Every target that is meant. Its own address, or its endpoints if it is headless or one of
    /// them is asked for.
    pub fn instances(&self, part: Part<'_>) -> Vec<Instance<'_>> {
        let mut instances = Vec::new();
        let Some(facts) = &self.facts else {
            return instances;
        };
        let mut add = |label, address, ports: &[Port]| {
            if ports.is_empty() && part.port.is_none() {
                instances.push(Instance {
                    label,
                    address,
                    port: None,
                });
            }
            let meant = ports
                .iter()
                .filter(|port| part.port.is_none_or(|wanted| port.is(wanted)));
            instances.extend(meant.map(|port| Instance {
                label,
                address,
                port: Some(port.port),
            }));
        };
        match &facts.target {
            Target::External(_) => {}
            Target::Addresses(addresses) if part.label.is_none() => {
                for address in addresses {
                    add(None, *address, &facts.ports);
                }
            }
            Target::Addresses(_) | Target::Headless => {
                for slice in self.slices.values() {
                    for endpoint in slice.labelled(part.label) {
                        add(Some(&*endpoint.label), endpoint.address, &slice.ports);
                    }
                }
            }
        }
        instances
    }
}

impl ServiceFacts {
    fn cluster_ips(&self) -> &[IpAddr] {
        match &self.target {
            Target::Addresses(addresses) => addresses,
            _ => &[],
        }
    }
}

impl SliceFacts {
    /// The endpoints with that label, or all.
    fn labelled(&self, label: Option<&[u8]>) -> &[Endpoint] {
        let Some(label) = label else {
            return &self.endpoints;
        };
        let first = self
            .endpoints
            .partition_point(|endpoint| endpoint.label.as_bytes() < label);
        let rest = &self.endpoints[first..];
        &rest[..rest.partition_point(|endpoint| endpoint.label.as_bytes() == label)]
    }
}

impl Port {
    fn is(&self, (name, protocol): (&[u8], &[u8])) -> bool {
        self.name.as_bytes() == name && self.protocol.as_bytes() == protocol
    }
}
