//! What a new pod needs beside a node with room, among the objects as the plan has left them.

use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::{Provision, World};
use crate::model::{Config, Object as _, Pod, Volume, non_empty};
use crate::objects::{
    CLAIMS, NODES, PODS, Ref, Resource, group_and_kind, is_leaving, mentions, node_of,
};
use crate::plan::workloads::owner_of;
use crate::view::{Lookup, parsed};

impl World<'_> {
    fn written(&self, (group, _): Resource, object: &Ref) -> Option<Value> {
        self.admission
            .written
            .get(object)
            .filter(|it| group_and_kind(it).0 == group)
            .cloned()
    }

    /// As [`Visible::get`](crate::view::Visible::get) would give it after what the plan has done so
    /// far.
    pub fn get(&self, resource: Resource, object: &Ref) -> Lookup {
        let stored = || self.view.get(resource, &object.namespace, &object.name);
        match self
            .written(resource, object)
            .map_or_else(stored, Lookup::Found)
        {
            Lookup::Found(found) if self.is_gone(&found) => Lookup::Missing,
            lookup => lookup,
        }
    }

    /// The same for [`Visible::outline`](crate::view::Visible::outline).
    pub fn outline(&self, resource: Resource, object: &Ref) -> Option<Value> {
        let found = self
            .written(resource, object)
            .or_else(|| self.view.outline(resource, &object.namespace, &object.name));
        found.filter(|found| !self.is_gone(found))
    }

    /// The present pods that stay, and use the object.
    pub fn users(&self, object: &Value, uses: impl Fn(&Pod) -> bool) -> Vec<Ref> {
        let mut pods = self.view.entries(PODS, meta::namespace(object));
        pods.retain(|pod| mentions(pod, meta::name(object)));
        let is_replaced = |pod: &Value| {
            let owner =
                owner_of(self.view, pod).and_then(|owner| self.workloads.get(meta::uid(&owner)));
            owner.is_some_and(|tracked| tracked.is_applied)
        };
        let stays = |pod: &Pod| {
            !self.gone.contains(&pod.uid) && !pod.has_ended() && !pod.spec.node_name.is_empty()
        };
        pods.retain(|entry| {
            Pod::parse(entry.to_json()).is_some_and(|pod| stays(&pod) && uses(&pod))
        });
        parsed(&pods)
            .filter(|pod| !is_replaced(pod))
            .map(|pod| Ref::of(&pod))
            .collect()
    }

    /// Why the pod cannot start on any node. What the caller may not read is taken to be there.
    pub fn lack_of(&mut self, pod: &Value) -> Option<String> {
        let (namespace, typed) = (meta::namespace(pod), Pod::from_value(pod));
        for used in typed.all_uses().filter(|used| !used.source.optional) {
            let found = match self.get(used.resource, &used.object) {
                Lookup::Found(found) => found,
                Lookup::Missing => return Some(format!("{} does not exist", used.object)),
                Lookup::Hidden => continue,
            };
            if let Some(key) = Config::from_value(&found).lacks(used.source) {
                return Some(format!("{} has no key {key}", used.object));
            }
        }
        let mut named = vec![(NODES, Ref::new("Node", "", node_of(pod)))];
        for devices in pod.sub("spec").items("resourceClaims") {
            for (resource, kind, field) in [
                ("resourceclaims", "ResourceClaim", "resourceClaimName"),
                (
                    "resourceclaimtemplates",
                    "ResourceClaimTemplate",
                    "resourceClaimTemplateName",
                ),
            ] {
                named.push((
                    ("resource.k8s.io", resource),
                    Ref::new(kind, namespace, devices.text(field)),
                ));
            }
        }
        for (resource, object) in named {
            if !object.name.is_empty() && matches!(self.get(resource, &object), Lookup::Missing) {
                return Some(format!("{object} does not exist"));
            }
        }
        let mut claims = typed.spec.volumes.iter().filter_map(Volume::claim);
        claims.find_map(|name| {
            self.lack_of_claim(&Ref::new("PersistentVolumeClaim", namespace, name))
        })
    }

    fn lack_of_claim(&mut self, claim: &Ref) -> Option<String> {
        match self.get(CLAIMS, claim) {
            Lookup::Missing => Some(format!("{claim} does not exist")),
            Lookup::Found(found) if is_leaving(&found) => Some(format!("{claim} is being deleted")),
            Lookup::Found(found) => match self.provide(&found) {
                Provision::Never(why) => Some(format!("{claim} gets no volume: {why}")),
                _ => None,
            },
            Lookup::Hidden => None,
        }
    }

    /// Creates the claims of the pod's ephemeral volumes. Returns why one of them is not created,
    /// or gets no volume.
    pub(super) fn create_ephemeral_claims(
        &mut self,
        pod: &Value,
    ) -> Result<Option<String>, StatusError> {
        let (namespace, owner) = (
            meta::namespace(pod),
            meta::controller_reference(pod, "v1", "Pod"),
        );
        for volume in pod.sub("spec").items("volumes") {
            let template @ Value::Object(_) = volume.at(&["ephemeral", "volumeClaimTemplate"])
            else {
                continue;
            };
            let mut claim = json!({
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": { "name": "planned", "namespace": namespace }, "spec": template.sub("spec"),
            });
            claim["spec"] = match self.admission.admit(&claim) {
                Ok(admitted) => admitted.sub("spec").clone(),
                Err((_, why)) => {
                    return Ok(Some(format!(
                        "the claim of its ephemeral volume is not created: {why}"
                    )));
                }
            };
            let name = format!("{}-{}", meta::name(pod), volume.text("name"));
            claim["metadata"] =
                json!({ "name": name, "namespace": namespace, "ownerReferences": [owner] });
            if let Provision::Never(why) = self.add_claim(claim)? {
                return Ok(Some(format!(
                    "its ephemeral volume gets no PersistentVolume: {why}"
                )));
            }
        }
        Ok(None)
    }

    /// The scheduler does not know which runtimes a node has.
    pub(super) fn lack_on_node(&self, pod: &Value, node: &str) -> Option<String> {
        let name = non_empty(pod.sub("spec").text("runtimeClassName"))?;
        let class = self.outline(
            ("node.k8s.io", "runtimeclasses"),
            &Ref::new("RuntimeClass", "", name),
        )?;
        let node = self.view.outline(NODES, "", node)?;
        let handlers = node.sub("status").items("runtimeHandlers");
        let is_missing = !handlers.is_empty()
            && !handlers
                .iter()
                .any(|it| it.text("name") == class.text("handler"));
        is_missing.then(|| format!("its node lacks the handler of {}", Ref::of(&class)))
    }
}
