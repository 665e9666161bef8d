//! What the commands print about a rollout while it runs, and at its end.

use keelson_fleet::plan::{Rollout, State};
use keelson_terminal::{Error, Result, say};

/// Returns the lines that describe a rollout, each with its subject: a machine's name, or a
/// capitalized word for the other lines.
pub fn lines(rollout: &Rollout) -> Vec<(String, String)> {
    let heading = match &rollout.failure {
        Some(failure) => format!("Going back, because {failure}"),
        None => "The servers carry this out, even if you interrupt the command.".to_owned(),
    };
    let mut lines = vec![("Heading".to_owned(), heading)];
    // Between a failure and the turn back, the states are of no interest.
    let entries = rollout
        .entries
        .iter()
        .zip(1..)
        .filter(|_| rollout.failure.is_some() == rollout.is_back);
    for (entry, number) in entries {
        let state = match (&entry.state, rollout.is_back) {
            (State::Waiting, _) => continue,
            (State::Changing, false) => "is changing".to_owned(),
            (State::Changing, true) => "is going back".to_owned(),
            (State::Done, false) => "is done".to_owned(),
            (State::Done, true) => "is as before".to_owned(),
            (State::Behind(reason), _) => format!("{reason}, and is left for later"),
            (State::Failed(_), _) => "has failed".to_owned(),
        };
        let name = &entry.machine.name;
        lines.push((
            name.clone(),
            format!("[{number}/{}] {name} {state}", rollout.entries.len()),
        ));
    }
    lines.extend(
        rollout
            .waits_for
            .iter()
            .map(|what| ("Wait".to_owned(), format!("Waiting for {what}"))),
    );
    lines
}

pub fn conclude(rollout: &Rollout, is_meant_to_go_back: bool) -> Result<()> {
    let hint = "see `keelson logs --machine NAME`, mend the cause, and type the command again";
    let failed = Vec::from_iter(
        rollout
            .entries
            .iter()
            .filter_map(|entry| match &entry.state {
                State::Failed(error) => Some(format!("{}: {error}", entry.machine.name)),
                _ => None,
            }),
    );
    if !failed.is_empty() {
        let what = if rollout.is_back {
            "go back"
        } else {
            "catch up"
        };
        return Err(Error::new(format!("these machines have failed to {what}"))
            .listing(failed)
            .hint(hint));
    }
    if let Some(failure) = rollout.failure.as_ref().filter(|_| !is_meant_to_go_back) {
        return Err(Error::new(format!("the cluster has gone back, because {failure}")).hint(hint));
    }
    let (done, all) = (
        rollout
            .entries
            .iter()
            .filter(|it| it.state == State::Done)
            .count(),
        rollout.entries.len(),
    );
    say!(
        "{done} of {all} machines are done.{}",
        if done < all {
            " The others catch up when they can."
        } else {
            ""
        }
    );
    Ok(())
}
