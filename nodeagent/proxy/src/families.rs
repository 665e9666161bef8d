//! The node's addresses and the pods' ranges: one for each IP family.
//!
//! [`Options`] is released with room for one of each. The command line takes lists by the same flags, and gives it the first.

use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use clap::{Arg, ArgMatches, Command};
use ipnet::IpNet;
use keelson_nftables::IpVersion;

use crate::Options;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Families {
    /// A node may lack an address of a family that its pods have.
    pub node_ips: Vec<IpAddr>,
    /// Services are served in the families of these.
    pub cluster_cidrs: Vec<IpNet>,
}

impl From<&Options> for Families {
    fn from(options: &Options) -> Families {
        Families { node_ips: vec![options.node_ip], cluster_cidrs: vec![options.cluster_cidr] }
    }
}

impl Families {
    pub fn cluster_cidr(&self, version: IpVersion) -> Option<IpNet> {
        self.cluster_cidrs.iter().copied().find(|range| version.has(range.addr()))
    }

    /// Lets the flags of [`Options`] take lists.
    pub fn widen(flag: Arg) -> Arg {
        match flag.get_id().as_str() {
            "node_ip" => flag
                .value_parser(|text: &str| list::<IpAddr>(text).map(|all| all[0]))
                .help("IP addresses of the node, as its agent registers them: one, or one of each family with a comma"),
            "cluster_cidr" => flag
                .value_parser(|text: &str| list::<IpNet>(text).map(|all| all[0]))
                .help("CIDR ranges of the cluster's pods: one, or one of each family with a comma"),
            _ => flag,
        }
    }
}

/// Never empty.
fn list<T: FromStr<Err: Display> + Copy + Into<IpNet>>(text: &str) -> Result<Vec<T>, String> {
    let one = |item: &str| item.trim().parse().map_err(|error| format!("{item:?}: {error}"));
    let all = text.split(',').map(one).collect::<Result<Vec<T>, String>>()?;
    let version = |item: T| IpVersion::of(item.into().addr());
    match all[..] {
        [_] => Ok(all),
        [first, second] if version(first) != version(second) => Ok(all),
        _ => Err("expected one value, or one of IPv4 and one of IPv6".to_owned()),
    }
}

/// Adds no flag. It has to be flattened before [`Options`], which takes the values away.
impl clap::Args for Families {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl clap::FromArgMatches for Families {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Families, clap::Error> {
        let text = |id| matches.get_raw(id).and_then(Iterator::last).unwrap_or_default().to_string_lossy();
        let invalid = |error| clap::Error::raw(clap::error::ErrorKind::ValueValidation, error);
        Ok(Families {
            node_ips: list(&text("node_ip")).map_err(invalid)?,
            cluster_cidrs: list(&text("cluster_cidr")).map_err(invalid)?,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Families::from_arg_matches(matches).map(|new| *self = new)
    }
}

#[cfg(test)]
mod tests {
    use crate::CommandLine;

    fn parse(flags: &str) -> Result<String, clap::Error> {
        let line = format!("nodeproxy --kubeconfig=x --hostname-override=n {flags}");
        let parsed: CommandLine =
            keelson_process::configuration::parse_from(line.split(' ').map(Into::into).collect())?;
        assert_eq!(parsed.options.node_ip, parsed.families.node_ips[0]);
        assert_eq!(parsed.options.cluster_cidr, parsed.families.cluster_cidrs[0]);
        Ok(format!("{:?} {:?}", parsed.families.node_ips, parsed.families.cluster_cidrs))
    }

    #[test]
    fn the_flags_take_one_value_for_each_family() {
        for (flags, expected) in [
            ("--node-ip=192.0.2.1", "[192.0.2.1] [10.244.0.0/16]"),
            ("--node-ip=192.0.2.1,fd00::1 --node-ip=fd00::2", "[fd00::2] [10.244.0.0/16]"),
            (
                "--node-ip=fd00::1,192.0.2.1 --cluster-cidr=fd01::/48,10.0.0.0/16",
                "[fd00::1, 192.0.2.1] [fd01::/48, 10.0.0.0/16]",
            ),
        ] {
            assert_eq!(parse(flags).expect(flags), expected);
        }
        for wrong in ["", "192.0.2.1,", "192.0.2.1,192.0.2.2", "192.0.2.1,fd00::1,fd00::2", "fd00::1/64"] {
            assert!(parse(&format!("--node-ip={wrong}")).is_err(), "{wrong}");
        }
    }
}
