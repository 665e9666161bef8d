//! What the device plugins have said of their devices, and what the node's status shows of it. No
//! I/O.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::NodeStatus;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::messages::{ListAndWatchResponse, Options};

/// The devices of a plugin that has gone stay in the node's capacity for this long, as upstream's
/// do.
const GRACE_PERIOD: Duration = Duration::from_secs(300);
const MAX_RESOURCES: usize = 256;
const HEALTHY: &str = "Healthy";

#[derive(Debug, Default)]
pub struct Inventory {
    resources: BTreeMap<String, Resource>,
}

#[derive(Debug)]
struct Resource {
    state: State,
    /// The devices as the plugin last listed them, keyed by ID.
    devices: BTreeMap<String, Device>,
    /// How many of them were healthy, which may be known from before the agent's start.
    healthy: i64,
}

#[derive(Debug)]
enum State {
    /// It has not listed its devices yet.
    Registered(Plugin),
    Serving(Plugin),
    GoneSince(Instant),
}

#[derive(Clone, Debug)]
pub struct Plugin {
    /// A later registration for the resource replaces this one.
    pub registration: u64,
    pub socket: PathBuf,
    pub options: Options,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Device {
    is_healthy: bool,
    numa_nodes: Vec<i64>,
}

impl Resource {
    fn has_expired(&self, now: Instant) -> bool {
        matches!(self.state, State::GoneSince(since) if now.duration_since(since) >= GRACE_PERIOD)
    }

    fn plugin(&self, registration: u64) -> Option<&Plugin> {
        match &self.state {
            State::Registered(plugin) | State::Serving(plugin)
                if plugin.registration == registration =>
            {
                Some(plugin)
            }
            _ => None,
        }
    }
}

impl Inventory {
    /// After the agent's start, with the supply that it had before.
    pub fn remembered(supply: BTreeMap<String, i64>, now: Instant) -> Inventory {
        let resource = |healthy| Resource {
            state: State::GoneSince(now),
            devices: BTreeMap::new(),
            healthy,
        };
        Inventory {
            resources: supply
                .into_iter()
                .map(|(name, healthy)| (name, resource(healthy)))
                .collect(),
        }
    }

    pub fn register(&mut self, name: &str, plugin: Plugin) -> Result<(), String> {
        if let Some(resource) = self.resources.get_mut(name) {
            resource.state = State::Registered(plugin);
        } else if self.resources.len() < MAX_RESOURCES {
            let resource = Resource {
                state: State::Registered(plugin),
                devices: BTreeMap::new(),
                healthy: 0,
            };
            self.resources.insert(name.to_owned(), resource);
        } else {
            return Err(format!(
                "device plugins have registered {MAX_RESOURCES} resources, which is the limit"
            ));
        }
        Ok(())
    }

    pub fn is_current(&self, name: &str, registration: u64) -> bool {
        self.resources
            .get(name)
            .is_some_and(|resource| resource.plugin(registration).is_some())
    }

    /// Returns whether that changed anything: some plugins send their list again every few seconds.
    pub fn list(&mut self, name: &str, registration: u64, list: ListAndWatchResponse) -> bool {
        let Some(resource) = self.resources.get_mut(name) else {
            return false;
        };
        let Some(plugin) = resource.plugin(registration).cloned() else {
            return false;
        };
        let devices = list.devices.into_iter().map(|device| {
            let numa_nodes = device
                .topology
                .iter()
                .flat_map(|topology| &topology.nodes)
                .map(|node| node.id)
                .collect();
            (
                device.id,
                Device {
                    is_healthy: device.health == HEALTHY,
                    numa_nodes,
                },
            )
        });
        let devices: BTreeMap<String, Device> = devices.collect();
        let is_changed =
            devices != resource.devices || !matches!(resource.state, State::Serving(_));
        let healthy = devices.values().filter(|device| device.is_healthy).count() as i64;
        *resource = Resource {
            state: State::Serving(plugin),
            devices,
            healthy,
        };
        is_changed
    }

    /// Returns whether that changed anything.
    pub fn disconnect(&mut self, name: &str, registration: u64, now: Instant) -> bool {
        let current = self
            .resources
            .get_mut(name)
            .filter(|resource| resource.plugin(registration).is_some());
        current
            .map(|resource| resource.state = State::GoneSince(now))
            .is_some()
    }

    /// The number of healthy devices of each resource. That of a plugin that has gone counts on,
    /// since it may be restarting.
    pub fn supply(&self) -> BTreeMap<String, i64> {
        self.resources
            .iter()
            .map(|(name, resource)| (name.clone(), resource.healthy))
            .collect()
    }

    pub fn has(&self, name: &str) -> bool {
        self.resources.contains_key(name)
    }

    /// The plugin that serves a resource now.
    pub fn plugin(&self, name: &str) -> Option<&Plugin> {
        match &self.resources.get(name)?.state {
            State::Serving(plugin) => Some(plugin),
            State::Registered(_) | State::GoneSince(_) => None,
        }
    }

