//! Has both copies of a group read and compared: slowly in the background, and at full speed before
//! a move to the standby. What is damaged is repaired from the other copy.

use std::time::Duration;

use jiff::Timestamp;
use keelson_process::BoxError;
use keelson_volumes::Volume;
use keelson_volumes::moves::{Stage, TO_STANDBY};
use keelson_volumes::primary::{Duty, duty};
use nodeagent_host::untrusted::blocking;
use nodeagent_volumes::standby::{Checked, Command, Damaged, Notice};
use tokio::net::UnixStream;
use tokio::time::Instant;

use super::Updater;
use crate::copiers::retry_mounts;
use crate::directories::subject;
use crate::users::stop_users;

/// A machine that shuts down waits only so long for the check.
const MAX_CHECK_IN_SHUTDOWN: Duration = Duration::from_secs(10);
/// A background check that ended at most so long ago lets the old copy be released after a move
/// without a whole check.
const RECENT_SECONDS: u64 = 7 * 24 * 3600;
/// A move is given up when the standby is found damaged at one place so often, although it is
/// repaired each time.
const MAX_REPEATS: u32 = 3;

/// The check before a move to the standby.
pub(super) struct Verification {
    begun: Instant,
    stage: Stage,
    is_complete: bool,
    /// How much was left when the standby was last found damaged, and how often that has happened
    /// there.
    stuck: (u64, u32),
}

impl Verification {
    /// Returns true if the group may be handed over.
    pub fn is_over(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// Takes the outcome of a step. A standby of release 0.7.0 has none.
    fn advance(&mut self, checked: Option<&Checked>, is_urgent: bool) {
        let Some(Checked {
            total,
            left,
            damage,
        }) = checked
        else {
            return self.stage = Stage::Ready;
        };
        if damage
            .iter()
            .any(|(_, damaged)| *damaged != Damaged::Primary)
        {
            self.stuck = (
                *left,
                if self.stuck.0 == *left {
                    self.stuck.1 + 1
                } else {
                    1
                },
            );
        }
        self.is_complete = *left == 0;
        self.stage = if self.stuck.1 >= MAX_REPEATS {
            Stage::Failed("the standby's disk does not keep what is written to it".to_owned())
        } else if self.is_complete
            || (is_urgent && damage.is_empty() && self.begun.elapsed() > MAX_CHECK_IN_SHUTDOWN)
        {
            Stage::Ready
        } else {
            Stage::Copying {
                sent: total.saturating_sub(*left),
                total: *total,
            }
        };
    }
}

impl Updater {
    fn is_move_requested(&self) -> bool {
        matches!(
            duty(&self.group(), &self.mover.context.node.name),
            Some(Duty::PrepareHandover | Duty::HandOver)
        )
    }

