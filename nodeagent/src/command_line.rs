//! The whole command line: [`Options`], and the second address and range of a dual-stack node, for which it has no fields.

use std::net::IpAddr;
use std::str::FromStr;

use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser};
use ipnet::IpNet;

use crate::Options;

const NODE_IP: &str = "node_ip";
const POD_RANGE: &str = "non_masquerade_cidr";

pub(crate) struct CommandLine {
    pub options: Options,
    pub second_ip: Option<IpAddr>,
    /// Of the cluster's pods.
    pub second_range: Option<IpNet>,
}

impl From<Options> for CommandLine {
    fn from(options: Options) -> Self {
        Self { options, second_ip: None, second_range: None }
    }
}

/// `A`, or `A,B` of different families.
fn pair<T: FromStr<Err: ToString>>(text: &str) -> Result<(T, Option<T>), String> {
    let parse = |item: &str| item.trim().parse().map_err(|error: T::Err| error.to_string());
    match text.split_once(',') {
        None => Ok((parse(text)?, None)),
        Some((first, second)) if first.contains(':') != second.contains(':') => {
            Ok((parse(first)?, Some(parse(second)?)))
        }
        Some(_) => Err("expected at most one of IPv4 and one of IPv6".to_owned()),
    }
}

fn second<T: FromStr<Err: ToString>>(matches: &ArgMatches, id: &str) -> Option<T> {
    pair(matches.get_raw(id)?.next_back()?.to_str()?).ok()?.1
}

impl CommandFactory for CommandLine {
    fn command() -> Command {
        Options::command().mut_args(|flag| match flag.get_id().as_str() {
            NODE_IP => flag.value_parser(|text: &str| pair::<IpAddr>(text).map(|(first, _)| first)),
            POD_RANGE => flag.value_parser(|text: &str| pair::<IpNet>(text).map(|(first, _)| first)),
            _ => flag,
        })
    }

    fn command_for_update() -> Command {
        Self::command()
    }
}

impl FromArgMatches for CommandLine {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let options = Options::from_arg_matches(matches)?;
        Ok(Self { options, second_ip: second(matches, NODE_IP), second_range: second(matches, POD_RANGE) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Parser for CommandLine {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_and_range_are_given_once_for_each_family() {
        let parse = |flags: &str| {
            let line = format!("nodeagent --kubeconfig=k --cert=c --key=k --client-ca-file=ca {flags}");
            let parsed = CommandLine::try_parse_from(line.split_whitespace()).ok()?;
            Some(format!("{:?} {:?} {:?}", parsed.options.node_ip, parsed.second_ip, parsed.second_range))
        };
        assert_eq!(parse("").as_deref(), Some("None None None"));
        assert_eq!(
            parse("--node-ip=2001:db8::1,192.0.2.1 --non-masquerade-cidr=fd00::/56,10.1.0.0/16").as_deref(),
            Some("Some(2001:db8::1) Some(192.0.2.1) Some(10.1.0.0/16)")
        );
        for flags in ["--node-ip=192.0.2.1,192.0.2.2", "--node-ip=::1,", "--node-ip=192.0.2.1,::1,::2"] {
            assert_eq!(parse(flags), None, "{flags}");
        }
    }
}
