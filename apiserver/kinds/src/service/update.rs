//! What may change of a Service, and its status.

use std::net::IpAddr;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, ips, names};
use serde_json::Value;

use super::families::is_reduced;
use super::holdings::is_headless;
use super::lifecycle::needs_health_check;

/// An address and a family stay once they are given, except from, to and among ExternalName.
pub fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::root("spec");
    if new.text("type") == "ExternalName" || old.text("type") == "ExternalName" {
        return;
    }
    if needs_health_check(new)
        && needs_health_check(old)
        && new.sub("healthCheckNodePort") != old.sub("healthCheckNodePort")
    {
        errors.forbidden(&path.child("healthCheckNodePort"), "field is immutable");
    }
    if old.text("type") == "LoadBalancer"
        && new.text("type") == "LoadBalancer"
        && new.sub("loadBalancerClass") != old.sub("loadBalancerClass")
    {
        errors.invalid(
            &path.child("loadBalancerClass"),
            new.sub("loadBalancerClass").clone(),
            "may not change once set",
        );
    }
    for (list, what) in [("clusterIPs", "cluster IP"), ("ipFamilies", "IP family")] {
        if new.text("ipFamilyPolicy") != "SingleStack" && is_reduced(new, old, list) {
            let detail = format!("must be 'SingleStack' to release the secondary {what}");
            errors.invalid(
                &path.child("ipFamilyPolicy"),
                new.text("ipFamilyPolicy"),
                detail,
            );
        }
    }
    if is_headless(new) && is_headless(old) {
        return;
    }
    let (now, before) = (new.items("clusterIPs"), old.items("clusterIPs"));
    let ips = path.child("clusterIPs");
    let shown = || new.sub("clusterIPs").clone();
    if now.is_empty() && !before.is_empty() {
        errors.invalid(&ips.index(0), shown(), "primary clusterIP can not be unset");
    }
    for (index, _) in now
        .iter()
        .zip(before)
        .enumerate()
        .filter(|(_, (now, before))| now != before)
    {
        errors.invalid(&ips.index(index), shown(), "may not change once set");
    }
    if is_headless(new) != is_headless(old) {
        return;
    }
    let (now, before) = (new.items("ipFamilies"), old.items("ipFamilies"));
    if let (Some(first), Some(known)) = (now.first(), before.first())
        && first != known
    {
        let families = path.child("ipFamilies");
        errors.invalid(
            &families.index(0),
            new.sub("ipFamilies").clone(),
            "may not change once set",
        );
    }
}

pub fn validate_load_balancer(service: &Value, errors: &mut Errors) {
    let status = Path::root("status");
    let balancer = status.child("loadBalancer");
    let path = balancer.child("ingress");
    let ingresses = service.at(&["status", "loadBalancer"]).items("ingress");
    if !ingresses.is_empty() && service.sub("spec").text("type") != "LoadBalancer" {
        errors.forbidden(&path, "may only be used when `spec.type` is 'LoadBalancer'");
        return;
    }
    for (index, ingress) in ingresses.iter().enumerate() {
        let path = path.index(index);
        let (address, mode, hostname) = (
            ingress.text("ip"),
            ingress.text("ipMode"),
            ingress.text("hostname"),
        );
        if !address.is_empty() {
            ips::ip(address, &path.child("ip"), errors);
        }
        match (ingress.present("ipMode"), address.is_empty()) {
            (false, false) => {
                errors.required(&path.child("ipMode"), "must be specified when `ip` is set")
            }
            (true, true) => errors.forbidden(
                &path.child("ipMode"),
                "may not be specified when `ip` is not set",
            ),
            (true, false) if !["Proxy", "VIP"].contains(&mode) => {
                errors.not_supported(&path.child("ipMode"), mode, &["Proxy", "VIP"]);
            }
            _ => {}
        }
        if !hostname.is_empty() {
            errors.messages(
                &path.child("hostname"),
                hostname,
                names::dns1123_subdomain(hostname),
            );
            if hostname.parse::<IpAddr>().is_ok() {
                errors.invalid(
                    &path.child("hostname"),
                    hostname,
                    "must be a DNS name, not an IP address",
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_address_stays() {
        let check = |new: Value, old: Value| {
            let mut errors = Errors::new();
            validate(&new, &old, &mut errors);
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        };
        let with = |ip: &str| json!({"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip]});
        assert!(check(with("10.0.0.1"), with("10.0.0.1")).is_empty());
        assert_eq!(
            check(with("10.0.0.2"), with("10.0.0.1")),
            ["spec.clusterIPs[0]: Invalid value: [\"10.0.0.2\"]: may not change once set"]
        );
        assert!(check(json!({"type": "ExternalName"}), with("10.0.0.1")).is_empty());
    }
}
