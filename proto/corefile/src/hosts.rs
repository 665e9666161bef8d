//! `hosts [FILE [ZONES...]] { ADDRESS NAMES... }`: names with fixed addresses.

use std::collections::HashMap;
use std::net::IpAddr;

use crate::names::{self, ROOT};
use crate::problems::Problems;
use crate::syntax::Directive;

/// CoreDNS's default is an hour, which the `cache 30` of k3s and AKS cuts to this.
const DEFAULT_TTL: u32 = 30;
/// The pairs of a name and an address in the whole ConfigMap.
const MAX_ENTRIES: usize = 20_000;
/// The addresses of one name, and the names in a response about one address.
const MAX_RECORDS: usize = 256;

pub struct Hosts {
    pub addresses: HashMap<String, Vec<IpAddr>>,
    pub ttl: u32,
    names: HashMap<IpAddr, Vec<String>>,
    has_reverse: bool,
    zones: Vec<String>,
    fallthrough: Vec<String>,
}

impl Hosts {
    pub fn new(zones: Vec<String>) -> Hosts {
        let (addresses, names, fallthrough) = Default::default();
        Hosts {
            addresses,
            ttl: DEFAULT_TTL,
            names,
            has_reverse: true,
            zones,
            fallthrough,
        }
    }

    /// Takes the lines of the directive's block, or of its file. `entries` counts for the whole
    /// ConfigMap.
    pub fn read(&mut self, lines: &[Directive<'_>], entries: &mut usize, problems: &mut Problems) {
        for directive in lines {
            if let Err(reason) = self.read_line(directive, entries, problems) {
                problems.mistake(directive.line, &reason);
            }
        }
    }

    fn read_line(
        &mut self,
        directive: &Directive<'_>,
        entries: &mut usize,
        problems: &mut Problems,
    ) -> Result<(), String> {
        match &directive.words[..] {
            _ if directive.block.is_some() => {
                return Err("a block cannot begin within `hosts`".to_owned());
            }
            ["fallthrough"] => self.fallthrough = vec![ROOT.to_owned()],
            ["fallthrough", zones @ ..] => self.fallthrough = names::zones(zones)?,
            ["no_reverse"] => self.has_reverse = false,
            ["reload", _] => problems.harmless(directive.line),
            ["ttl", seconds] => {
                self.ttl = seconds
                    .parse::<u16>()
                    .map_err(|_| "expected up to 65535 seconds")?
                    .into()
            }
            [address, names @ ..] if !names.is_empty() => {
                let address: IpAddr = address
                    .parse()
                    .map_err(|_| format!("{address:?} is not an IP address"))?;
                for name in names {
                    if let Err(reason) = self.add(name, address.to_canonical(), entries) {
                        problems.mistake(directive.line, &reason);
                    }
                }
            }
            _ => return Err("expected an IP address and names".to_owned()),
        }
        Ok(())
    }

    fn add(&mut self, text: &str, address: IpAddr, entries: &mut usize) -> Result<(), String> {
        *entries += 1;
        if *entries > MAX_ENTRIES {
            return Err(format!("the ConfigMap has more than {MAX_ENTRIES} hosts"));
        }
        let name = names::name(text)?;
        if names::closest(&self.zones, &name).is_none() {
            return Err(format!("{text:?} is outside the zones of its block"));
        }
        let addresses = self.addresses.entry(name.clone()).or_default();
        if addresses.contains(&address) {
            return Ok(());
        }
        if addresses.len() == MAX_RECORDS {
            return Err(format!("{text:?} has more than {MAX_RECORDS} addresses"));
        }
        addresses.push(address);
        let names = self.names.entry(address).or_default();
        if names.len() < MAX_RECORDS {
            names.push(name);
        }
        Ok(())
    }

    pub fn names_of(&self, address: IpAddr) -> Option<&[String]> {
        self.names
            .get(&address)
            .filter(|_| self.has_reverse)
            .map(Vec::as_slice)
    }

    /// Returns true if a name that is not listed does not exist. The root zone always falls
    /// through: in CoreDNS, a forgotten `fallthrough` there fails every other name.
    pub fn is_complete_for(&self, name: &str) -> bool {
        names::closest(&self.zones, name).is_some_and(|zone| zone != ROOT)
            && names::closest(&self.fallthrough, name).is_none()
    }
}
