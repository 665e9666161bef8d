//! Whether a PersistentVolumeClaim gets a volume: one that exists, or one that its class
//! provisions.

use std::collections::HashMap;

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::quantity_of;
use apiserver_validation::storage::{class, is_default_class};
use keelson_objects::meta;
use keelson_objects::selector::label::Selector;
use keelson_objects::status::StatusError;
use keelson_volumes::storage::{ALIASES, BIND_COMPLETED, aliases, directories, sized};
use serde_json::{Value, json};

use super::World;
use crate::objects::{Ref, VOLUMES, group_and_kind, is_leaving, phase};

const CLASSES: (&str, &str) = ("storage.k8s.io", "storageclasses");

#[derive(Clone, Debug, PartialEq)]
pub enum Provision {
    Certain,
    /// What cannot be foreseen.
    Unknown(String),
    /// Why not.
    Never(String),
}

#[derive(Default)]
pub struct Volumes {
    /// The PersistentVolumes without a claim, the smallest first. They are read when they are first
    /// needed.
    free: Option<Vec<Value>>,
    /// The decisions made so far, keyed by PersistentVolumeClaim.
    decided: HashMap<Ref, Provision>,
}

impl World<'_> {
    /// One that a controller creates.
    pub(super) fn add_claim(&mut self, claim: Value) -> Result<Provision, StatusError> {
        self.view.memory.take(&claim, 2)?;
        self.admission
            .written
            .insert(Ref::of(&claim), claim.clone());
        self.volumes.decided.remove(&Ref::of(&claim));
        self.put(claim.clone());
        Ok(self.provide(&claim))
    }

    /// Decides once for each claim, so all of the plan's file has to be written before.
    pub fn provide(&mut self, claim: &Value) -> Provision {
        if phase(claim) == "Bound" {
            return Provision::Certain;
        }
        if let Some(decided) = self.volumes.decided.get(&Ref::of(claim)) {
            return decided.clone();
        }
        let provision = self.decide(claim.clone());
        self.volumes
            .decided
            .insert(Ref::of(claim), provision.clone());
        provision
    }

    fn decide(&mut self, mut claim: Value) -> Provision {
        // A claim without a class gets a default one that is created later, too.
        if class(&claim).is_empty() && !claim.sub("spec").present("storageClassName") {
            let is_default = |it: &&Value| meta::kind(it) == "StorageClass" && is_default_class(it);
            if let Some(default) = self.admission.written.values().find(is_default) {
                claim
                    .object("spec")
                    .put("storageClassName", meta::name(default));
                self.put(claim.clone());
            }
        }
        let wanted = Ref::new("StorageClass", "", class(&claim));
        let found = self
            .outline(CLASSES, &wanted)
            .or_else(|| self.add_alias(&wanted.name));
        let named = claim.sub("spec").text("volumeName").to_owned();
        let free = self.free_volumes();
        if let Some(index) = free.iter().position(|volume| suits(volume, &claim)) {
            let volume = free.remove(index);
            // Otherwise the scheduler chooses among the volumes.
            if !named.is_empty() || !found.as_ref().is_some_and(waits_for_a_pod) {
                claim.object("spec").put("volumeName", meta::name(&volume));
                claim.put("status", json!({ "phase": "Bound" }));
                meta::set_annotation(&mut claim, BIND_COMPLETED, "yes");
                self.put(claim);
            }
            return Provision::Certain;
        }
        match found {
            _ if !named.is_empty() => {
                let volume = Ref::new("PersistentVolume", "", &named);
                Provision::Never(format!(
                    "{volume} does not exist, has another claim, or does not suit it"
                ))
            }
            Some(class) => by_class(&claim, &class),
            None if wanted.name.is_empty() => Provision::Never(
                "it has no StorageClass, and no PersistentVolume suits it".to_owned(),
            ),
            None => Provision::Never(format!(
                "{wanted} does not exist, and no PersistentVolume suits it"
            )),
        }
    }

    /// Creates the class of an alias, as the provisioner would.
    fn add_alias(&mut self, name: &str) -> Option<Value> {
        let has_alias = |it: &Value| {
            aliases(it.at(&["metadata", "annotations"]).text(ALIASES)).any(|it| it == name)
        };
        let mut class = self.view.outlines(CLASSES, "").find(has_alias)?;
        class.put("metadata", json!({ "name": name }));
        self.put(class.clone());
        Some(class)
    }

    fn free_volumes(&mut self) -> &mut Vec<Value> {
        let (view, written) = (self.view, &self.admission.written);
        self.volumes.free.get_or_insert_with(|| {
            let stored = view
                .outlines(VOLUMES, "")
                .filter(|volume| !written.contains_key(&Ref::of(volume)));
            let own = written
                .values()
                .filter(|it| group_and_kind(it) == ("", "PersistentVolume"))
                .cloned();
            let is_free =
                |it: &Value| it.at(&["spec", "claimRef"]).text("uid").is_empty() && !is_leaving(it);
            let mut free = view.memory.keep(stored.chain(own).filter(is_free));
            free.sort_by_cached_key(|it| {
                (
                    quantity_of(it.at(&["spec", "capacity", "storage"])),
                    meta::name(it).to_owned(),
                )
            });
            free
        })
    }
}

