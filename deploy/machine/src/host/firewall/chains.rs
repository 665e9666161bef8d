//! Reads the listings of `nft` and `iptables`, and finds the chains that end in a rejection. It
//! does no I/O.

/// iptables and nftables allow no deeper nesting of chains.
pub const MAX_CHAIN_DEPTH: u8 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Input,
    Forward,
}

#[derive(Debug, Default)]
pub struct Chain {
    pub name: String,
    /// None for a chain that is only jumped to, or that has another hook.
    pub hook: Option<Hook>,
    pub policy_drops: bool,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    /// What names it in a command: its handle in nftables, and its number in iptables.
    id: String,
    comment: String,
    /// None if it applies only to some packets, or decides nothing.
    verdict: Option<Verdict>,
    /// Its conditions and statements, as they were listed.
    words: Vec<String>,
}

#[derive(Debug)]
enum Verdict {
    /// `drop` too.
    Reject,
    /// `return` too.
    Accept,
    Jump(String),
}

impl Chain {
    /// The position of the rule that rejects every packet that comes so far, itself or in one of
    /// the `table`'s chains.
    pub fn rejection(&self, table: &[Chain]) -> Option<usize> {
        self.rejection_within(table, MAX_CHAIN_DEPTH)
    }

    fn rejection_within(&self, table: &[Chain], depth: u8) -> Option<usize> {
        for (position, rule) in self.rules.iter().enumerate() {
            match &rule.verdict {
                Some(Verdict::Reject) => return Some(position),
                Some(Verdict::Accept) => return None,
                Some(Verdict::Jump(name)) if depth > 0 => {
                    let target = table.iter().find(|chain| chain.name == *name);
                    if target
                        .is_some_and(|target| target.rejection_within(table, depth - 1).is_some())
                    {
                        return Some(position);
                    }
                }
                _ => {}
            }
        }
        None
    }

    /// Returns the words of each rule.
    pub fn rules(&self) -> impl Iterator<Item = Vec<&str>> {
        self.rules
            .iter()
            .map(|rule| rule.words.iter().map(String::as_str).collect())
    }

    pub fn id_of(&self, position: usize) -> &str {
        &self.rules[position].id
    }

    /// Whether a rule with this comment stands before the `rejection`.
    pub fn has(&self, comment: &str, rejection: Option<usize>) -> bool {
        self.rules
            .iter()
            .take(rejection.unwrap_or(usize::MAX))
            .any(|rule| rule.comment == comment)
    }
}

/// Split at spaces, except between double quotes.
pub fn words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        if index % 2 == 0 {
            words.extend(part.split_whitespace())
        } else {
            words.push(part)
        }
    }
    words
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn word_after(words: &[&str], word: &str) -> String {
    words
        .windows(2)
        .rfind(|pair| pair[0] == word)
        .map(|pair| pair[1].to_owned())
        .unwrap_or_default()
}

/// From `nft --stateless --handle list table`.
pub fn of_nft(listing: &str) -> Vec<Chain> {
    let (mut chains, mut open) = (Vec::new(), None);
    for line in listing.lines() {
        match (&words(line)[..], &mut open) {
            (["chain", name, "{", ..], _) => {
                open = Some(Chain {
                    name: (*name).to_owned(),
                    ..Chain::default()
                })
            }
            (["}"], _) => chains.extend(open.take()),
            (["type", kind, "hook", hook, rest @ ..], Some(chain)) => {
                chain.hook = hook_named(hook).filter(|_| *kind == "filter");
                chain.policy_drops = rest.ends_with(&["policy", "drop;"]);
            }
            (words, Some(chain)) => {
                let [id, comment] = ["handle", "comment"].map(|word| word_after(words, word));
                chain.rules.push(Rule {
                    id,
                    comment,
                    verdict: nft_verdict(words),
                    words: owned(words),
                });
            }
            (_, None) => {}
        }
    }
    chains
}

