//! The built-in kinds, one module each, as entries of the registry.
//!
//! A module says what is special about its kind: names as upstream's discovery shows them, columns,
//! selectable fields, and a strategy with defaults, preparation and rules. Error texts are
//! upstream's.

#![forbid(unsafe_code)]

mod admission_checks;
mod admission_policy;
pub mod api_service;
mod certificate_signing_request;
mod cluster_role;
mod cluster_role_binding;
mod cluster_trust_bundle;
mod component_status;
mod config_map;
mod controller_revision;
mod cron_job;
mod csi_driver;
mod csi_node;
mod csi_storage_capacity;
pub mod custom_resource_definition;
mod daemon_set;
mod deployment;
mod device_class;
mod device_taint_rule;
mod endpoint_slice;
pub mod endpoints;
mod event;
mod events_event;
mod flow_schema;
mod horizontal_pod_autoscaler;
mod horizontal_pod_autoscaler_v1;
mod ingress;
mod ingress_class;
pub mod ip_address;
mod job;
mod lease;
mod limit_range;
pub mod mutating_admission_policy;
mod mutating_admission_policy_binding;
mod mutating_webhook_configuration;
mod namespace;
mod network_policy;
mod node;
mod persistent_volume;
mod persistent_volume_claim;
pub mod pod;
mod pod_certificate_request;
mod pod_disruption_budget;
mod pod_template;
mod policy_checks;
pub mod priority_class;
mod priority_level_configuration;
mod replica_set;
mod replicas;
mod replication_controller;
mod resource_claim;
mod resource_claim_template;
mod resource_quota;
mod resource_slice;
mod role;
mod role_binding;
mod runtime_class;
mod secret;
pub mod service;
mod service_account;
mod service_cidr;
mod signers;
mod stateful_set;
mod storage_class;
mod storage_version_migration;
mod validating_admission_policy;
mod validating_admission_policy_binding;
mod validating_webhook_configuration;
mod virtual_kinds;
mod volume_attachment;
mod volume_attributes_class;
mod webhook_configuration;

use apiserver_registry::Kind;

/// Every built-in kind. A new module is served once it is in this list.
pub fn all() -> Vec<Kind> {
    let stored = vec![
        api_service::kind(),
        certificate_signing_request::kind(),
        cluster_role::kind(),
        cluster_role_binding::kind(),
        cluster_trust_bundle::kind(),
        component_status::kind(),
        config_map::kind(),
        controller_revision::kind(),
        cron_job::kind(),
        csi_driver::kind(),
        csi_node::kind(),
        csi_storage_capacity::kind(),
        custom_resource_definition::kind(),
        daemon_set::kind(),
        deployment::kind(),
        device_class::kind(),
        device_taint_rule::kind(),
        endpoint_slice::kind(),
        endpoints::kind(),
        event::kind(),
        events_event::kind(),
        flow_schema::kind(),
        horizontal_pod_autoscaler::kind(),
        horizontal_pod_autoscaler_v1::kind(),
        ingress::kind(),
        ingress_class::kind(),
        ip_address::kind(),
        job::kind(),
        lease::kind(),
        limit_range::kind(),
        mutating_admission_policy::kind(),
        mutating_admission_policy_binding::kind(),
        mutating_webhook_configuration::kind(),
        namespace::kind(),
        network_policy::kind(),
        node::kind(),
        persistent_volume::kind(),
        persistent_volume_claim::kind(),
        pod::kind(),
        pod_certificate_request::kind(),
        pod_disruption_budget::kind(),
        pod_template::kind(),
        priority_class::kind(),
        priority_level_configuration::kind(),
        replica_set::kind(),
        replication_controller::kind(),
        resource_claim::kind(),
        resource_claim_template::kind(),
        resource_quota::kind(),
        resource_slice::kind(),
        role::kind(),
        role_binding::kind(),
        runtime_class::kind(),
        secret::kind(),
        service::kind(),
        service_account::kind(),
        service_cidr::kind(),
        stateful_set::kind(),
        storage_class::kind(),
        storage_version_migration::kind(),
        validating_admission_policy::kind(),
        validating_admission_policy_binding::kind(),
        validating_webhook_configuration::kind(),
        volume_attachment::kind(),
        volume_attributes_class::kind(),
    ];
    stored.into_iter().chain(virtual_kinds::all()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    #[test]
    fn every_kind_has_a_resource_of_its_own() {
        let kinds = super::all();
        let mut seen = HashSet::new();
        let mut keys = HashSet::new();
        for kind in &kinds {
            let key = (
                kind.group.clone(),
                kind.version.clone(),
                kind.resource.clone(),
            );
            assert!(seen.insert(key), "{kind:?} is there twice");
            let is_stored = kind.has_own_storage();
            assert!(
                !is_stored || keys.insert(kind.storage_prefix.clone()),
                "{kind:?} shares its place in the store"
            );
            assert!(
                kind.storage_prefix.starts_with("/registry/") && kind.storage_prefix.ends_with('/')
            );
        }
    }

    #[test]
    fn every_module_with_a_kind_is_there() {
        let names: Vec<String> = super::all()
            .iter()
            .map(|kind| kind.kind.to_string())
            .collect();
        for name in ["ConfigMap", "Pod", "Service", "Deployment"] {
            assert!(
                names.iter().any(|known| known == name),
                "{name} is not among {names:?}"
            );
        }
    }
}
