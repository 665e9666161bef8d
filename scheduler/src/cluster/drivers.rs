//! What CSI drivers say that they can do on each node: how much room they have, and how many
//! volumes they attach.

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use keelson_client::ObjectKey;
use keelson_client::labels::selector;
use keelson_formats::quantity::Quantity;
use keelson_objects::selector::label::Selector;

use super::NodeInfo;

struct Room {
    class: String,
    nodes: Selector,
    /// The size of the largest volume that can be provisioned.
    size: Quantity,
}

#[derive(Default)]
pub struct Drivers {
    /// The names of the drivers that publish their storage capacity.
    publishing: HashSet<String>,
    /// The drivers with `preventPodSchedulingIfMissing`.
    required: HashSet<String>,
    /// The names of the registered drivers, by node.
    installed: HashMap<String, Vec<String>>,
    rooms: HashMap<ObjectKey, Room>,
    /// The most volumes that each driver can attach to a node, keyed by node name.
    limits: HashMap<String, Vec<(String, usize)>>,
}

impl Drivers {
    pub fn set_driver(&mut self, name: &str, driver: Option<&CSIDriver>) {
        match driver.and_then(|driver| driver.spec.storage_capacity) {
            Some(true) => self.publishing.insert(name.to_owned()),
            _ => self.publishing.remove(name),
        };
        match driver.and_then(|driver| driver.spec.prevent_pod_scheduling_if_missing) {
            Some(true) => self.required.insert(name.to_owned()),
            _ => self.required.remove(name),
        };
    }

    pub fn set_capacity(&mut self, key: &ObjectKey, capacity: Option<&CSIStorageCapacity>) {
        let room = capacity.and_then(|capacity| {
            let size = capacity
                .maximum_volume_size
                .as_ref()
                .or(capacity.capacity.as_ref())?
                .0
                .parse()
                .ok()?;
            let nodes = selector(capacity.node_topology.as_ref());
            Some(Room {
                class: capacity.storage_class_name.clone(),
                nodes,
                size,
            })
        });
        match room {
            Some(room) => self.rooms.insert(key.clone(), room),
            None => self.rooms.remove(key),
        };
    }

    pub fn set_node(&mut self, name: &str, node: Option<&CSINode>) {
        let drivers = node.into_iter().flat_map(|node| &node.spec.drivers);
        match node {
            Some(_) => self.installed.insert(
                name.to_owned(),
                drivers.clone().map(|one| one.name.clone()).collect(),
            ),
            None => self.installed.remove(name),
        };
        let limits: Vec<_> = drivers
            .filter_map(|driver| {
                Some((
                    driver.name.clone(),
                    driver.allocatable.as_ref()?.count?.try_into().ok()?,
                ))
            })
            .collect();
        match limits.is_empty() {
            false => self.limits.insert(name.to_owned(), limits),
            true => self.limits.remove(name),
        };
    }

    /// Returns the drivers that keep their pods from this node because they have not registered
    /// there.
    pub(crate) fn missing_on(&self, node: &str) -> impl Iterator<Item = &String> {
        self.required.iter().filter(move |driver| {
            self.installed
                .get(node)
                .is_none_or(|all| !all.contains(driver))
        })
    }

    pub fn limits(&self, node: &str) -> &[(String, usize)] {
        self.limits.get(node).map_or(&[], Vec::as_slice)
    }

    /// Whether a volume of this size can be made for the node. A driver that says nothing of its
    /// room has enough.
    pub fn has_room(&self, class: &StorageClass, size: &Quantity, node: &NodeInfo) -> bool {
        let labels = node
            .node
            .as_ref()
            .and_then(|node| node.metadata.labels.as_ref());
        let mut rooms = self
            .rooms
            .values()
            .filter(|room| class.metadata.name.as_ref() == Some(&room.class));
        !self.publishing.contains(&class.provisioner)
            || rooms.any(|room| room.size >= *size && room.nodes.matches(&labels))
    }
}
