//! Lets pods through the firewalls that [`barriers`](keelson_nftables::barriers) leaves alone:
//! chains of nftables whose last rule rejects, as on Oracle's images, and the legacy iptables,
//! which nftables does not see.
//!
//! The rules for forwarding stand just before that rejection, so whatever else the chain denies
//! stays denied. Their comments begin as those of `barriers` do, which therefore removes them from
//! nftables too.

use keelson_formats::family::Family;
use keelson_formats::terminal::quoted;
use keelson_nftables::barriers::Passage;
use keelson_nftables::dump::{self, RuleInfo};
use keelson_nftables::{self as nftables, Table};
use keelson_terminal::Result;

use super::chains::{self, Chain, Hook};
use super::commands::run;
use crate::cluster::OfFamily;

const NFT_FAMILIES: [(nftables::Family, &str); 3] = [
    (nftables::Family::Inet, "inet"),
    (nftables::Family::Ipv4, "ip"),
    (nftables::Family::Ipv6, "ip6"),
];
/// Seconds for which iptables waits for another.
const WAIT: &str = "--wait=2";

/// A chain that lacks rules for pods.
pub struct Closed {
    /// The chain, as its owner knows it.
    pub name: String,
    /// The commands that insert the rules.
    commands: Vec<Vec<String>>,
}

impl Closed {
    pub fn open(&self) -> Result<()> {
        self.commands
            .iter()
            .try_for_each(|command| run(command).map(drop))
    }

    pub fn to_type(&self) -> String {
        let line = |words: &Vec<String>| words.iter().map(quoted).collect::<Vec<_>>().join(" ");
        self.commands
            .iter()
            .map(line)
            .collect::<Vec<_>>()
            .join("; ")
    }
}

/// One rule that accepts, with its conditions in both notations.
struct Accept {
    hook: Hook,
    family: Family,
    comment: String,
    nft: String,
    iptables: String,
}

fn accepts(name: &str, passages: &[Passage]) -> Vec<Accept> {
    let ip = |family| if family == Family::V4 { "ip" } else { "ip6" };
    let mut all = Vec::new();
    for passage in passages {
        match passage {
            Passage::Network(network) => {
                let family = network.addr().family();
                all.extend([("from", 's'), ("to", 'd')].map(|(way, end)| Accept {
                    hook: Hook::Forward,
                    family,
                    comment: format!("{name}: pods, {way} {network}"),
                    nft: format!("{} {end}addr {network}", ip(family)),
                    iptables: format!("-{end} {network}"),
                }));
            }
            Passage::Opening(opening) => {
                let (from, to, port, family) = (
                    opening.from,
                    opening.address,
                    opening.port,
                    opening.address.family(),
                );
                let protocol = if i32::from(opening.protocol) == nix::libc::IPPROTO_UDP {
                    "udp"
                } else {
                    "tcp"
                };
                all.push(Accept {
                    hook: Hook::Input,
                    family,
                    comment: format!("{name}: {opening}"),
                    nft: format!(
                        "{0} saddr {from} {0} daddr {to} {protocol} dport {port}",
                        ip(family)
                    ),
                    iptables: format!("-s {from} -d {to} -p {protocol} --dport {port}"),
                });
            }
        }
    }
    all
}

fn missing<'a>(
    accepts: &'a [Accept],
    chain: &Chain,
    table: &[Chain],
) -> impl Iterator<Item = &'a Accept> {
    let rejection = chain.rejection(table);
    let is_closed = chain.policy_drops || rejection.is_some();
    accepts.iter().filter(move |it| {
        is_closed && chain.hook == Some(it.hook) && !chain.has(&it.comment, rejection)
    })
}

/// Returns other software's tables that may filter packets, with their families as `nft` writes
/// them.
pub fn foreign_tables() -> Vec<(Table, &'static str)> {
    let may_filter = |name: &String| {
        !name.starts_with("keelson") && !["nat", "raw", "kube-proxy"].contains(&name.as_str())
    };
    let of_family = |(family, written)| {
        let names = dump::tables(family)
            .unwrap_or_default()
            .into_iter()
            .filter(may_filter);
        names.map(move |name| (Table::new(family, name), written))
    };
    NFT_FAMILIES.into_iter().flat_map(of_family).collect()
}

/// It changes when others change their rules, and not when Keelson changes its own tables. No
/// command is run for it.
pub fn foreign_rules() -> Vec<RuleInfo> {
    foreign_tables()
        .iter()
        .flat_map(|(table, _)| dump::rules(table).unwrap_or_default())
        .collect()
}

/// Returns `None` if the table has gone meanwhile.
pub fn list(table: &Table, family: &str) -> Option<String> {
    run(&[
        "nft",
        "--stateless",
        "--terse",
        "--handle",
        "list",
        "table",
        family,
        &table.name,
    ])
    .ok()
}