    pub(super) async fn until_move_is_requested(&self) {
        let mut changes = self.mover.volumes.subscribe();
        while !self.is_move_requested() {
            if changes.batch().await.is_none() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns true if the standby has been read back whole, for this move or lately.
    pub(super) fn is_checked(&self, group: &[Volume]) -> bool {
        let is_recent = |volume: &Volume| {
            let checked_at = volume
                .report
                .as_ref()
                .and_then(|report| report.checks.checked_at);
            checked_at
                .is_some_and(|time| Timestamp::now().as_second().abs_diff(time) <= RECENT_SECONDS)
        };
        self.verification.as_ref().is_some_and(|it| it.is_complete) || group.iter().all(is_recent)
    }

    /// Follows an update. It takes one step of the background check, or verifies for a move until
    /// the next update is due.
    pub(super) async fn check(
        &mut self,
        control: &mut UnixStream,
        next_update: Instant,
    ) -> Result<(), BoxError> {
        if !self.is_move_requested() {
            self.verification = None;
            self.standbys().checks.lock().remove(&self.pair.id);
            return self.step(control, Command::Check).await.map(drop);
        }
        let is_urgent = self
            .group()
            .iter()
            .any(|volume| volume.moves.request.as_deref() == Some(TO_STANDBY));
        let mut command = if self.verification.is_some() {
            Command::Check
        } else {
            Command::CheckAnew
        };
        let stage = Stage::Copying { sent: 0, total: 0 };
        let new = Verification {
            begun: Instant::now(),
            stage,
            is_complete: false,
            stuck: (0, 0),
        };
        let mut verification = self.verification.take().unwrap_or(new);
        while matches!(verification.stage, Stage::Copying { .. }) {
            let checked = self
                .step(control, std::mem::replace(&mut command, Command::Check))
                .await?;
            verification.advance(checked.as_ref(), is_urgent);
            // Damage is repaired by the next update.
            if checked.is_some_and(|it| !it.damage.is_empty()) || next_update <= Instant::now() {
                break;
            }
        }
        self.standbys()
            .checks
            .lock()
            .insert(self.pair.id.clone(), verification.stage.clone());
        self.verification = Some(verification);
        Ok(())
    }

    /// Takes one step of a check, and tells users of the damage that it has found.
    async fn step(
        &mut self,
        control: &mut UnixStream,
        command: Command,
    ) -> Result<Option<Checked>, BoxError> {
        let Notice::Checked(checked) = self.command(control, command).await? else {
            return Ok(None);
        };
        let (primary, standby) = (self.mover.context.node.name.clone(), self.pair.node.clone());
        let damage = checked.as_ref().map_or(&[][..], |checked| &checked.damage);
        let name_of = |member: &usize| self.pair.members.get(*member).cloned();
        let damage = Vec::from_iter(
            damage
                .iter()
                .filter_map(|(member, damaged)| Some((name_of(member)?, *damaged))),
        );
        for (name, damaged) in &damage {
            let message = match damaged {
                Damaged::Standby => {
                    format!("The standby on {standby} is damaged, and is repaired from the volume")
                }
                Damaged::Primary => format!(
                    "The volume on {primary} is damaged, and its standby on {standby} is not"
                ),
                Damaged::Either => format!(
                    "The volume on {primary} and its standby on {standby} differ, and either may be damaged. The standby gets the \
                     volume's data, and its own is kept as a retired copy"
                ),
            };
            self.warn(
                name,
                "VolumeDamaged",
                format!("{message}. Check that node's disk"),
            );
        }
        let broken = damage
            .into_iter()
            .filter(|(_, damaged)| *damaged == Damaged::Primary)
            .map(|(name, _)| name);
        let broken = Vec::from_iter(broken);
        // A move to the standby leaves the damage behind.
        if !broken.is_empty() && !self.is_move_requested() {
            self.repair(control, &broken).await?;
        }
        Ok(checked)
    }

    fn warn(&self, volume: &str, reason: &'static str, message: String) {
        if let Some(volume) = self.mover.volumes.get("", volume) {
            self.mover
                .context
                .recorder
                .warning(&subject(&volume), reason, message);
        }
    }

    /// Repairs these volumes from their standby. Their containers are restarted for that, since a
    /// file system that is mounted may write to the same blocks, and has the damaged ones in its
    /// cache.
    async fn repair(&mut self, control: &mut UnixStream, names: &[String]) -> Result<(), BoxError> {
        let mover = self.mover.clone();
        let (context, mut fences) = (&mover.context, Vec::new());
        if self.group().iter().any(Volume::is_shared) {
            let message = format!(
                "A shared volume is not repaired in place: move it to {}",
                self.pair.node
            );
            names
                .iter()
                .for_each(|name| self.warn(name, "VolumeNotRepaired", message.clone()));
            return Ok(());
        }
        let repaired = async {
            for name in names {
                fences.push(context.provision.fence(name));
                stop_users(
                    context,
                    mover.volumes.get("", name).ok_or("the volume has gone")?,
                )
                .await?;
                let (images, name) = (context.images(), name.clone());
                blocking(move || {
                    images
                        .flush(&name)
                        .and_then(|()| images.detach_wholly(&name))
                })
                .await??;
            }
            self.update(control, None).await?;
            match self
                .command(control, Command::Repair(names.to_vec()))
                .await?
            {
                Notice::Repaired(1..) => Ok(()),
                _ => Err(BoxError::from("the standby no longer has the right blocks")),
            }
        };
        let outcome = repaired.await;
        drop(fences);
        retry_mounts(context, &mover.pods).await;
        let (reason, message) = match &outcome {
            Ok(()) => (
                "VolumeRepaired",
                "The volume was repaired from its standby, and its containers were restarted"
                    .to_owned(),
            ),
            Err(error) => (
                "VolumeNotRepaired",
                format!("{error}. Move the volume to {}", self.pair.node),
            ),
        };
        names
            .iter()
            .for_each(|name| self.warn(name, reason, message.clone()));
        outcome
    }
}
