//! The kinds that became stable after Kubernetes 1.36.
//!
//! A build can have only one version of k8s-openapi's types, and those of 1.36 are in released signatures. An API server of an earlier
//! release responds to requests for these kinds with 404.

use k8s_openapi::api::certificates::v1beta1::{ClusterTrustBundleSpec, PodCertificateRequestStatus};
use k8s_openapi::api::resource::v1::DeviceTaint;
use k8s_openapi::api::resource::v1beta2::{DeviceTaintRuleStatus, DeviceTaintSelector};
use k8s_openapi::api::storagemigration::v1beta1::{StorageVersionMigrationSpec, StorageVersionMigrationStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};

use crate::declare::{is_default, kind, structs};

structs! {
    ClusterTrustBundle { api_version: String, kind: String, metadata: ObjectMeta, spec: ClusterTrustBundleSpec }

    DeviceTaintRule { api_version: String, kind: String, metadata: ObjectMeta, spec: DeviceTaintRuleSpec, status: DeviceTaintRuleStatus }
    DeviceTaintRuleSpec { device_selector: Option<DeviceTaintSelector>, taint: DeviceTaint }

    // The node agent writes the spec and never reads it.
    PodCertificateRequest {
        api_version: String,
        kind: String,
        metadata: ObjectMeta,
        spec: serde_json::Value,
        status: PodCertificateRequestStatus
    }

    StorageVersionMigration {
        api_version: String,
        kind: String,
        metadata: ObjectMeta,
        spec: StorageVersionMigrationSpec,
        status: StorageVersionMigrationStatus
    }
}

kind!(ClusterTrustBundle, "certificates.k8s.io", "clustertrustbundles", ClusterResourceScope);
kind!(DeviceTaintRule, "resource.k8s.io", "devicetaintrules", ClusterResourceScope);
kind!(PodCertificateRequest, "certificates.k8s.io", "podcertificaterequests", NamespaceResourceScope);
kind!(StorageVersionMigration, "storagemigration.k8s.io", "storageversionmigrations", ClusterResourceScope);
