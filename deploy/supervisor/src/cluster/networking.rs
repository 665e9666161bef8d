//! What can be chosen of a cluster's network after it was created: the NodePort range, and the parts that are left to others.
//! A machine that joins takes both from the server that lets it in.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use keelson_cli::{Error, Result};
use serde::{Deserialize, Serialize};

pub const DEFAULT_NODE_PORTS: &str = "30000-32767";
/// Where other CNI plugins install their configuration.
pub const CNI_CONFIGURATIONS: &str = "/etc/cni/net.d";
/// Where they install their binaries, and where Debian and Fedora have the reference plugins.
pub const CNI_BINARIES: &str = "/opt/cni/bin,/usr/lib/cni,/usr/libexec/cni";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    Cni,
    #[value(alias = "kube-proxy")]
    Services,
    NetworkPolicy,
    #[value(alias = "coredns")]
    Dns,
    // Never stored: it switches all parts on again.
    None,
}

impl Part {
    fn name(self) -> String {
        self.to_possible_value().expect("no value is skipped").get_name().to_owned()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Networking {
    /// `FIRST-LAST`, if it is not the default.
    pub node_ports: Option<String>,
    pub disabled: BTreeSet<Part>,
}

impl Networking {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn has(&self, part: Part) -> bool {
        !self.disabled.contains(&part)
    }

    /// With commas between them; None if it would be empty.
    pub fn disabled_except(&self, except: Part) -> Option<String> {
        let names: Vec<String> = self.disabled.iter().filter(|part| **part != except).map(|part| part.name()).collect();
        (!names.is_empty()).then(|| names.join(","))
    }
}

#[derive(Args, Default)]
#[group(id = "networking")]
pub struct Options {
    /// Ports for Services of the types NodePort and LoadBalancer. Services keep the ports that they have [default: 30000-32767]
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range)]
    service_node_port_range: Option<String>,

    /// Built-in parts of the network that you replace with others; replaces the list of earlier commands
    #[arg(long, value_name = "PARTS", value_enum, value_delimiter = ',')]
    disable: Vec<Part>,
}

fn port_range(text: &str) -> Result<String, String> {
    let port = |text: &str| text.trim().parse::<u16>().ok();
    match text.split_once('-').and_then(|(first, last)| port(first).zip(port(last))) {
        Some((first @ 1.., last)) if first <= last => Ok(format!("{first}-{last}")),
        _ => Err(format!("expected a range of ports from 1 to 65535, such as {DEFAULT_NODE_PORTS}")),
    }
}

impl Options {
    /// What is not given stays as it was.
    pub fn give(&self, networking: &mut Networking, is_running: bool) -> Result<()> {
        if let Some(range) = &self.service_node_port_range {
            networking.node_ports = Some(range.clone()).filter(|range| range != DEFAULT_NODE_PORTS);
        }
        if self.disable.is_empty() {
            return Ok(());
        }
        if is_running && self.disable.contains(&Part::Cni) == networking.has(Part::Cni) {
            return Err(Error::new("running pods cannot move to another CNI plugin")
                .hint("keep `cni` in --disable as it was, or run `keelson down` first"));
        }
        networking.disabled = self.disable.iter().copied().filter(|part| *part != Part::None).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_stay_until_others_are_given_and_the_cni_changes_only_while_no_pod_runs() -> Result<()> {
        let disabling = |parts: &[Part]| Options { disable: parts.to_vec(), ..Options::default() };
        let mut networking = Networking::default();
        assert!(disabling(&[Part::Cni]).give(&mut networking, true).is_err());
        disabling(&[Part::Cni]).give(&mut networking, false)?;
        disabling(&[Part::Dns, Part::Cni, Part::Services]).give(&mut networking, true)?;
        Options::default().give(&mut networking, true)?;
        assert_eq!(networking.disabled_except(Part::Cni).as_deref(), Some("services,dns"));
        assert!(disabling(&[Part::None]).give(&mut networking, true).is_err());
        disabling(&[Part::None]).give(&mut networking, false)?;
        assert!(networking.is_default());
        Ok(())
    }

    #[test]
    fn a_range_has_two_ports_in_order() {
        assert_eq!(port_range("80 - 080").as_deref(), Ok("80-80"));
        for text in ["", "80", "0-9", "9-8", "1-65536", "1-2-3"] {
            assert!(port_range(text).is_err(), "{text}");
        }
    }
}