    /// The IDs of the devices that can be used now, each with its NUMA nodes.
    pub fn healthy(&self, name: &str) -> BTreeMap<String, Vec<i64>> {
        let serving = self
            .resources
            .get(name)
            .filter(|resource| matches!(resource.state, State::Serving(_)));
        let healthy = serving
            .into_iter()
            .flat_map(|resource| &resource.devices)
            .filter(|(_, one)| one.is_healthy);
        healthy
            .map(|(id, device)| (id.clone(), device.numa_nodes.clone()))
            .collect()
    }

    /// As a pod's status shows it: what the plugin said last. A device that it does not list is not
    /// known to be broken.
    pub fn health(&self, name: &str, id: &str) -> &'static str {
        let device = self
            .resources
            .get(name)
            .and_then(|resource| resource.devices.get(id));
        if device.is_none_or(|device| device.is_healthy) {
            HEALTHY
        } else {
            "Unhealthy"
        }
    }

    pub fn show(&self, status: &mut NodeStatus, now: Instant) {
        for (name, resource) in &self.resources {
            let all = (resource.devices.len() as i64).max(resource.healthy);
            let (capacity, allocatable) = match resource.state {
                State::Serving(_) => (all, resource.healthy),
                _ if resource.has_expired(now) => (0, 0),
                _ => (all, 0),
            };
            for (list, count) in [
                (&mut status.capacity, capacity),
                (&mut status.allocatable, allocatable),
            ] {
                let count = keelson_formats::quantity::Quantity::units(
                    count,
                    keelson_formats::quantity::Format::DecimalSi,
                );
                list.get_or_insert_default()
                    .insert(name.clone(), Quantity(count.to_string()));
            }
        }
    }

    /// Lets go of the resources whose plugins stayed away, once the API shows none of them. Returns
    /// whether there were any.
    pub fn forget_expired(&mut self, known: &NodeStatus, now: Instant) -> bool {
        let is_shown = |name: &str| {
            known
                .capacity
                .as_ref()
                .and_then(|all| all.get(name))
                .is_some_and(|one| one.0 != "0")
        };
        let before = self.resources.len();
        self.resources
            .retain(|name, resource| !resource.has_expired(now) || is_shown(name));
        self.resources.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages;
    use super::*;

    const GPU: &str = "example.com/gpu";

    fn plugin(registration: u64) -> Plugin {
        Plugin {
            registration,
            socket: PathBuf::new(),
            options: Options::default(),
        }
    }

    fn list(healths: &[&str]) -> ListAndWatchResponse {
        let device = |(id, health): (usize, &&str)| messages::Device {
            id: id.to_string(),
            health: health.to_string(),
            topology: None,
        };
        ListAndWatchResponse {
            devices: healths.iter().enumerate().map(device).collect(),
        }
    }

    fn status(inventory: &Inventory, now: Instant) -> NodeStatus {
        let mut status = NodeStatus::default();
        inventory.show(&mut status, now);
        status
    }

    fn shown(inventory: &Inventory, now: Instant) -> [String; 2] {
        let status = status(inventory, now);
        [status.capacity, status.allocatable].map(|list| list.expect("resources")[GPU].0.clone())
    }

    #[test]
    fn the_status_follows_the_life_of_a_plugin() {
        let (mut inventory, now) = (Inventory::default(), Instant::now());
        inventory.register(GPU, plugin(1)).expect("registered");
        assert!(inventory.list(GPU, 1, list(&["Healthy", "Unhealthy", "Healthy"])));
        assert!(!inventory.list(GPU, 1, list(&["Healthy", "Unhealthy", "Healthy"])));
        assert_eq!(shown(&inventory, now), ["3", "2"]);
        assert_eq!(
            [inventory.health(GPU, "0"), inventory.health(GPU, "1")],
            ["Healthy", "Unhealthy"]
        );

        assert!(inventory.disconnect(GPU, 1, now));
        assert_eq!(shown(&inventory, now), ["3", "0"]);
        assert_eq!(
            (inventory.supply()[GPU], inventory.healthy(GPU).len()),
            (2, 0)
        );

        let later = now + GRACE_PERIOD;
        assert_eq!(shown(&inventory, later), ["0", "0"]);
        assert!(!inventory.forget_expired(&status(&inventory, now), later));
        assert!(inventory.forget_expired(&status(&inventory, later), later));
        assert!(!inventory.has(GPU));
    }

    #[test]
    fn a_plugin_that_was_replaced_changes_nothing() {
        let now = Instant::now();
        let mut inventory = Inventory::remembered([(GPU.to_owned(), 2)].into(), now);
        assert_eq!(shown(&inventory, now), ["2", "0"]);
        for registration in [1, 2] {
            inventory
                .register(GPU, plugin(registration))
                .expect("registered");
        }
        assert!(inventory.list(GPU, 2, list(&["Healthy"; 1000])));
        assert!(!inventory.list(GPU, 1, list(&[])) && !inventory.disconnect(GPU, 1, now));
        // As the API server stores it, or the agent would patch the status again and again.
        assert_eq!(shown(&inventory, now), ["1k", "1k"]);
    }
}
