//! Warnings of Keelson's own controllers that only an event tells, while the object is still as they found it.

use serde_json::Value;

use super::finding::Cause;
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{EVENTS, Ref, last_written};

/// Reasons for states that last. Others come and go with every start of a pod, or are found in a status.
const LASTING: [&str; 15] = [
    "CertManagerNotInstalled",
    "CertificateFailed",
    "DNSConfigForming",
    "InvalidAnnotation",
    "InvalidIPAddress",
    "InvalidSelector",
    "MissingClusterDNS",
    "MultiplePodDisruptionBudgets",
    "OwnerRefInvalidNamespace",
    "SelectingAll",
    "TooManyAddressesToMirror",
    "UnmanagedPods",
    "UnsupportedAnnotation",
    "VolumeFailedDelete",
    "VolumeResizeFailed",
];

/// Without what `known` has said already.
pub fn of(inquiry: &Inquiry, object: &Value, known: &[Cause]) -> Vec<Cause> {
    let this = Ref::of(object);
    if !inquiry.is_direct
        || !inquiry.may_list(EVENTS, if this.namespace.is_empty() { "default" } else { &this.namespace })
    {
        return Vec::new();
    }
    let events = inquiry.events(object);
    let is_current = |event: &&Value| match event.text("reason") {
        // It is told once, however often the object is edited afterwards.
        "UnsupportedAnnotation" => object
            .sub("metadata")
            .entries("annotations")
            .any(|(key, _)| event.text("message").contains(&format!("{key} "))),
        reason => LASTING.contains(&reason) && event.text("lastTimestamp") >= last_written(object),
    };
    let since_success = events
        .iter()
        .take_while(|event| !matches!(event.text("reason"), "CertificateIssued" | "VolumeResizeSuccessful"));
    let warnings = since_success
        .filter(|event| event.text("type") == "Warning")
        .filter(is_current)
        .map(|event| event.text("message"));
    let cause = |told: &str| {
        Cause::new("Warning", this.clone(), format!("{this} has a warning: {told}"), "correct what it names")
    };
    let is_new = |told: &&str| known.iter().all(|cause| !cause.message.contains(told.trim_end_matches('.')));
    warnings.filter(is_new).map(|told| cause(told).keyed(format!("{this} {told}")).advisory(true)).collect()
}