/// firewalld lets nobody else change its table.
pub fn closed_in_nftables(name: &str, passages: &[Passage]) -> Vec<Closed> {
    let (accepts, mut closed) = (accepts(name, passages), Vec::new());
    for (table, family) in foreign_tables()
        .into_iter()
        .filter(|(table, _)| table.name != "firewalld")
    {
        let Some(listing) = list(&table, family) else {
            continue;
        };
        let chains = chains::of_nft(&listing);
        for chain in &chains {
            let name = format!("{family} {} {}", table.name, chain.name);
            let position = match (chain.hook, chain.rejection(&chains)) {
                (Some(Hook::Forward), Some(rejection)) => {
                    format!("position {} ", chain.id_of(rejection))
                }
                (Some(Hook::Input), _) if !chain.policy_drops => String::new(),
                _ => continue,
            };
            let fits =
                |it: &&Accept| family == "inet" || (family == "ip") == (it.family == Family::V4);
            let insert = |it: &Accept| {
                format!(
                    "insert rule {name} {position}{} accept comment \"{}\"",
                    it.nft, it.comment
                )
            };
            let rules: Vec<String> = missing(&accepts, chain, &chains)
                .filter(fits)
                .map(insert)
                .collect();
            if !rules.is_empty() {
                let commands = vec![vec!["nft".to_owned(), rules.join("; ")]];
                closed.push(Closed {
                    name: format!("the nftables chain {name}"),
                    commands,
                });
            }
        }
    }
    closed
}

fn is_loaded(ip: &str) -> bool {
    let tables = std::fs::read_to_string(format!("/proc/thread-self/net/{ip}_tables_names"))
        .unwrap_or_default();
    tables.lines().any(|table| table == "filter")
}

/// Whether anybody has used the legacy table `filter` since the machine started.
pub fn has_legacy() -> bool {
    ["ip", "ip6"].into_iter().any(is_loaded)
}

/// The binary for that table, and the rules in it. None if the kernel has no such table; a listing
/// would load it.
pub fn legacy(family: Family) -> Result<Option<(String, String)>> {
    let ip = if family == Family::V4 { "ip" } else { "ip6" };
    if !is_loaded(ip) {
        return Ok(None);
    }
    let list = |binary: String| {
        run(&[&binary, WAIT, "--list-rules"]).map(|listing| Some((binary, listing)))
    };
    list(format!("{ip}tables-legacy")).or_else(|error| {
        // Before version 1.8 there is no other kind, and so no other name.
        let binary = format!("{ip}tables");
        let is_legacy =
            run(&[&binary, "--version"]).is_ok_and(|version| !version.contains("nf_tables"));
        if is_legacy { list(binary) } else { Err(error) }
    })
}

pub fn closed_in_legacy(name: &str, passages: &[Passage], family: Family) -> Result<Vec<Closed>> {
    let mut accepts = accepts(name, passages);
    accepts.retain(|it| it.family == family);
    let Some((binary, listing)) = legacy(family)? else {
        return Ok(Vec::new());
    };
    let (chains, mut closed) = (chains::of_iptables(&listing), Vec::new());
    for chain in chains.iter().filter(|chain| chain.hook.is_some()) {
        let position = match (chain.hook, chain.rejection(&chains)) {
            (Some(Hook::Forward), Some(rejection)) => {
                format!("-I {} {}", chain.name, chain.id_of(rejection))
            }
            (Some(Hook::Forward), None) => format!("-A {}", chain.name),
            _ => format!("-I {}", chain.name),
        };
        let insert = |it: &Accept| {
            let line = format!(
                "{binary} {WAIT} {position} {} -m comment --comment \"{}\" -j ACCEPT",
                it.iptables, it.comment
            );
            chains::words(&line)
                .into_iter()
                .map(str::to_owned)
                .collect()
        };
        let commands: Vec<_> = missing(&accepts, chain, &chains).map(insert).collect();
        if !commands.is_empty() {
            closed.push(Closed {
                name: format!("the chain {} of {binary}", chain.name),
                commands,
            });
        }
    }
    Ok(closed)
}

pub fn remove_from_legacy(name: &str) -> Result<()> {
    let ours = format!("--comment \"{name}: ");
    // Where the rules cannot be listed, none were inserted.
    for (binary, listing) in [Family::V4, Family::V6]
        .into_iter()
        .filter_map(|family| legacy(family).ok()?)
    {
        for rule in listing
            .lines()
            .filter_map(|line| line.strip_prefix("-A "))
            .filter(|rule| rule.contains(&ours))
        {
            run(&[vec![binary.as_str(), WAIT, "-D"], chains::words(rule)].concat())?;
        }
    }
    Ok(())
}
