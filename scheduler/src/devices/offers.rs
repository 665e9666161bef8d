//! The devices that one node reaches.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, DeviceTaint, DeviceTaintRule};
use keelson_client::device_taints::selects;
use keelson_formats::quantity::Quantity;

use crate::cluster::{Devices, NodeInfo, Pool, PoolState, Slice, Usage, amount};

/// A counter that the partitions of a device share (KEP-4815): the ID of its pool, its set and its
/// name.
pub type CounterId<'a> = (&'a str, &'a str, &'a str);

#[derive(Default)]
pub struct Offers<'a> {
    /// The devices, sorted by pool, slice and position in the slice, which is the order of
    /// preference.
    pub devices: Vec<Offer<'a>>,
    /// What the devices in use have left.
    pub counters: HashMap<CounterId<'a>, Quantity>,
    pub unusable_pools: Vec<(&'a str, PoolState)>,
}

#[derive(Clone, Copy)]
pub struct Offer<'a> {
    pub pool: &'a str,
    pub slice: &'a Slice,
    /// Its index in the slice.
    pub index: usize,
    /// None if no claim has it.
    pub usage: Option<&'a Usage>,
    rules: &'a [Arc<DeviceTaintRule>],
}

/// From where a device can be used.
pub enum Reach<'a> {
    Node(&'a str),
    Selected(&'a NodeSelector),
    Everywhere,
}

impl<'a> Offers<'a> {
    pub fn on(node: &NodeInfo, devices: &'a Devices) -> Offers<'a> {
        let mut offers = Offers::default();
        for (id, pool) in devices.pools.near(node.name()) {
            let mut reached = all_in(id, pool, devices)
                .filter(|offer| offer.is_reached_from(node))
                .peekable();
            match pool.state() {
                _ if reached.peek().is_none() => {}
                PoolState::Usable => {
                    offers.devices.extend(reached);
                    offers.add_counters(id, pool, devices);
                }
                state => offers.unusable_pools.push((id, state)),
            }
        }
        // A device that is ready at once is better than one that its pod has to wait for.
        offers
            .devices
            .sort_by_key(|offer| offer.device().binding_conditions.is_some());
        offers
    }

    fn add_counters(&mut self, id: &'a str, pool: &'a Pool, devices: &'a Devices) {
        let before = self.counters.len();
        for set in pool
            .slices()
            .flat_map(|slice| slice.spec().shared_counters.iter().flatten())
        {
            let counters = set.counters.iter();
            self.counters.extend(
                counters.map(|(name, one)| {
                    ((id, set.name.as_str(), name.as_str()), amount(&one.value))
                }),
            );
        }
        if self.counters.len() == before {
            return;
        }
        // Devices that other nodes use count too.
        for (counter, consumed) in all_in(id, pool, devices)
            .filter(|one| one.usage.is_some())
            .flat_map(Offer::counters)
        {
            *self.counters.entry(counter).or_default() -= consumed;
        }
    }
}

fn all_in<'a>(
    id: &'a str,
    pool: &'a Pool,
    devices: &'a Devices,
) -> impl Iterator<Item = Offer<'a>> {
    pool.slices().flat_map(move |slice| {
        let all = slice.devices().iter().enumerate();
        all.map(move |(index, device)| Offer {
            pool: id,
            slice,
            index,
            usage: devices.usage(id, &device.name),
            rules: &devices.taint_rules,
        })
    })
}

impl<'a> Offer<'a> {
    pub fn device(self) -> &'a Device {
        &self.slice.devices()[self.index]
    }

    /// Returns the taints that its driver has published, and those of DeviceTaintRules.
    pub fn taints(self) -> impl Iterator<Item = &'a DeviceTaint> {
        let (slice, device) = (self.slice.spec(), self.device());
        let rules = self
            .rules
            .iter()
            .filter(|rule| selects(rule, &slice.driver, &slice.pool.name, &device.name));
        device
            .taints
            .iter()
            .flatten()
            .chain(rules.map(|rule| &rule.spec.taint))
    }

    pub fn is_same(self, other: Offer<'_>) -> bool {
        std::ptr::eq(self.device(), other.device())
    }

    pub fn is_shareable(self) -> bool {
        self.device().allow_multiple_allocations == Some(true)
    }

    /// Whether claims that have it keep others from it, whatever those ask for.
    pub fn is_taken(self) -> bool {
        self.usage
            .is_some_and(|usage| usage.exclusive > 0 || !self.is_shareable())
    }

    /// None if neither the slice nor the device names any node.
    pub fn reach(self) -> Option<Reach<'a>> {
        let (slice, device) = (self.slice.spec(), self.device());
        let (name, selector, all) = match slice.per_device_node_selection {
            Some(true) => (&device.node_name, &device.node_selector, device.all_nodes),
            _ => (&slice.node_name, &slice.node_selector, slice.all_nodes),
        };
        let everywhere = (all == Some(true)).then_some(Reach::Everywhere);
        name.as_deref()
            .map(Reach::Node)
            .or(selector.as_ref().map(Reach::Selected))
            .or(everywhere)
    }

    fn is_reached_from(self, node: &NodeInfo) -> bool {
        self.reach().is_some_and(|reach| match reach {
            Reach::Node(name) => name == node.name(),
            Reach::Selected(selector) => node.is_selected(&[], Some(selector)),
            Reach::Everywhere => true,
        })
    }

    /// `name` has a domain, which the device may leave out if it is the driver's.
    pub fn attribute(self, name: &str) -> Option<&'a DeviceAttribute> {
        let attributes = self.device().attributes.as_ref()?;
        let own = || {
            attributes.get(
                name.strip_prefix(&self.slice.spec().driver)?
                    .strip_prefix('/')?,
            )
        };
        attributes.get(name).or_else(own)
    }

    /// What it consumes as soon as any claim has it.
    pub fn counters(self) -> impl Iterator<Item = (CounterId<'a>, Quantity)> {
        self.device()
            .consumes_counters
            .iter()
            .flatten()
            .flat_map(move |set| {
                let counters = set.counters.iter();
                counters.map(move |(name, one)| {
                    (
                        (self.pool, set.counter_set.as_str(), name.as_str()),
                        amount(&one.value),
                    )
                })
            })
    }
}
