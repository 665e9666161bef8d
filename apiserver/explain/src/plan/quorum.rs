//! Whether the control plane outlives a node. It needs a majority of the store's voters.

use std::time::Duration;

use keelson_objects::meta;
use serde_json::Value;

use crate::objects::{NODES, SERVER_LABEL, is_ready};
use crate::view::View;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Why it does not.
pub fn loss(view: &View, node: &Value) -> Option<String> {
    let mut voters = view.voters(TIMEOUT);
    // A member has the name of its node, unless one machine plays a whole cluster, or the store is
    // not Keelson's.
    if !voters.iter().any(|(name, _)| name == meta::name(node)) {
        meta::label(node, SERVER_LABEL)?;
        // The first server's member keeps its own name. Counting Nodes would miss a witness.
        let mut founders = voters
            .iter()
            .filter(|(name, _)| name.starts_with("member-"));
        if let (Some((founder, _)), None, 2..) = (founders.next(), founders.next(), voters.len()) {
            return without(founder, &voters);
        }
        let servers = view
            .outlines(NODES, "")
            .filter(|other| meta::label(other, SERVER_LABEL).is_some());
        voters = servers
            .map(|server| (meta::name(&server).to_owned(), is_ready(&server)))
            .collect();
    }
    without(meta::name(node), &voters)
}

/// Each voter comes with whether it is up.
fn without(lost: &str, voters: &[(String, bool)]) -> Option<String> {
    let left = voters
        .iter()
        .filter(|(name, is_up)| *is_up && name != lost)
        .count();
    match voters.len() {
        all if 2 * left > all => None,
        _ if voters.iter().all(|(name, _)| name == lost) => {
            Some("it is the only server".to_owned())
        }
        all => Some(format!(
            "only {left} of {all} servers would be up, and the store needs {}",
            all / 2 + 1
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_all_voters_has_to_stay_up() {
        // A capital letter is a server that is down already.
        for (servers, survives) in [
            ("a", false),
            ("aaa", false),
            ("ab", false),
            ("abc", true),
            ("abC", false),
            ("Abc", true),
            ("abcD", false),
            ("abcdE", true),
        ] {
            let voters: Vec<_> = servers
                .chars()
                .map(|it| (it.to_lowercase().to_string(), it.is_lowercase()))
                .collect();
            assert_eq!(without("a", &voters).is_none(), survives, "{servers}");
        }
    }
}
