//! What has to hold after each step.

use std::collections::HashSet;
use std::time::Duration;

use keelson_harness::{Result, eventually, require};
use keelson_volumes::Volume;

use super::application::{INTRUSION, STATED_LOSS_SECONDS, sql};
use super::features::{FIRST, NAMES, NODES};
use super::site::Site;
use crate::scenarios::machines::get;
use crate::scenarios::sites::Capture;

/// Undoes what an interrupted command has left, and waits until the cluster and the application are
/// whole.
pub fn everything_runs(site: &Site) -> Result<()> {
    site.insist(&format!(
        "uncordon {}",
        NODES.map(|node| NAMES[node]).join(" ")
    ))?;
    // A rollout goes on after its command was interrupted, and restarts what the next step needs.
    eventually("no rollout is left", || {
        let status = site.keelson("status")?;
        require(
            !status.contains("is under way") && !status.contains("is being undone"),
            status,
        )
    })?;
    for machine in &site.machines {
        eventually(&format!("the status of {} is good", machine.name), || {
            machine.keelson("status", &[])
        })?;
    }
    eventually("the volume is at rest", || {
        let (state, claim) = (
            Volume::of_value(&site.volume()?).moves,
            get(site.server(), "persistentvolumeclaim db")?,
        );
        require(
            state.request.is_none() && state.current.is_none(),
            format!("{state:?}"),
        )?;
        require(
            claim["metadata"]["annotations"]["keelson.dev/roll-back-to"].is_null(),
            "a rollback is pending",
        )
    })?;
    for workload in [
        "statefulset/db",
        "daemonset/front",
        "daemonset/page",
        "daemonset/intruder",
    ] {
        site.insist(&format!("rollout status {workload} --timeout=5s"))?;
    }
    site.clients.are_served()?;
    let shown = match (site.features.standby, site.features.fails_over()) {
        (false, _) => return Ok(()),
        (true, false) => "behind)",
        (true, true) => " yes\n",
    };
    eventually("the standby is in step", || {
        site.keelson("volumes")
            .and_then(|listed| require(listed.contains(shown), listed))
    })
}

pub struct Before {
    failovers: usize,
    /// Records what the machines send to each other, if the network is encrypted.
    capture: Option<Capture>,
}

impl Before {
    pub fn the_step(site: &Site) -> Result<Before> {
        let capture = site
            .features
            .encryption
            .then(|| Capture::start(&site.fleet, &site.machines[FIRST]))
            .transpose()?;
        Ok(Before {
            failovers: failovers(site)?,
            capture,
        })
    }

    pub fn nothing_is_lost_or_seen(self, site: &Site, had_fault: bool) -> Result<()> {
        let (acknowledged, announced) = (
            site.clients.acknowledged(),
            site.clients.take_announced_loss(),
        );
        let listed = eventually("the rows are read", || {
            sql(site.server(), "select id from rows")
        })?;
        let present = HashSet::<&str>::from_iter(listed.lines());
        let lost = Vec::from_iter(
            acknowledged
                .into_iter()
                .filter(|row| !present.contains(row.id.as_str())),
        );
        site.clients.forget(&lost);
        let unannounced = lost
            .iter()
            .map(|row| row.acknowledged)
            .filter(|time| announced.is_none_or(|from| *time < from));
        if let Some((first, last)) = unannounced.clone().min().zip(unannounced.max()) {
            let loss = format!(
                "{} acknowledged rows of {:.1?} are lost",
                lost.len(),
                last - first
            );
            println!("    {loss}");
            let has_failed_over =
                had_fault && site.features.fails_over() && failovers(site)? > self.failovers;
            require(
                has_failed_over && last - first <= Duration::from_secs(STATED_LOSS_SECONDS),
                loss,
            )?;
        }
        require(
            !site.features.policies || !present.contains(INTRUSION),
            "the intruder has passed the policy",
        )?;
        if let Some(capture) = self.capture.filter(|_| site.features.encryption) {
            require(
                !capture.has_the_word(&site.fleet, &site.machines[FIRST])?,
                "the wire has carried plain text",
            )?;
        }
        Ok(())
    }
}

fn failovers(site: &Site) -> Result<usize> {
    let events = eventually("events are listed", || {
        get(
            site.server(),
            "events --field-selector=reason=VolumeFailedOver",
        )
    })?;
    Ok(events["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|event| event["count"].as_u64().unwrap_or(1) as usize)
        .sum())
}
