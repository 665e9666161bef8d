//! What can be chosen of a cluster's network after it was created: the NodePort range, the parts
//! that are left to others, and encryption. A machine that joins takes these from the server that
//! lets it in.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use keelson_terminal::{Error, Result, say};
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
    #[value(alias = "servicelb")]
    LoadBalancer,
    #[value(alias = "traefik")]
    Gateway,
    // Never stored: it switches all parts on again.
    None,
}

impl Part {
    fn name(self) -> String {
        self.to_possible_value()
            .expect("no value is skipped")
            .get_name()
            .to_owned()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Networking {
    /// `FIRST-LAST`, if it is not the default.
    pub node_ports: Option<String>,
    /// The disabled parts of the pod network and the node proxy.
    pub disabled: BTreeSet<Part>,
    /// The other disabled parts. Earlier releases ignore this field, but could not read these in
    /// `disabled`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disabled_add_ons: BTreeSet<Part>,
    /// This is `None` until somebody chooses, or the cluster has a second machine and all of its
    /// nodes can encrypt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

/// A machine follows only a greater value than its own, so a server that is restored from an
/// earlier backup switches nothing off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Encryption {
    /// This is the Unix time of the change, or more if the clock was behind.
    pub revision: i64,
    pub enabled: bool,
}

impl Encryption {
    pub fn as_flags(self) -> [String; 2] {
        let flag = if self.enabled {
            "--encrypt-network"
        } else {
            "--no-encrypt-network"
        };
        [
            flag.to_owned(),
            format!("--encryption-revision={}", self.revision),
        ]
    }
}

impl Networking {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some_and(|encryption| encryption.enabled)
    }

    /// Records a server's choice, which is later than any that this machine knows.
    pub fn choose_encryption(&mut self, enabled: bool) {
        let next = self
            .encryption
            .map_or(0, |before| before.revision.saturating_add(1));
        self.encryption = Some(Encryption {
            revision: next.max(jiff::Timestamp::now().as_second()),
            enabled,
        });
    }

    pub fn has(&self, part: Part) -> bool {
        !self.disabled.contains(&part) && !self.disabled_add_ons.contains(&part)
    }

    /// Switches these parts off, and all others on.
    pub fn disable(&mut self, parts: impl IntoIterator<Item = Part>) {
        let parts = parts.into_iter().filter(|part| *part != Part::None);
        (self.disabled_add_ons, self.disabled) =
            parts.partition(|part| matches!(part, Part::LoadBalancer | Part::Gateway));
    }

    /// Returns the value of `--disable`.
    pub fn disabled_parts(&self) -> String {
        list(self.disabled.iter().chain(&self.disabled_add_ons))
            .unwrap_or_else(|| Part::None.name())
    }

    /// Returns the value of the node proxy's `--disable`.
    pub fn disabled_in_proxy(&self) -> Option<String> {
        list(self.disabled.iter().filter(|part| **part != Part::Cni))
    }
}

/// Joins the names with commas. Returns `None` if there are none.
fn list<'a>(parts: impl Iterator<Item = &'a Part>) -> Option<String> {
    let names: Vec<String> = parts.map(|part| part.name()).collect();
    (!names.is_empty()).then(|| names.join(","))
}

#[derive(Args, Default)]
#[group(id = "networking")]
pub struct Options {
    /// Ports for Services of the types NodePort and LoadBalancer. Services keep the ports that they
    /// have [default: 30000-32767]
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range)]
    service_node_port_range: Option<String>,

    /// Built-in parts of the network that you replace with others; replaces the list of earlier
    /// commands
    #[arg(long, value_name = "PARTS", value_enum, value_delimiter = ',')]
    disable: Vec<Part>,

    /// Encrypt the traffic of pods and Services between nodes with WireGuard now. By default, that
    /// begins with the first token for another machine. Give it on one server, and all machines
    /// follow
    #[arg(long)]
    encrypt_network: bool,

    /// Do without the encryption of the network, on all machines
    #[arg(long, conflicts_with = "encrypt_network")]
    no_encrypt_network: bool,

    /// The supervisor gives this when it passes on another machine's change
    #[arg(long, hide = true)]
    encryption_revision: Option<i64>,
}

