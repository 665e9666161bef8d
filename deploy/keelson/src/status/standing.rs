//! Where a machine stands in its cluster: its incarnation, and whether it is a trial, superseded or
//! a duplicate.

use jiff::{SignedDuration, Timestamp};
use keelson_backup::trial;
use keelson_machine::cluster::{Cluster, Layout, Mark};
use keelson_machine::pki::Certificate;
use keelson_membership::incarnation::{Contacts, Signed, superseded};
use keelson_membership::{duplicate, incarnation};
use keelson_terminal::Result;
use serde::Serialize;

/// A renewal that is overdue by more than this is a problem.
const RENEWAL_GRACE: SignedDuration = SignedDuration::from_hours(1);

/// The part of `keelson status`.
#[derive(Default, Serialize)]
pub struct Standing {
    incarnation: u64,
    trial: bool,
    witness: bool,
    superseded: bool,
    duplicate: bool,
    #[serde(skip)]
    pub lines: Vec<String>,
    #[serde(skip)]
    pub problems: Vec<String>,
}

impl Standing {
    pub fn of(layout: &Layout, cluster: &Cluster) -> Result<Standing> {
        let incarnation = incarnation::current(layout, cluster)?;
        let mut standing = Standing {
            incarnation,
            trial: cluster.is_trial,
            witness: cluster.is_witness,
            ..Standing::default()
        };
        standing
            .lines
            .extend(cluster.is_trial.then(|| trial::NOTICE.to_owned()));
        if cluster.is_witness {
            standing.lines.push(
                "This machine is a witness. `keelson status` on a server shows the whole cluster."
                    .to_owned(),
            );
            standing.problems.extend(
                Mark::Removed
                    .refuse(layout)
                    .err()
                    .map(|error| error.to_string()),
            );
            // Nothing else on a witness would show that its supervisor reaches no server.
            if let Ok(own) = Certificate::read(layout, &cluster.identity_name())
                && own.renewal() + RENEWAL_GRACE < Timestamp::now()
            {
                standing.problems.push(format!(
                    "no server has renewed the certificate that ends at {}; try `keelson certs renew`",
                    own.ends
                ));
            }
        }
        if let Err(error) = superseded::refuse(layout, cluster) {
            standing.superseded = true;
            standing.problems.push(error.to_string());
        }
        if let Err(error) = duplicate::refuse(layout) {
            standing.duplicate = true;
            standing.problems.push(error.to_string());
        }
        let statements = incarnation::statements(layout)?;
        let Some(own) = statements
            .iter()
            .filter_map(Signed::read)
            .find(|it| it.incarnation == incarnation)
        else {
            return Ok(standing);
        };
        standing
            .lines
            .push(format!("Incarnation {incarnation}: {own}"));
        let untold = Contacts::load(layout).untold;
        if cluster.is_server() && !untold.is_empty() {
            let some: Vec<String> = untold
                .iter()
                .take(8)
                .map(|machine| machine.address.to_string())
                .collect();
            let more = if untold.len() > some.len() {
                ", ..."
            } else {
                ""
            };
            standing.lines.push(format!(
                "Machines from before that have not confirmed it: {}{more}",
                some.join(", ")
            ));
        }
        if !cluster.has_store()
            && Certificate::read(layout, &cluster.node_names()[0])?.incarnation != incarnation
        {
            standing.problems.push(format!(
                "the cluster was {own}, and has not given this worker a certificate yet; if that lasts, join it again with a new token"
            ));
        }
        Ok(standing)
    }
}

/// Fails on a machine that stays stopped.
pub fn refuse_stopped(layout: &Layout, cluster: &Cluster) -> Result<()> {
    duplicate::refuse(layout).and_then(|()| superseded::refuse(layout, cluster))
}
