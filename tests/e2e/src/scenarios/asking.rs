//! Clients and servers: the binary `peer` on every side of a cluster.

use std::collections::BTreeSet;

use keelson_harness::{Kubectl, Output, Result, eventually, program, run};

use super::World;

const REFUSED: [&str; 2] = ["Connection refused", "Operation not permitted"];

pub enum Asker<'a> {
    /// A container that has the binary, by its pod's name.
    Pod(&'a Kubectl, &'a str),
    /// A node's own network, by the node's number.
    Node(u8),
    /// The machine, which is no node.
    Outside,
}

#[derive(Debug)]
pub struct Reply {
    /// The host name of the pod that responded.
    pub who: String,
    /// The address that it saw the question come from.
    pub client: String,
}

impl World {
    /// So many responses from `HOST:PORT`, each over a connection of its own; `protocol` is `tcp`
    /// or `udp`.
    pub fn ask(
        &self,
        asker: &Asker,
        protocol: &str,
        target: &str,
        times: usize,
    ) -> Result<Vec<Reply>> {
        let output = self.peer(asker, &["ask", protocol, target, &times.to_string()])?;
        if !output.succeeded() {
            return Err(format!("{target}: {}", output.stderr).into());
        }
        let response = |line: &str| {
            let (who, client) = line.split_once(' ')?;
            Some(Reply {
                who: who.to_owned(),
                client: client.to_owned(),
            })
        };
        output
            .stdout
            .lines()
            .map(|line| response(line).ok_or_else(|| line.to_owned().into()))
            .collect()
    }

    /// Asks until those, and nobody else, were seen to respond.
    pub fn served_by(
        &self,
        asker: &Asker,
        protocol: &str,
        target: &str,
        wanted: &BTreeSet<String>,
    ) -> Result<()> {
        const ENOUGH_TO_MEET_ALL: usize = 40;
        eventually(&format!("{target} is served by {wanted:?}"), || {
            let responses = self.ask(asker, protocol, target, ENOUGH_TO_MEET_ALL)?;
            let seen: BTreeSet<String> =
                responses.into_iter().map(|response| response.who).collect();
            if seen == *wanted {
                Ok(())
            } else {
                Err(format!("{seen:?} responded").into())
            }
        })
    }

    /// Asks until it is refused at once, not left to wait. A node's own datagram comes back as one
    /// that may not be sent.
    pub fn refused(&self, asker: &Asker, protocol: &str, target: &str) -> Result<()> {
        eventually(&format!("{target} refuses"), || {
            match self.ask(asker, protocol, target, 1) {
                Err(error) if REFUSED.iter().any(|text| error.to_string().contains(text)) => Ok(()),
                other => Err(format!("{other:?}").into()),
            }
        })
    }

    /// Runs the binary where the asker stands.
    pub fn peer(&self, asker: &Asker, words: &[&str]) -> Result<Output> {
        let program = program("peer")?.display().to_string();
        match asker {
            Asker::Pod(kubectl, pod) => {
                kubectl.attempt_words(&[&["exec", pod, "--", "peer"], words].concat(), None)
            }
            Asker::Node(number) => {
                let network = format!("--net={}", self.cluster.network(*number)?);
                run(
                    "nsenter",
                    &[&[network.as_str(), &program], words].concat(),
                    None,
                )
            }
            Asker::Outside => run(program, words, None),
        }
    }
}

/// The address of each node, by its index.
pub fn nodes(kubectl: &Kubectl) -> Result<Vec<String>> {
    let addresses = kubectl.run(
        "get nodes --sort-by=.metadata.name --output=jsonpath={.items[*].status.addresses[?(@.type==\"InternalIP\")].address}",
    )?;
    Ok(addresses.split_whitespace().map(str::to_owned).collect())
}
