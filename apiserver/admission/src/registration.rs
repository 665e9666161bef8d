//! The list of admission plugins, under upstream's names and in upstream's order. A plugin runs
//! only if it is in this list.

use std::sync::Arc;

use apiserver_pipeline::Plugin;

use super::always_deny::AlwaysDeny;
use super::always_pull_images::AlwaysPullImages;
use super::certificate_approval::CertificateApproval;
use super::certificate_signing::CertificateSigning;
use super::certificate_subject_restriction::CertificateSubjectRestriction;
use super::cluster_trust_bundle_attest::ClusterTrustBundleAttest;
use super::configuration::Configuration;
use super::default_ingress_class::DefaultIngressClass;
use super::default_storage_class::DefaultStorageClass;
use super::default_toleration_seconds::DefaultTolerationSeconds;
use super::deny_service_external_ips::DenyServiceExternalIps;
use super::event_rate_limit::EventRateLimit;
use super::extended_resource_toleration::ExtendedResourceToleration;
use super::hard_anti_affinity::LimitPodHardAntiAffinityTopology;
use super::image_policy_webhook::ImagePolicyWebhook;
use super::limit_ranger::LimitRanger;
use super::mutating_admission_policy::MutatingAdmissionPolicy;
use super::mutating_admission_webhook::MutatingAdmissionWebhook;
use super::namespace_auto_provision::NamespaceAutoProvision;
use super::namespace_exists::NamespaceExists;
use super::namespace_lifecycle::NamespaceLifecycle;
use super::node_restriction::NodeRestriction;
use super::owner_references::OwnerReferencesPermissionEnforcement;
use super::persistent_volume_claim_resize::PersistentVolumeClaimResize;
use super::pod_certificate_signing::PodCertificateSigning;
use super::pod_node_selector::PodNodeSelector;
use super::pod_security::PodSecurity;
use super::pod_toleration_restriction::PodTolerationRestriction;
use super::pod_topology_labels::PodTopologyLabels;
use super::priority::Priority;
use super::resource_quota::ResourceQuota;
use super::role_escalation::RoleEscalation;
use super::runtime_class::RuntimeClass;
use super::service_account::ServiceAccount;
use super::storage_object_in_use_protection::StorageObjectInUseProtection;
use super::taint_nodes_by_condition::TaintNodesByCondition;
use super::undeleted_claim::UndeletedClaim;
use super::validating_admission_policy::ValidatingAdmissionPolicy;
use super::validating_admission_webhook::ValidatingAdmissionWebhook;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Runs {
    ByDefault,
    IfEnabled,
    /// Upstream has no such plugin, so no flag can name it.
    Always,
}

type Built = Result<Arc<dyn Plugin>, String>;

pub(super) enum Build {
    Plain(fn() -> Arc<dyn Plugin>),
    Configured(fn(Option<&Configuration>) -> Built),
}

use Build::{Configured, Plain};
use Runs::{Always, ByDefault, IfEnabled};

