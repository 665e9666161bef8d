//! Node ports at 127.0.0.1.
//!
//! Their packets come from a loopback address, which Linux routes to a pod only with
//! `route_localnet`. That setting also lets a neighbor reach all that listens on loopback
//! (CVE-2020-8558), so it is on only while [`rules`] are in force.

use std::io;

use ipnet::IpNet;
use keelson_nftables::fields::{ip, meta};
use keelson_nftables::{Data, Rule, Verdict};

const SETTING: &str = "/proc/sys/net/ipv4/conf/all/route_localnet";

pub fn is_routed() -> bool {
    std::fs::read(SETTING).is_ok_and(|value| value.trim_ascii() == b"1")
}

pub fn set_routed(is_routed: bool) -> io::Result<()> {
    keelson_files::overwrite(SETTING, if is_routed { "1" } else { "0" })
}

/// Returns the rules that drop what arrives from a link with a loopback address. They must come
/// before NAT, which gives such an address to the pods' replies.
pub fn rules() -> Vec<Rule> {
    let loopback: IpNet = "127.0.0.0/8".parse().expect("a network");
    let drop = |field| {
        let from_link = Rule::new().is_not(meta::IIFNAME, Data::interface("lo"));
        from_link.within(field, loopback).verdict(Verdict::Drop)
    };
    vec![drop(ip::DADDR), drop(ip::SADDR)]
}
