//! The rules of a Service's addresses and their families.

use std::collections::HashSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use super::holdings::{has_cluster_ip, is_headless};
use super::lifecycle::{families_of, is_headless_without_selector};
use crate::fields::Fields;
use crate::validation::{Errors, Path, ips};

const FAMILIES: &[&str] = &["IPv4", "IPv6"];
const POLICIES: &[&str] = &["PreferDualStack", "RequireDualStack", "SingleStack"];

/// Whether this cluster, which has one range of addresses for services, can serve the families that a service asks for.
pub fn validate_for_cluster(spec: &Value, range: IpNet, errors: &mut Errors) {
    let path = Path::root("spec");
    let (policy, policy_path) = (spec.text("ipFamilyPolicy"), path.child("ipFamilyPolicy"));
    let families: Vec<&str> = spec.strings("ipFamilies").collect();
    if !has_cluster_ip(spec) || !families.iter().all(|family| FAMILIES.contains(family)) {
        return;
    }
    if policy == "SingleStack" && families.len() > 1 {
        let detail = "must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified";
        errors.invalid(&policy_path, policy, detail);
        return;
    }
    if is_headless_without_selector(spec) {
        return;
    }
    if policy == "RequireDualStack" {
        errors.invalid(&policy_path, policy, "this cluster is not configured for dual-stack services");
    }
    for (index, family) in families.iter().enumerate().filter(|(_, family)| **family != families_of(range)[0]) {
        errors.invalid(&path.child("ipFamilies").index(index), *family, "not configured on this cluster");
    }
}

pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let ips: Vec<&str> = spec.strings("clusterIPs").collect();
    let families: Vec<&str> = spec.strings("ipFamilies").collect();
    let ips_path = path.child("clusterIPs");
    let shown = || spec.sub("clusterIPs").clone();
    match (spec.text("clusterIP"), ips.first()) {
        ("", Some(_)) => errors.invalid(&ips_path, shown(), "must be empty when `clusterIP` is not specified"),
        ("", None) => {}
        (_, None) => errors.required(&ips_path, ""),
        (single, Some(first)) if single != *first => {
            errors.invalid(&ips_path, shown(), "first value must match `clusterIP`");
        }
        _ => {}
    }
    let families_path = path.child("ipFamilies");
    let mut seen = HashSet::new();
    for (index, family) in families.iter().enumerate() {
        if !FAMILIES.contains(family) {
            errors.not_supported(&families_path.index(index), *family, FAMILIES);
        }
        if !seen.insert(family) {
            errors.duplicate(&families_path.index(index), *family);
        }
    }
    if spec.present("ipFamilyPolicy") && !POLICIES.contains(&spec.text("ipFamilyPolicy")) {
        errors.not_supported(&path.child("ipFamilyPolicy"), spec.text("ipFamilyPolicy"), POLICIES);
    }

    let before = errors.len();
    for (index, address) in ips.iter().enumerate() {
        if index == 0 && *address == "None" {
            if ips.len() > 1 {
                errors.invalid(&ips_path, shown(), "'None' must be the first and only value");
            }
            continue;
        }
        ips::ip(address, &ips_path.index(index), errors);
    }
    if ips.len() > 2 {
        errors.invalid(&ips_path, shown(), "may only hold up to 2 values");
    }
    if errors.len() > before || is_headless(spec) {
        return;
    }
    let family_of = |address: &str| match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(_)) => "IPv6",
        _ => "IPv4",
    };
    if ips.len() > 1 && family_of(ips[0]) == family_of(ips[1]) {
        errors.invalid(&ips_path, shown(), "may specify no more than one IP for each IP family");
    }
    for (index, (address, family)) in ips.iter().zip(&families).enumerate() {
        if family_of(address) != *family {
            let detail = format!("expected an {family} value as indicated by `ipFamilies[{index}]`");
            errors.invalid(&ips_path.index(index), *address, detail);
        }
    }
}
