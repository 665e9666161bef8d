//! Ends an import with the [`survey`](super::survey)'s comparison, once all machines have followed.

use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Progress, Result, say};

use super::record::Record;
use super::report::some_of;
use super::survey::Surveyor;
use super::{machine, source};

/// The name by which the user accepts what the comparison finds, or does without it.
const DIFFERENCES: &str = "differences";

pub fn is_waived(accepted: &[String]) -> bool {
    accepted.iter().any(|name| name == DIFFERENCES)
}

/// Compares if all nodes have followed, and else says what to do then.
pub async fn try_now(layout: &Layout, record: &mut Record, accepted: &[String]) -> Result<()> {
    let waiting = compare(layout, record, accepted).await?;
    if !waiting.is_empty() {
        say!("When all machines have followed, type on each:  sudo keelson import --check");
    }
    Ok(())
}

/// Fails unless all works that did before.
pub async fn require(layout: &Layout, record: &mut Record, accepted: &[String]) -> Result<()> {
    let waiting = compare(layout, record, accepted).await?;
    if waiting.is_empty() {
        return Ok(());
    }
    Err(Error::new(format!(
        "these nodes have yet to follow: {}",
        some_of(&waiting)
    ))
    .hint("import them, or delete the Node of a machine that is gone"))
}

/// Returns the nodes that have yet to follow. Only if there are none has it compared.
async fn compare(layout: &Layout, record: &mut Record, accepted: &[String]) -> Result<Vec<String>> {
    let is_done = record.checks.is_empty() || is_waived(accepted);
    let Some(old) = record.old.as_ref().filter(|_| !is_done) else {
        return Ok(Vec::new());
    };
    let api = match &record.server {
        Some(server) => source::connect_as_kubelet(old, server).await?,
        None => source::connect(&layout.kubeconfig("admin")).await?,
    };
    let waiting = machine::waiting_nodes(layout).await?;
    if !waiting.is_empty() {
        return Ok(waiting);
    }
    let surveyor = Surveyor {
        old,
        api: &api,
        node: &record.node,
        is_follower: record.server.is_some(),
    };
    let compared = async {
        let differences = surveyor.compare(&record.checks).await?;
        if differences.is_empty() {
            return Ok(());
        }
        Err(Error::new(format!("not all works as it did under {}", old.name()))
            .listing(differences.iter().map(ToString::to_string).collect())
            .hint(format!(
                "return with `keelson import --back`; or see `keelson why`, and then `keelson import --check`; \
                 or `keelson import --confirm --accept-loss {DIFFERENCES}`"
            )))
    };
    let title = format!(
        "Checking the {} things that worked before",
        record.checks.len()
    );
    Progress::unnumbered().step(&title, compared).await?;
    // Whatever changes from now on is not the import's doing.
    record.checks.clear();
    record.enter(layout, record.phase).map(|()| Vec::new())
}
