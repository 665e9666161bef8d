//! The rules of a Service's addresses and their families.

use std::collections::HashSet;
use std::net::IpAddr;

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, ips};
use ipnet::IpNet;
use serde_json::{Value, json};

use super::holdings::{has_cluster_ip, is_headless};
use super::lifecycle::is_headless_without_selector;

const FAMILIES: &[&str] = &["IPv4", "IPv6"];
const POLICIES: &[&str] = &["PreferDualStack", "RequireDualStack", "SingleStack"];

pub fn of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

fn is_configured(family: &str, ranges: &[IpNet]) -> bool {
    ranges.iter().any(|range| of(range.addr()) == family)
}

/// Whether an update takes the secondary entry from this list. A writer who leaves the list out
/// does not.
pub fn is_reduced(spec: &Value, before: &Value, list: &str) -> bool {
    (1..before.items(list).len()).contains(&spec.items(list).len())
}

/// Completes `ipFamilyPolicy` and `ipFamilies` as upstream's `initIPFamilyFields` does. `before` is
/// null on creation. What contradicts itself or the cluster is left as it was written, for
/// validation to reject.
pub fn default(spec: &mut Value, before: &Value, ranges: &[IpNet]) {
    const LISTS: [&str; 2] = ["clusterIPs", "ipFamilies"];
    if !has_cluster_ip(spec) {
        return;
    }
    // Such a Service does not gain an address just because the cluster has gained a family.
    let is_unchanged = |field: &&str| spec.sub(field) == before.sub(field);
    if spec.text("ipFamilyPolicy") == "PreferDualStack"
        && ["type", "ipFamilyPolicy"]
            .iter()
            .chain(&LISTS)
            .all(is_unchanged)
    {
        return;
    }
    // With neither addresses nor endpoints of the cluster's making, it may be of both families in
    // any cluster.
    let is_free = is_headless_without_selector(spec);
    let policy = match before.text("ipFamilyPolicy") {
        "" if is_free => "RequireDualStack",
        "" => "SingleStack",
        before => before,
    };
    spec.put_if_absent("ipFamilyPolicy", policy);
    let is_single = spec.text("ipFamilyPolicy") == "SingleStack";
    for list in LISTS {
        match spec.items(list) {
            [primary, _] if is_single && spec.sub(list) == before.sub(list) => {
                spec.put(list, json!([primary]))
            }
            [_, _] if is_single => return,
            _ if !is_single && is_reduced(spec, before, list) => return,
            _ => {}
        }
    }
    let mut families = spec.items("ipFamilies").to_vec();
    for address in spec
        .strings("clusterIPs")
        .skip(families.len())
        .map_while(|address| address.parse().ok())
    {
        if !is_configured(of(address), ranges) {
            return;
        }
        families.push(of(address).into());
    }
    if families.is_empty() {
        families.extend(ranges.first().map(|primary| of(primary.addr()).into()));
    }
    if !is_single && families.len() == 1 && (is_free || ranges.len() == 2) {
        families.push(
            if families[0] == "IPv4" {
                "IPv6"
            } else {
                "IPv4"
            }
            .into(),
        );
    }
    spec.put("ipFamilies", families);
}

/// Whether the cluster's ranges can serve the families that a service asks for.
pub fn validate_for_cluster(spec: &Value, ranges: &[IpNet], errors: &mut Errors) {
    let path = Path::root("spec");
    let (policy, policy_path) = (spec.text("ipFamilyPolicy"), path.child("ipFamilyPolicy"));
    let families: Vec<&str> = spec.strings("ipFamilies").collect();
    if !has_cluster_ip(spec) || !families.iter().all(|family| FAMILIES.contains(family)) {
        return;
    }
    let before = errors.len();
    for (list, what) in [("clusterIPs", "cluster IPs"), ("ipFamilies", "IP families")] {
        if policy == "SingleStack" && spec.items(list).len() == 2 {
            let detail = format!(
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified"
            );
            errors.invalid(&policy_path, policy, detail);
        }
    }
    for (index, address) in spec.strings("clusterIPs").enumerate().skip(families.len()) {
        if let Some(family) = address
            .parse()
            .ok()
            .map(of)
            .filter(|family| !is_configured(family, ranges))
        {
            let detail = format!("{family} is not configured on this cluster");
            errors.invalid(
                &path.child("clusterIPs").index(index),
                spec.sub("clusterIPs").clone(),
                detail,
            );
        }
    }
    if errors.len() > before || is_headless_without_selector(spec) {
        return;
    }
    if policy == "RequireDualStack" && ranges.len() < 2 {
        errors.invalid(
            &policy_path,
            policy,
            "this cluster is not configured for dual-stack services",
        );
    }
    for (index, family) in families
        .iter()
        .enumerate()
        .filter(|(_, family)| !is_configured(family, ranges))
    {
        errors.invalid(
            &path.child("ipFamilies").index(index),
            *family,
            "not configured on this cluster",
        );
    }
}

pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let ips: Vec<&str> = spec.strings("clusterIPs").collect();
    let families: Vec<&str> = spec.strings("ipFamilies").collect();
    let ips_path = path.child("clusterIPs");
    let shown = || spec.sub("clusterIPs").clone();
    match (spec.text("clusterIP"), ips.first()) {
        ("", Some(_)) => errors.invalid(
            &ips_path,
            shown(),
            "must be empty when `clusterIP` is not specified",
        ),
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
        errors.not_supported(
            &path.child("ipFamilyPolicy"),
            spec.text("ipFamilyPolicy"),
            POLICIES,
        );
    }

    let before = errors.len();
    for (index, address) in ips.iter().enumerate() {
        if index == 0 && *address == "None" {
            if ips.len() > 1 {
                errors.invalid(
                    &ips_path,
                    shown(),
                    "'None' must be the first and only value",
                );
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
    let family_of = |address: &str| address.parse().map_or("IPv4", of);
    if ips.len() > 1 && family_of(ips[0]) == family_of(ips[1]) {
        errors.invalid(
            &ips_path,
            shown(),
            "may specify no more than one IP for each IP family",
        );
    }
    for (index, (address, family)) in ips.iter().zip(&families).enumerate() {
        if family_of(address) != *family {
            let detail =
                format!("expected an {family} value as indicated by `ipFamilies[{index}]`");
            errors.invalid(&ips_path.index(index), *address, detail);
        }
    }
}
