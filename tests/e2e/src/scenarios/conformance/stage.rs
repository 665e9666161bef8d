//! What a spec is given: a namespace, and the ways to the kinds.

use std::cell::RefCell;

use keelson_harness::{Kubectl, Message, Result, websocket};
use serde_json::{Value, json};

use super::collection::{Collection, is_true};
use crate::scenarios::World;

pub type Spec = (&'static str, fn(&Stage) -> Result<()>);

/// A version of an API, its kinds that live in namespaces, and its others.
const APIS: [(&str, &str, &str); 13] = [
    (
        "v1",
        "ConfigMap Endpoints PersistentVolumeClaim Pod PodTemplate Secret Service ServiceAccount",
        "Namespace Node PersistentVolume",
    ),
    (
        "admissionregistration.k8s.io/v1",
        "",
        "MutatingAdmissionPolicy MutatingAdmissionPolicyBinding \
         ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding",
    ),
    ("apiextensions.k8s.io/v1", "", "CustomResourceDefinition"),
    ("apps/v1", "Deployment ReplicaSet", ""),
    ("batch/v1", "Job", ""),
    (
        "certificates.k8s.io/v1",
        "PodCertificateRequest",
        "ClusterTrustBundle",
    ),
    ("discovery.k8s.io/v1", "EndpointSlice", ""),
    (
        "flowcontrol.apiserver.k8s.io/v1",
        "",
        "FlowSchema PriorityLevelConfiguration",
    ),
    ("networking.k8s.io/v1", "", "IPAddress ServiceCIDR"),
    (
        "resource.k8s.io/v1",
        "ResourceClaim ResourceClaimTemplate",
        "DeviceClass DeviceTaintRule ResourceSlice",
    ),
    ("scheduling.k8s.io/v1", "", "PriorityClass"),
    (
        "storage.k8s.io/v1",
        "",
        "CSINode StorageClass VolumeAttachment VolumeAttributesClass",
    ),
    ("storagemigration.k8s.io/v1", "", "StorageVersionMigration"),
];

/// When it is dropped, its namespace is deleted, and all that was [`put`](Self::put) outside of it.
pub struct Stage<'w> {
    pub world: &'w World,
    pub kubectl: Kubectl,
    /// The name of the namespace. No other spec uses this name for anything.
    pub name: String,
    to_delete: RefCell<Vec<String>>,
}

impl<'w> Stage<'w> {
    pub fn new(world: &'w World, name: String) -> Result<Self> {
        let to_delete = RefCell::new(vec![format!("/api/v1/namespaces/{name}")]);
        Ok(Self {
            world,
            kubectl: world.namespace(&name)?,
            name,
            to_delete,
        })
    }

    /// The objects of a built-in kind: those of the namespace, if it has such.
    pub fn all(&self, kind: &str) -> Collection {
        let is_among = |kinds: &str| kinds.split(' ').any(|known| known == kind);
        let (version, inside, _) = APIS
            .iter()
            .find(|api| is_among(api.1) || is_among(api.2))
            .expect("the kind is among the APIS");
        Collection::new(
            &self.kubectl.api,
            version,
            kind,
            is_among(inside).then_some(self.name.as_str()),
        )
    }

    /// Creates an object that lasts no longer than the stage.
    pub fn put(&self, kind: &str, name: &str, mut object: Value) -> Result<Value> {
        let all = self.all(kind);
        object["metadata"]["name"] = name.into();
        if all.namespace.is_none() {
            self.to_delete.borrow_mut().push(all.path(name));
        }
        all.create(&object)
    }

    /// A pod whose one container, `main`, runs a script in busybox.
    pub fn pod(&self, script: &str) -> Result<Value> {
        let container = json!({ "name": "main", "image": self.world.image("busybox:1")?, "command": ["sh", "-c", script] });
        Ok(json!({ "spec": { "terminationGracePeriodSeconds": 0, "containers": [container] } }))
    }

    /// Creates the pod, and returns it as it is when it has become ready.
    pub fn start(&self, name: &str, pod: Value) -> Result<Value> {
        self.put("Pod", name, pod)?;
        self.all("Pod").until(name, |pod| is_true(pod, "Ready"))
    }

    /// What a script prints in a container, which has to end well.
    pub fn shell(&self, pod: &str, container: &str, script: &str) -> Result<String> {
        const OUTPUT: u8 = 1;
        const OUTCOME: u8 = 3;
        let escaped: String = script.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let query = format!(
            "container={container}&stdout=true&stderr=true&command=sh&command=-ec&command={escaped}"
        );
        let path = self.all("Pod").path(&format!("{pod}/exec?{query}"));
        let frames: Vec<_> = websocket(&self.kubectl.api, &path, "v5.channel.k8s.io", &[])?
            .into_iter()
            .map(Message::into_data)
            .collect();
        let said = |channel: u8| -> String {
            frames
                .iter()
                .filter_map(|frame| frame.strip_prefix(&[channel]))
                .map(String::from_utf8_lossy)
                .collect()
        };
        if said(OUTCOME).contains("Success") {
            Ok(said(OUTPUT))
        } else {
            Err(format!("{script}: {frames:?}").into())
        }
    }
}

impl Drop for Stage<'_> {
    fn drop(&mut self) {
        for path in self.to_delete.borrow().iter().rev() {
            // The spec may have deleted it itself.
            let _ = self.kubectl.api.call("DELETE", path, None);
        }
    }
}