fn waits_for_a_pod(class: &Value) -> bool {
    class.text("volumeBindingMode") == "WaitForFirstConsumer"
}

/// Returns true if the volume can be bound to the claim, by the rules of the PersistentVolume
/// controller.
fn suits(volume: &Value, claim: &Value) -> bool {
    let (offered, asked) = (volume.sub("spec"), claim.sub("spec"));
    let (reserved, named) = (offered.sub("claimRef"), asked.text("volumeName"));
    let is_own = reserved.text("name") == meta::name(claim)
        && reserved.text("namespace") == meta::namespace(claim);
    let is_block = |spec: &Value| spec.text("volumeMode") == "Block";
    let is_selected = !named.is_empty()
        || !asked.present("selector")
        || Selector::from_value(asked.sub("selector"))
            .is_ok_and(|selector| selector.matches(volume));
    (named.is_empty() || named == meta::name(volume))
        && (is_own || (reserved.is_null() && is_selected && class(volume) == class(claim)))
        && quantity_of(offered.at(&["capacity", "storage"]))
            >= quantity_of(asked.at(&["resources", "requests", "storage"]))
        && asked
            .items("accessModes")
            .iter()
            .all(|mode| offered.items("accessModes").contains(mode))
        && is_block(offered) == is_block(asked)
}

/// Where no volume exists for the claim.
fn by_class(claim: &Value, class: &Value) -> Provision {
    let (spec, this) = (claim.sub("spec"), Ref::of(class));
    let has_source = spec.present("dataSource") || spec.present("dataSourceRef");
    let why = match class.text("provisioner") {
        "kubernetes.io/no-provisioner" => "provisions nothing, and no PersistentVolume suits it",
        directories::PROVISIONER if spec.text("volumeMode") == "Block" => {
            "provisions directories, and no block devices"
        }
        directories::PROVISIONER if has_source => {
            "provisions empty directories, and takes no dataSource"
        }
        directories::PROVISIONER | sized::PROVISIONER
            if ["matchLabels", "matchExpressions"]
                .iter()
                .any(|it| spec.sub("selector").present(it)) =>
        {
            "provisions nothing for a claim with a selector, and no PersistentVolume suits it"
        }
        sized::PROVISIONER if has_source => {
            return Provision::Unknown("whether its data source can be copied".to_owned());
        }
        directories::PROVISIONER | sized::PROVISIONER => return Provision::Certain,
        _ => {
            return Provision::Unknown(format!(
                "whether the provisioner of {this} gives it a volume"
            ));
        }
    };
    Provision::Never(format!("{this} {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_suits_by_class_size_modes_labels_and_reservation() {
        let table = [
            (json!({}), json!({}), true),
            (json!({ "storageClassName": "other" }), json!({}), false),
            (
                json!({ "capacity": { "storage": "900Mi" } }),
                json!({}),
                false,
            ),
            (json!({ "volumeMode": "Block" }), json!({}), false),
            (
                json!({ "claimRef": { "namespace": "a", "name": "other" } }),
                json!({}),
                false,
            ),
            (
                json!({ "claimRef": { "namespace": "a", "name": "c" }, "storageClassName": "other" }),
                json!({}),
                true,
            ),
            (
                json!({}),
                json!({ "accessModes": ["ReadWriteMany"] }),
                false,
            ),
            (
                json!({}),
                json!({ "selector": { "matchLabels": { "disk": "slow" } } }),
                false,
            ),
            (
                json!({}),
                json!({ "selector": { "matchLabels": { "disk": "fast" } } }),
                true,
            ),
            (json!({}), json!({ "volumeName": "other" }), false),
        ];
        for (offered, asked, expected) in table {
            let spec = |own: &Value| {
                let size = json!({ "storage": "1Gi" });
                let mut spec = json!({ "storageClassName": "manual", "accessModes": ["ReadWriteOnce"], "capacity": size, "resources": { "requests": size } });
                own.as_object()
                    .into_iter()
                    .flatten()
                    .for_each(|(name, value)| spec[name] = value.clone());
                spec
            };
            let volume = json!({ "metadata": { "name": "v", "labels": { "disk": "fast" } }, "spec": spec(&offered) });
            let claim =
                json!({ "metadata": { "name": "c", "namespace": "a" }, "spec": spec(&asked) });
            assert_eq!(suits(&volume, &claim), expected, "{offered} {asked}");
        }
    }
}