fn port_range(text: &str) -> Result<String, String> {
    let port = |text: &str| text.trim().parse::<u16>().ok();
    match text
        .split_once('-')
        .and_then(|(first, last)| port(first).zip(port(last)))
    {
        Some((first @ 1.., last)) if first <= last => Ok(format!("{first}-{last}")),
        _ => Err(format!(
            "expected a range of ports from 1 to 65535, such as {DEFAULT_NODE_PORTS}"
        )),
    }
}

impl Options {
    /// Returns whether the user asks for encryption or for none.
    pub fn asked_encryption(&self) -> Option<bool> {
        let is_asked =
            (self.encrypt_network || self.no_encrypt_network) && self.encryption_revision.is_none();
        is_asked.then_some(self.encrypt_network)
    }

    /// Call it after [`Options::give`].
    pub fn give_encryption(&self, networking: &mut Networking, is_server: bool) -> Result<()> {
        match self.asked_encryption() {
            Some(asked)
                if is_server && networking.encryption.is_none_or(|it| it.enabled != asked) =>
            {
                networking.choose_encryption(asked);
            }
            // One configuration file may serve all machines, so this is no error.
            Some(asked) if asked != networking.is_encrypted() => {
                say!(
                    "\nThe encryption of the network is NOT changed: only a server can switch it, for all machines."
                )
            }
            _ => {}
        }
        let given = self.encryption_revision.map(|revision| Encryption {
            revision,
            enabled: self.encrypt_network,
        });
        networking.encryption = networking.encryption.max(given);
        if networking.is_encrypted() && !networking.has(Part::Cni) {
            return Err(Error::new("only the built-in pod network can be encrypted").hint(
                "with `--disable cni`, give --no-encrypt-network on a server, and use that of your own CNI plugin",
            ));
        }
        Ok(())
    }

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
        networking.disable(self.disable.iter().copied());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_stay_until_others_are_given_and_the_cni_changes_only_while_no_pod_runs() -> Result<()>
    {
        let disabling = |parts: &[Part]| Options {
            disable: parts.to_vec(),
            ..Options::default()
        };
        let mut networking = Networking::default();
        assert!(disabling(&[Part::Cni]).give(&mut networking, true).is_err());
        disabling(&[Part::Cni]).give(&mut networking, false)?;
        disabling(&[Part::Dns, Part::Gateway, Part::Cni, Part::Services])
            .give(&mut networking, true)?;
        Options::default().give(&mut networking, true)?;
        assert_eq!(
            networking.disabled_in_proxy().as_deref(),
            Some("services,dns")
        );
        assert_eq!(networking.disabled_parts(), "cni,services,dns,gateway");
        let stored = serde_json::json!(networking);
        assert_eq!(
            stored["disabled"],
            serde_json::json!(["cni", "services", "dns"]),
            "earlier releases read this"
        );
        assert!(
            disabling(&[Part::None])
                .give(&mut networking, true)
                .is_err()
        );
        disabling(&[Part::None]).give(&mut networking, false)?;
        assert!(networking.is_default());
        Ok(())
    }

    #[test]
    fn only_a_server_or_a_later_revision_switches_the_encryption() -> Result<()> {
        let mut networking = Networking::default();
        for (enable, encryption_revision, is_server, expected) in [
            (true, None, false, false),
            (true, None, true, true),
            (false, None, false, true),
            (false, Some(1), false, true),
            (false, Some(1 << 40), false, false),
            (true, None, true, true),
        ] {
            let options = Options {
                encrypt_network: enable,
                no_encrypt_network: !enable,
                encryption_revision,
                ..Options::default()
            };
            options.give_encryption(&mut networking, is_server)?;
            Options::default().give_encryption(&mut networking, true)?;
            assert_eq!(
                networking.is_encrypted(),
                expected,
                "{enable} {encryption_revision:?} {is_server}"
            );
        }
        networking.disabled.insert(Part::Cni);
        assert!(
            Options::default()
                .give_encryption(&mut networking, true)
                .is_err()
        );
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