pub(super) const PLUGINS: &[(&str, Runs, Build)] = &[
    (
        "NamespaceAutoProvision",
        IfEnabled,
        Plain(|| Arc::new(NamespaceAutoProvision)),
    ),
    (
        "NamespaceLifecycle",
        ByDefault,
        Plain(|| Arc::new(NamespaceLifecycle)),
    ),
    (
        "NamespaceExists",
        IfEnabled,
        Plain(|| Arc::new(NamespaceExists)),
    ),
    (
        "LimitPodHardAntiAffinityTopology",
        IfEnabled,
        Plain(|| Arc::new(LimitPodHardAntiAffinityTopology)),
    ),
    ("LimitRanger", ByDefault, Plain(|| Arc::new(LimitRanger))),
    (
        "ServiceAccount",
        ByDefault,
        Plain(|| Arc::new(ServiceAccount)),
    ),
    (
        "NodeRestriction",
        ByDefault,
        Plain(|| Arc::new(NodeRestriction)),
    ),
    (
        "TaintNodesByCondition",
        ByDefault,
        Plain(|| Arc::new(TaintNodesByCondition)),
    ),
    (
        "AlwaysPullImages",
        IfEnabled,
        Plain(|| Arc::new(AlwaysPullImages)),
    ),
    (
        "ImagePolicyWebhook",
        IfEnabled,
        Configured(|given| Ok(Arc::new(ImagePolicyWebhook::new(given)?))),
    ),
    (
        "PodSecurity",
        ByDefault,
        Configured(|given| Ok(Arc::new(PodSecurity::new(given)?))),
    ),
    (
        "PodNodeSelector",
        IfEnabled,
        Configured(|given| Ok(Arc::new(PodNodeSelector::new(given)?))),
    ),
    ("Priority", ByDefault, Plain(|| Arc::new(Priority))),
    (
        "DefaultTolerationSeconds",
        ByDefault,
        Plain(|| Arc::new(DefaultTolerationSeconds)),
    ),
    (
        "PodTolerationRestriction",
        IfEnabled,
        Configured(|given| Ok(Arc::new(PodTolerationRestriction::new(given)?))),
    ),
    (
        "EventRateLimit",
        IfEnabled,
        Configured(|given| Ok(Arc::new(EventRateLimit::new(given)?))),
    ),
    (
        "ExtendedResourceToleration",
        IfEnabled,
        Plain(|| Arc::new(ExtendedResourceToleration)),
    ),
    (
        "DefaultStorageClass",
        ByDefault,
        Plain(|| Arc::new(DefaultStorageClass)),
    ),
    ("UndeletedClaim", Always, Plain(|| Arc::new(UndeletedClaim))),
    (
        "StorageObjectInUseProtection",
        ByDefault,
        Plain(|| Arc::new(StorageObjectInUseProtection)),
    ),
    (
        "OwnerReferencesPermissionEnforcement",
        IfEnabled,
        Plain(|| Arc::new(OwnerReferencesPermissionEnforcement)),
    ),
    (
        "PersistentVolumeClaimResize",
        ByDefault,
        Plain(|| Arc::new(PersistentVolumeClaimResize)),
    ),
    ("RuntimeClass", ByDefault, Plain(|| Arc::new(RuntimeClass))),
    (
        "CertificateApproval",
        ByDefault,
        Plain(|| Arc::new(CertificateApproval)),
    ),
    (
        "CertificateSigning",
        ByDefault,
        Plain(|| Arc::new(CertificateSigning)),
    ),
    (
        "ClusterTrustBundleAttest",
        ByDefault,
        Plain(|| Arc::new(ClusterTrustBundleAttest)),
    ),
    (
        "PodCertificateSigning",
        Always,
        Plain(|| Arc::new(PodCertificateSigning)),
    ),
    (
        "CertificateSubjectRestriction",
        ByDefault,
        Plain(|| Arc::new(CertificateSubjectRestriction)),
    ),
    (
        "DefaultIngressClass",
        ByDefault,
        Plain(|| Arc::new(DefaultIngressClass)),
    ),
    (
        "DenyServiceExternalIPs",
        IfEnabled,
        Plain(|| Arc::new(DenyServiceExternalIps)),
    ),
    (
        "PodTopologyLabels",
        ByDefault,
        Plain(|| Arc::new(PodTopologyLabels)),
    ),
    (
        "MutatingAdmissionPolicy",
        ByDefault,
        Plain(|| Arc::new(MutatingAdmissionPolicy::default())),
    ),
    (
        "MutatingAdmissionWebhook",
        ByDefault,
        Plain(|| Arc::new(MutatingAdmissionWebhook::default())),
    ),
    (
        "ValidatingAdmissionPolicy",
        ByDefault,
        Plain(|| Arc::new(ValidatingAdmissionPolicy::default())),
    ),
    (
        "ValidatingAdmissionWebhook",
        ByDefault,
        Plain(|| Arc::new(ValidatingAdmissionWebhook::default())),
    ),
    (
        "ResourceQuota",
        ByDefault,
        Plain(|| Arc::new(ResourceQuota)),
    ),
    ("RoleEscalation", Always, Plain(|| Arc::new(RoleEscalation))),
    ("AlwaysDeny", IfEnabled, Plain(|| Arc::new(AlwaysDeny))),
];

/// Upstream's plugins that do nothing, or that belong to features which this server lacks. Flags
/// may name them, so that a command line written for kube-apiserver works.
pub(super) const WITHOUT_EFFECT: [&str; 6] = [
    "AlwaysAdmit",
    "JobValidation",
    "NodeDeclaredFeatureValidator",
    "PodGroupProtection",
    "PodGroupWorkloadExists",
    "PodResizeValidator",
];

/// The error names the plugins that there are.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    let plugins = PLUGINS
        .iter()
        .filter(|(_, runs, _)| *runs != Always)
        .map(|(name, ..)| *name);
    let mut known: Vec<&str> = plugins.chain(WITHOUT_EFFECT).collect();
    if known.contains(&name) {
        return Ok(());
    }
    known.sort_unstable();
    Err(format!(
        "plugin {name:?} is unknown; the plugins are {}",
        known.join(", ")
    ))
}

impl Build {
    pub fn run(&self, configuration: Option<&Configuration>) -> Built {
        match (self, configuration) {
            (Configured(build), _) => build(configuration),
            (Plain(build), None) => Ok(build()),
            (Plain(_), Some(_)) => {
                Err("this plugin takes no configuration: remove its entry".to_owned())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_are_listed_under_their_own_names() {
        for (name, runs, build) in PLUGINS {
            match build.run(None) {
                Ok(plugin) => assert_eq!(plugin.name(), *name),
                Err(problem) => assert!(*runs == IfEnabled, "{name}: {problem}"),
            }
        }
    }
}
