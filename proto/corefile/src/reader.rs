//! From the keys of the ConfigMap to rules. `*.override` has directives of the main block, and
//! `*.server` has server blocks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::forward::Forward;
use crate::hosts::Hosts;
use crate::names::{self, ROOT};
use crate::problems::{Line, Problem, Problems};
use crate::rewrite::Rewrite;
use crate::rules::{Block, Rules};
use crate::syntax::{self, Directive};

const MAX_RULES: usize = 1000;
const MAX_HOSTS_FILES: usize = 16;
/// Where CoreDNS's pods have the ConfigMap's keys as files.
const MOUNT: &str = "/etc/coredns/custom/";
const SUPPORTED: [&str; 3] = ["forward", "hosts", "rewrite"];
const TUNING: [&str; 11] = [
    "bufsize",
    "cache",
    "debug",
    "errors",
    "health",
    "loadbalance",
    "log",
    "loop",
    "prometheus",
    "ready",
    "reload",
];

/// Reads the data of the ConfigMap. `own` has the addresses of the cluster's DNS server, on which
/// the problems do not depend.
pub fn read(data: &BTreeMap<String, String>, own: &[IpAddr]) -> (Rules, Vec<Problem>) {
    let (rules, problems, files, counts) = Default::default();
    let mut reader = Reader {
        data,
        own,
        rules,
        problems,
        files,
        counts,
    };
    let mut others = Vec::new();
    for (key, text) in data {
        if key.ends_with(".override") {
            let directives = syntax::parse(key, text, &mut reader.problems);
            reader.block(vec![ROOT.to_owned()], &directives);
        } else if key.ends_with(".server") {
            for server in syntax::parse(key, text, &mut reader.problems) {
                match zones_of(&server) {
                    Ok(zones) => reader.block(zones, server.children()),
                    Err(reason) => reader.problems.mistake(server.line, &reason),
                }
            }
        } else {
            others.push(Line {
                key,
                number: 1,
                text: text.lines().next().unwrap_or_default(),
            });
        }
    }
    for line in others
        .into_iter()
        .filter(|line| !reader.files.contains(&line.key))
    {
        reader.problems.mistake(
            line,
            "the key is ignored, because its name ends neither in .override nor in .server",
        );
    }
    (reader.rules, reader.problems.sorted())
}

fn zones_of(server: &Directive<'_>) -> Result<Vec<String>, String> {
    if server.block.is_none()
        || server
            .words
            .first()
            .is_none_or(|first| SUPPORTED.contains(first))
    {
        return Err(
            "expected `ZONE {`: a directive belongs within such a block, or into a key *.override"
                .to_owned(),
        );
    }
    let mut zones = names::zones(&server.words)?;
    zones.sort();
    zones.dedup();
    Ok(zones)
}

#[derive(Default)]
struct Counts {
    rules: usize,
    expressions: usize,
    hosts: usize,
}

struct Reader<'a> {
    data: &'a BTreeMap<String, String>,
    own: &'a [IpAddr],
    rules: Rules,
    problems: Problems,
    /// The keys that were read as hosts files.
    files: Vec<&'a str>,
    counts: Counts,
}

impl Reader<'_> {
    fn block(&mut self, zones: Vec<String>, directives: &[Directive<'_>]) {
        let mut block = Block::default();
        for directive in directives {
            if let Err(reason) = self.directive(directive, &zones, &mut block) {
                self.problems.mistake(directive.line, &reason);
            }
        }
        self.rules.add(zones, block);
    }

    fn directive(
        &mut self,
        directive: &Directive<'_>,
        zones: &[String],
        block: &mut Block,
    ) -> Result<(), String> {
        let name = directive.words.first().copied().unwrap_or_default();
        if SUPPORTED.contains(&name) {
            self.counts.rules += 1;
            if self.counts.rules > MAX_RULES {
                return Err(format!(
                    "the ConfigMap has more than {MAX_RULES} directives"
                ));
            }
        }
        match name {
            "rewrite" => block.rewrites.push(Rewrite::read(
                directive,
                &mut self.counts.expressions,
                &mut self.problems,
            )?),
            "forward" => {
                block
                    .forwards
                    .extend(Forward::read(directive, self.own, &mut self.problems)?)
            }
            "hosts" => block.hosts.extend(self.hosts(directive, zones)?),
            // A server block needs this plugin to resolve a name that it has rewritten to a
            // Service's. Here every block can.
            "kubernetes" if names_only_other_zones(directive, zones) => {
                self.problems.harmless(directive.line)
            }
            _ if TUNING.contains(&name) => self.problems.harmless(directive.line),
            _ if name.contains('.') && directive.block.is_some() => {
                return Err("a server block belongs at the top of a key *.server".to_owned());
            }
            _ => return Err("only hosts, rewrite name and forward are supported".to_owned()),
        }
        Ok(())
    }

    /// Returns `None` if no host could be read, so that the directive does not deny its whole zone.
    fn hosts(
        &mut self,
        directive: &Directive<'_>,
        zones: &[String],
    ) -> Result<Option<Hosts>, String> {
        let named = names::zones(directive.words.get(2..).unwrap_or_default())?;
        let mut hosts = Hosts::new(if named.is_empty() {
            zones.to_vec()
        } else {
            named
        });
        hosts.read(
            directive.children(),
            &mut self.counts.hosts,
            &mut self.problems,
        );
        let path = directive.words.get(1);
        match path.and_then(|path| self.data.get_key_value(path.strip_prefix(MOUNT)?)) {
            Some(_) if self.files.len() == MAX_HOSTS_FILES => {
                return Err(format!(
                    "the ConfigMap names more than {MAX_HOSTS_FILES} hosts files"
                ));
            }
            Some((key, text)) => {
                self.files.push(key);
                let lines = syntax::parse(key, text, &mut self.problems);
                hosts.read(&lines, &mut self.counts.hosts, &mut self.problems);
            }
            None if path.is_some() || directive.block.is_none() => {
                let reason =
                    format!("the file is not read: only this ConfigMap's keys are, as {MOUNT}KEY");
                self.problems.mistake(directive.line, &reason);
            }
            None => {}
        }
        Ok(Some(hosts).filter(|hosts| !hosts.addresses.is_empty()))
    }
}

/// Returns false if `kubernetes` would make the block's own zone a second cluster domain.
fn names_only_other_zones(directive: &Directive<'_>, zones: &[String]) -> bool {
    let named = names::zones(&directive.words[1..]).unwrap_or_default();
    !named.is_empty() && named.iter().all(|zone| !zones.contains(zone))
}
