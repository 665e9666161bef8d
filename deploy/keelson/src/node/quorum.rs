//! Whether the store lives through the removal of a machine's members.

use keelson_machine::store::{Report, is_witness};
use keelson_terminal::{Error, Result};

use crate::store::without_quorum;

pub fn check(node: &str, leaving: &[Report], staying: &[Report]) -> Result<()> {
    let votes = |report: &&Report| !report.member.is_learner;
    let after: Vec<&Report> = staying.iter().filter(votes).collect();
    let now: Vec<&Report> = staying.iter().chain(leaving).filter(votes).collect();
    if after.is_empty() {
        return Err(Error::new(format!(
            "{node} has the last voter of the store: the cluster would end with it"
        ))
        .hint("let another server join first; or end the cluster with `keelson down --purge`"));
    }
    if after.iter().all(|report| is_witness(&report.member)) {
        return Err(Error::new(format!(
            "{node} is the last server, and a witness cannot run the cluster"
        ))
        .hint("let another server join first"));
    }
    if let Some(silent) = without_quorum(&now) {
        return Err(Error::new(format!(
            "the store has lost its quorum and can change nothing: no response from {silent}"
        ))
        .hint("start the servers that are away; if they are lost for good, see `keelson store recover --help`"));
    }
    match without_quorum(&after) {
        Some(silent) => Err(Error::new(format!(
            "without {node} the store would lose its quorum: no response from {silent}"
        ))
        .hint("first start or remove the servers that are away")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use keelson_grpc::etcdserverpb::{Member, StatusResponse};

    use super::*;

    /// `+` responds, `-` does not, `l` is a learner.
    fn reports(signs: &str) -> Vec<Report> {
        let report = |sign| Report {
            member: Member {
                is_learner: sign == 'l',
                ..Member::default()
            },
            status: if sign == '-' {
                Err(Error::new("silent"))
            } else {
                Ok(StatusResponse::default())
            },
        };
        signs.chars().map(report).collect()
    }

    #[test]
    fn no_removal_costs_the_quorum() {
        let table = [
            ("+", "++", "safe"),
            ("-", "++", "safe"),
            ("+", "+", "safe"),
            ("", "++-", "safe"),
            ("+", "l", "last voter"),
            ("+", "+-l", "would lose"),
            ("-", "+", "has lost"),
        ];
        for (leaving, staying, expected) in table {
            let verdict = check("blue", &reports(leaving), &reports(staying));
            let said = verdict.map_or_else(|error| error.to_string(), |()| "safe".to_owned());
            assert!(said.contains(expected), "{leaving} of {staying}: {said}");
        }
    }
}
