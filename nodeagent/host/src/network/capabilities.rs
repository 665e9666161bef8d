//! What plugins are told of a pod if they declare the capability
//! (<https://www.cni.dev/docs/conventions/>).

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_formats::quantity::Quantity;
use serde_json::{Map, Value, json};

/// The valid bandwidth limits in bits per second, the same as the kubelet's.
const RATES: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

pub struct Capabilities<'a> {
    pub annotations: &'a BTreeMap<String, String>,
    /// Servers, searches and options.
    pub dns: [&'a [String]; 3],
    pub cgroup: &'a str,
    /// The node's podCIDRs.
    pub subnets: &'a [IpNet],
    /// The pod asks for these addresses.
    pub addresses: &'a [IpAddr],
}

impl Capabilities<'_> {
    /// Returns the CNI capability arguments, keyed by name, as containerd passes them.
    pub fn values(&self) -> Map<String, Value> {
        let [servers, searches, options] = self.dns;
        let mut values = Map::new();
        values.insert(
            "dns".into(),
            json!({ "servers": servers, "searches": searches, "options": options }),
        );
        values.insert("cgroupPath".into(), self.cgroup.into());
        values.insert(
            "io.kubernetes.cri.pod-annotations".into(),
            json!(self.annotations),
        );
        if !self.subnets.is_empty() {
            values.insert(
                "ipRanges".into(),
                self.subnets
                    .iter()
                    .map(|subnet| json!([{ "subnet": subnet }]))
                    .collect(),
            );
        }
        if !self.addresses.is_empty() {
            values.insert("ips".into(), json!(self.addresses));
        }
        values
    }

    /// None if the pod asks for no limit.
    pub fn bandwidth(&self) -> Result<Option<Value>, String> {
        let mut limits = Map::new();
        for direction in ["ingress", "egress"] {
            let name = format!("kubernetes.io/{direction}-bandwidth");
            let Some(text) = self.annotations.get(&name) else {
                continue;
            };
            let rate = text
                .parse::<Quantity>()
                .ok()
                .map(|rate| rate.value())
                .filter(|rate| RATES.contains(rate));
            let rate = rate
                .ok_or_else(|| format!("the annotation {name} must be a quantity from 1k to 1P"))?;
            limits.insert(format!("{direction}Rate"), rate.into());
            // One second's worth, and at least a jumbo frame. containerd's is so large that
            // megabytes pass before a limit holds.
            limits.insert(
                format!("{direction}Burst"),
                rate.clamp(1 << 17, u32::MAX.into()).into(),
            );
        }
        Ok((!limits.is_empty()).then_some(limits.into()))
    }
}
