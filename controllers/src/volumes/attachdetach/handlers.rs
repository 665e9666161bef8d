//! Which volumes and nodes a change is about, and what pods are told of their attachments.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use keelson_client::informer::{Event, index};
use keelson_client::reference;
use keelson_client::storage::volume_name;
use keelson_client::workqueue::WorkQueue;

use super::plan::{self, Usage};
use super::reconcile::{Attachments, Item, NODE};
use crate::objects::storage::{CLAIM, DISK, claims_of_pod, disk_key};
use crate::objects::{Pod, meta, pods};

pub async fn follow(known: Arc<Attachments>, queue: WorkQueue<Item>) {
    let mut pods = known
        .pods
        .subscribe_to(|pod| !claims_of_pod(pod).is_empty());
    let (mut nodes, mut claims) = (known.nodes.subscribe(), known.claims.subscribe());
    let (mut volumes, mut drivers) = (known.volumes.subscribe(), known.drivers.subscribe());
    let mut attachments = known.attachments.subscribe();
    let handler = EventHandler { known, queue };
    loop {
        tokio::select! {
            Some(event) = pods.next() => handler.each(event, EventHandler::pod),
            Some(event) = nodes.next() => handler.node(event),
            Some(event) = claims.next() => handler.each(event, |handler, claim| handler.named(volume_name(claim))),
            Some(event) = volumes.next() => handler.each(event, EventHandler::volume),
            Some(_) = drivers.next() => handler.everything(),
            Some(event) = attachments.next() => {
                handler.note(&event);
                handler.each(event, EventHandler::attachment);
            }
            else => return,
        }
    }
}

struct EventHandler {
    known: Arc<Attachments>,
    queue: WorkQueue<Item>,
}

impl EventHandler {
    fn each<K>(&self, event: Event<K>, add: fn(&EventHandler, &K)) {
        match event {
            // The old one may be another object of the same name.
            Event::Applied { old, new } => old
                .iter()
                .chain([&new])
                .for_each(|object| add(self, object)),
            Event::Deleted(object) => add(self, &object),
            Event::Resync => self.everything(),
        }
    }

    fn everything(&self) {
        let volumes: Vec<_> = self.known.volumes.store().values().cloned().collect();
        volumes.iter().for_each(|volume| self.volume(volume));
        self.known
            .attachments
            .store()
            .values()
            .for_each(|attachment| self.attachment(attachment));
    }

    fn named(&self, volume: Option<&str>) {
        if let Some(name) = volume {
            self.queue.add(Item::Volume(name.to_owned()));
            self.known
                .volumes
                .get("", name)
                .iter()
                .for_each(|volume| self.volume(volume));
        }
    }

    fn volume(&self, volume: &PersistentVolume) {
        let Some(disk) = disk_key(volume) else { return };
        for volume in self
            .known
            .volumes
            .by_index(DISK, &disk)
            .iter()
            .map(AsRef::as_ref)
            .chain([volume])
        {
            self.queue
                .add(Item::Volume(meta::name(&volume.metadata).to_owned()));
        }
        self.queue.add(Item::Disk(disk));
    }

    fn pod(&self, pod: &Pod) {
        for claim in claims_of_pod(pod) {
            self.known
                .volumes
                .by_index(CLAIM, &claim)
                .iter()
                .for_each(|volume| self.volume(volume));
        }
    }

    fn node(&self, event: Event<Node>) {
        if let Event::Applied { old: None, new } = &event {
            self.known
                .pods
                .by_index(index::NODE, meta::name(&new.metadata))
                .iter()
                .for_each(|pod| self.pod(pod));
        }
        if let Event::Deleted(last) = &event {
            for attachment in self
                .known
                .attachments
                .by_index(NODE, meta::name(&last.metadata))
            {
                if Usage::of(&attachment, Some(last)) == Usage::Free {
                    self.known
                        .left_free
                        .lock()
                        .insert(meta::name(&attachment.metadata).to_owned());
                }
            }
        }
        self.each(event, |handler, node| {
            let name = meta::name(&node.metadata);
            handler
                .known
                .attachments
                .by_index(NODE, name)
                .iter()
                .for_each(|attachment| handler.attachment(attachment));
            if node
                .status
                .as_ref()
                .is_some_and(|status| status.volumes_attached.is_some())
            {
                handler.queue.add(Item::Node(name.to_owned()));
            }
        });
    }

    fn attachment(&self, attachment: &VolumeAttachment) {
        self.named(attachment.spec.source.persistent_volume_name.as_deref());
        self.queue
            .add(Item::Node(attachment.spec.node_name.clone()));
    }

    /// What became of an attachment.
    fn note(&self, event: &Event<VolumeAttachment>) {
        if let Event::Deleted(gone) = event {
            self.known.forget(gone);
        }
        let Event::Applied {
            old: Some(old),
            new,
        } = event
        else {
            return;
        };
        let Some(volume) = &new.spec.source.persistent_volume_name else {
            return;
        };
        let error =
            |one: &VolumeAttachment| one.status.as_ref()?.attach_error.as_ref()?.message.clone();
        for pod in self
            .known
            .users(volume)
            .iter()
            .filter(|pod| pods::node_name(pod) == new.spec.node_name)
        {
            let (events, pod) = (&self.known.events, reference(pod.as_ref()));
            if plan::is_attached(new) && !plan::is_attached(old) {
                events.normal(
                    &pod,
                    "SuccessfulAttachVolume",
                    format!("AttachVolume.Attach succeeded for volume {volume:?} "),
                );
            } else if let Some(why) = error(new).filter(|_| new.status != old.status) {
                events.warning(
                    &pod,
                    "FailedAttachVolume",
                    format!("AttachVolume.Attach failed for volume {volume:?} : {why}"),
                );
            }
        }
    }
}
