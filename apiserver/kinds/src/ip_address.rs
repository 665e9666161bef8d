//! IPAddress (networking.k8s.io/v1): an address that somebody has. Those of Services are written
//! with them.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, ips, names};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

/// Where they lie in the store, each under its address.
pub const PREFIX: &str = "/registry/ipaddresses/";
pub const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";
pub const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
/// The manager of the addresses that Services have.
pub const ALLOCATOR: &str = "ipallocator.k8s.io";

pub fn kind() -> Kind {
    Kind::new("networking.k8s.io", "v1", "IPAddress", "ipaddresses")
        .cluster_scoped()
        .short_names(&["ip"])
        .storage_prefix(PREFIX)
        .with_generation()
        .columns(vec![
            cells::name_column(),
            Column::new(
                "ParentRef",
                "string",
                "Who has the address.",
                Cell::Read(|address, _| owner(address.at(&["spec", "parentRef"])).into()),
            ),
        ])
        .strategy(AddressStrategy)
}

/// `services/default/kubernetes`.
fn owner(parent: &Value) -> String {
    if parent.is_null() {
        return cells::NONE.to_owned();
    }
    let resource = match parent.text("group") {
        "" => parent.text("resource").to_owned(),
        group => format!("{}.{group}", parent.text("resource")),
    };
    let parts = [
        resource.as_str(),
        parent.text("namespace"),
        parent.text("name"),
    ];
    parts
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("/")
}

/// The address of a Service.
pub fn of_service(address: &str, namespace: &str, name: &str, now: &str) -> Value {
    let family = if address.contains(':') {
        "IPv6"
    } else {
        "IPv4"
    };
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {
            "name": address,
            "uid": uuid::Uuid::new_v4().to_string(),
            "generation": 1,
            "creationTimestamp": now,
            "labels": { FAMILY: family, MANAGED_BY: ALLOCATOR },
        },
        "spec": { "parentRef": { "resource": "services", "namespace": namespace, "name": name } },
    })
}

struct AddressStrategy;

impl Strategy for AddressStrategy {
    fn validate(&self, _context: &Context<'_>, address: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let spec = Path::root("spec");
        let path = spec.child("parentRef");
        let parent = address.at(&["spec", "parentRef"]);
        if parent.is_null() {
            errors.required(&path, "");
            return errors.into_vec();
        }
        let group = parent.text("group");
        if !group.is_empty() {
            errors.messages(&path.child("group"), group, names::dns1123_subdomain(group));
        }
        for (field, is_required) in [("resource", true), ("name", true), ("namespace", false)] {
            let (value, path) = (parent.text(field), path.child(field));
            match (value.is_empty(), is_required) {
                (true, true) => errors.required(&path, ""),
                (true, false) => {}
                (false, _) => errors.messages(&path, value, names::path_segment(value)),
            }
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        address: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let parent = |address: &Value| address.at(&["spec", "parentRef"]).clone();
        errors.immutable(
            &Path::root("spec").child("parentRef"),
            &parent(address),
            &parent(old),
        );
        errors.into_vec()
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        let mut errors = Errors::new();
        ips::canonical_ip(name, &Path::root("name"), &mut errors);
        errors
            .into_vec()
            .into_iter()
            .map(|error| error.detail)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_tells_whose_it_is() {
        let address = of_service("10.96.0.1", "default", "kubernetes", "2026-01-01T00:00:00Z");
        assert_eq!(
            owner(address.at(&["spec", "parentRef"])),
            "services/default/kubernetes"
        );
        assert_eq!(address.at(&["metadata", "labels"]).text(FAMILY), "IPv4");
        let gateway =
            json!({"group": "gateway.networking.k8s.io", "resource": "gateways", "name": "g"});
        assert_eq!(owner(&gateway), "gateways.gateway.networking.k8s.io/g");
        assert_eq!(AddressStrategy.validate_name("10.96.0.1", false), [""; 0]);
        assert_eq!(
            AddressStrategy.validate_name("10.096.0.1", false),
            ["must not have leading 0s"]
        );
    }
}