fn nft_verdict(mut words: &[&str]) -> Option<Verdict> {
    loop {
        words = match words {
            // An nft that lacks iptables' library shows its extensions by their names.
            ["reject" | "drop", ..] | ["xt", "target", "REJECT", ..] => {
                return Some(Verdict::Reject);
            }
            ["accept" | "return", ..] => return Some(Verdict::Accept),
            ["jump" | "goto", name, ..] => return Some(Verdict::Jump((*name).to_owned())),
            ["counter", "name", _, rest @ ..] | ["xt", "match", "comment", rest @ ..] => rest,
            [
                "comment" | "prefix" | "level" | "flags" | "group",
                _,
                rest @ ..,
            ]
            | ["counter" | "log", rest @ ..] => rest,
            _ => return None,
        };
    }
}

/// From `iptables --list-rules`.
pub fn of_iptables(listing: &str) -> Vec<Chain> {
    let mut chains: Vec<Chain> = Vec::new();
    for line in listing.lines() {
        match &words(line)[..] {
            ["-P", name, policy] => chains.push(Chain {
                name: (*name).to_owned(),
                hook: hook_named(&name.to_ascii_lowercase()),
                policy_drops: *policy == "DROP",
                rules: Vec::new(),
            }),
            ["-N", name] => chains.push(Chain {
                name: (*name).to_owned(),
                ..Chain::default()
            }),
            ["-A", name, rule @ ..] => {
                if let Some(chain) = chains.iter_mut().find(|chain| chain.name == *name) {
                    let (id, comment) = (
                        (chain.rules.len() + 1).to_string(),
                        word_after(rule, "--comment"),
                    );
                    chain.rules.push(Rule {
                        id,
                        comment,
                        verdict: iptables_verdict(rule),
                        words: owned(rule),
                    });
                }
            }
            _ => {}
        }
    }
    chains
}

fn iptables_verdict(words: &[&str]) -> Option<Verdict> {
    match words {
        ["-m", "comment", "--comment", _, rest @ ..] => iptables_verdict(rest),
        ["-j", "REJECT" | "DROP", ..] => Some(Verdict::Reject),
        ["-j", "ACCEPT" | "RETURN", ..] => Some(Verdict::Accept),
        ["-j" | "-g", name, ..] => Some(Verdict::Jump((*name).to_owned())),
        _ => None,
    }
}

fn hook_named(name: &str) -> Option<Hook> {
    match name {
        "input" => Some(Hook::Input),
        "forward" => Some(Hook::Forward),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_of_nftables_without_conditions_closes_a_chain() {
        for (rules, rejection) in [
            (
                "ct state established accept\n counter reject with icmp type host-prohibited",
                Some(1),
            ),
            (
                "log prefix \"so long\" level info counter drop comment \"accept\"",
                Some(0),
            ),
            ("xt match \"comment\" counter xt target \"REJECT\"", Some(0)),
            ("jump some\njump rest", Some(1)),
            (
                "limit rate 3/second drop\ntcp dport 23 reject\nlog prefix \"drop\"",
                None,
            ),
            ("counter accept\ndrop", None),
        ] {
            let table = of_nft(&format!(
                "table ip t {{\nset s {{\ntype ipv4_addr\n}}\nchain in {{\ntype filter hook input priority filter; policy accept;\n\
                 {rules}\n}}\nchain some {{\nip saddr @s drop\n}}\nchain rest {{\nlog\ndrop\n}}\n}}\n"
            ));
            assert_eq!(
                (table[0].hook, table[0].policy_drops),
                (Some(Hook::Input), false)
            );
            assert_eq!(table[0].rejection(&table), rejection, "{rules}");
        }
    }

    #[test]
    fn a_rule_of_iptables_counts_only_before_the_rejection() {
        let table = of_iptables(
            "-P INPUT ACCEPT\n-P FORWARD DROP\n-N LAST\n-A INPUT -s 10.0.0.0/8 -m comment --comment \"a: b\" -j ACCEPT\n\
             -A INPUT -p tcp -j DROP\n-A INPUT -j LOG\n-A INPUT -m comment --comment rest -g LAST\n\
             -A INPUT -s 10.0.0.0/8 -m comment --comment late -j ACCEPT\n-A LAST -j REJECT --reject-with icmp-host-prohibited\n",
        );
        let rejection = table[0].rejection(&table);
        assert_eq!(rejection, Some(3));
        assert_eq!(
            ["a: b", "late"].map(|comment| table[0].has(comment, rejection)),
            [true, false]
        );
        assert_eq!(
            (table[1].hook, table[1].policy_drops),
            (Some(Hook::Forward), true)
        );
    }
}
