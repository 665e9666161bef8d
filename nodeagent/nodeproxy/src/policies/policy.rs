//! A NetworkPolicy as the planner reads it.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use keelson_client::{ObjectKey, key_of};
pub use keelson_objects::network_policy::{
    Admission, Block, Direction, Namespaces, Peer, Port, Protocol, Rules,
};

#[derive(Clone, Debug)]
pub struct Policy {
    pub key: ObjectKey,
    pub uid: String,
    rules: Rules,
}

impl Policy {
    pub fn new(policy: &NetworkPolicy) -> Policy {
        let key = key_of(&policy.metadata);
        let spec =
            serde_json::to_value(&policy.spec).expect("a spec that was read from JSON is JSON");
        Policy {
            uid: policy.metadata.uid.clone().unwrap_or_default(),
            rules: Rules::new(&key.namespace, &spec),
            key,
        }
    }
}

impl std::ops::Deref for Policy {
    type Target = Rules;

    fn deref(&self) -> &Rules {
        &self.rules
    }
}
