//! Keeps the standbys of this node's volumes current, and hands a group over when it moves to its
//! standby.

mod checks;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use checks::Verification;
use futures::FutureExt as _;
use keelson_client::local_volumes::{health, state_of};
use keelson_process::supervision::caught;
use keelson_process::{Backoff, BoxError};
use keelson_volumes::copier::frame;
use keelson_volumes::failover::Health;
use keelson_volumes::moves::Stage;
use keelson_volumes::primary::{Duty, duty};
use keelson_volumes::replica::Rejection;
use keelson_volumes::standby::Pair;
use keelson_volumes::{Volume, next_generation};
use nodeagent_host::untrusted::blocking;
use nodeagent_resources::volumes::provision::Fence;
use nodeagent_resources::volumes::standbys::{Comparison, Standbys, group_of};
use nodeagent_volumes::agent::Request;
use nodeagent_volumes::standby::{ARGUMENT, Command, Notice, Role, hand_over};
use serde::Deserialize;
use serde_json::json;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::incoming::ID_PREFIX;
use crate::backups::Interruption;
use crate::copiers::{Copier, STALL_TIMEOUT, retry_mounts};
use crate::directories::subject;
use crate::moves::Mover;
use crate::users::fence_if_unused;

/// The next update follows after this time, or after [`RUN_PER_PAUSE`] times the last pause of the
/// pods.
const INTERVAL: Duration = Duration::from_secs(3);
const RUN_PER_PAUSE: u32 = 10;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The number of failures in a row before users get an event. A restart, a growth or a rollback
/// costs some attempts too.
const QUIET_FAILURES: u32 = 5;
/// The time after which an event with the same error is repeated, since events expire after an
/// hour.
const REPEAT_EVENT: Duration = Duration::from_secs(1800);
/// Minimum time between two error events. More would use up the rate limit that a failover's events
/// need.
const NEXT_EVENT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(100);
const NO_SNAPSHOT: &str = "the volume's writes did not reach its disk within a pause";

/// Runs an updater for each group for which this node has a [`Duty`].
pub async fn run(mover: &Arc<Mover>) {
    let (mut changes, mut running) = (mover.volumes.subscribe(), HashMap::new());
    loop {
        let mut ended = std::mem::take(&mut running);
        for leader in mover
            .volumes
            .store()
            .values()
            .map(|volume| state_of(volume))
            .filter(Volume::is_leader)
        {
            let group = group_of(&mover.volumes, &leader.name);
            let Some(pair) = duty(&group, &mover.context.node.name).and(leader.pair) else {
                continue;
            };
            let key = (
                pair.id.clone(),
                Vec::from_iter(group.iter().map(Volume::settled_generation)),
            );
            let guard = ended.remove(&key).unwrap_or_else(|| {
                let updater = Updater::new(mover.clone(), pair);
                let guard = updater.over.clone().drop_guard();
                // An updater is cancelled and not aborted, because it has to resume the pods that
                // it has paused.
                keelson_process::spawn(updater.run().boxed());
                guard
            });
            running.insert(key, guard);
        }
        drop(ended);
        if changes.batch().await.is_none() {
            return;
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum FromSender {
    Request(Request),
    Notice(Notice),
}

struct Updater {
    mover: Arc<Mover>,
    pair: Pair,
    /// The check before a move to the standby, while one is requested.
    verification: Option<Verification>,
    /// False if the last session could not open the images, and so has not asked the standby.
    has_images: bool,
    over: CancellationToken,
    interruption: Interruption,
    /// The number of failures since the last update.
    failures: u32,
    /// When the present session began to read the images, until its first update is done.
    resyncing_since: Option<Instant>,
    last_pause: Duration,
    last_event: Option<(String, Instant)>,
}

impl Updater {
    fn new(mover: Arc<Mover>, pair: Pair) -> Updater {
        let interruption = Interruption::new(
            mover.context.clone(),
            mover.pods.clone(),
            mover.directories.folder(),
        );
        let (over, failures, resyncing_since, last_pause, last_event) = Default::default();
        Updater {
            mover,
            pair,
            verification: None,
            has_images: true,
            over,
            interruption,
            failures,
            resyncing_since,
            last_pause,
            last_event,
        }
    }

    fn standbys(&self) -> &Standbys {
        &self.mover.context.provision.standbys
    }

    fn forget_damage(&self) {
        self.standbys()
            .damaged
            .lock()
            .retain(|name| !self.pair.members.contains(name));
    }

    fn group(&self) -> Vec<Volume> {
        group_of(&self.mover.volumes, &self.pair.members[0])
    }

    fn set_stage(&self, stage: Stage) {
        self.standbys()
            .outgoing
            .lock()
            .insert(self.pair.id.clone(), stage);
    }

    async fn run(mut self) {
        let over = self.over.clone();
        loop {
            let outcome = over
                .run_until_cancelled(caught("standby-update", self.run_session()))
                .await;
            if let Err(error) = self.interruption.end().await {
                tracing::warn!(%error, "cannot finish an interrupted update of a standby");
            }
            let Some(Err(error)) =
                outcome.map(|caught| caught.unwrap_or_else(|panic| Err(panic.into())))
            else {
                break;
            };
            self.note_failure(format!("{:.600}", error.to_string()));
            self.standbys().note_comparison(
                &self.group(),
                self.has_images.then_some(Comparison::NoResponse),
            );
            // An image that a person has repaired must not stay lost while its standby is down.
            if self.has_images {
                self.forget_damage();
            }
            // A resync that fails again and again must not keep both disks busy.
            let wasted = self
                .resyncing_since
                .take()
                .filter(|_| self.failures >= QUIET_FAILURES);
            let rest = wasted
                .map(|since| since.elapsed().min(STALL_TIMEOUT))
                .unwrap_or_default();
            over.run_until_cancelled(sleep(BACKOFF.after(self.failures) + rest))
                .await;
        }
        over.cancelled().await;
        self.standbys().outgoing.lock().remove(&self.pair.id);
        self.standbys().checks.lock().remove(&self.pair.id);
        self.forget_damage();
        // Pods may have been waiting at the fences of a handover.
        retry_mounts(&self.mover.context, &self.mover.pods).await;
    }

    fn note_failure(&mut self, why: String) {
        self.failures = self.failures.saturating_add(1);
        self.set_stage(Stage::Retrying(why.clone()));
        if self.failures < QUIET_FAILURES {
            return tracing::info!(
                volume = self.pair.members[0],
                error = why,
                "cannot update a standby, trying again"
            );
        }
        let is_told = |(told, at): &(String, Instant)| {
            at.elapsed()
                < if *told == why {
                    REPEAT_EVENT
                } else {
                    NEXT_EVENT
                }
        };
        if self.last_event.as_ref().is_some_and(is_told) {
            return;
        }
        for volume in self
            .pair
            .members
            .iter()
            .filter_map(|name| self.mover.volumes.get("", name))
        {
            let message = format!("The standby on {} is not updated: {why}", self.pair.node);
            self.mover
                .context
                .recorder
                .warning(&subject(&volume), "StandbyNotUpdated", message);
        }
        self.last_event = Some((why, Instant::now()));
    }

    /// Runs one session with the standby. It returns without an error only after a handover.
    async fn run_session(&mut self) -> Result<(), BoxError> {
        let (mover, pair) = (self.mover.clone(), self.pair.clone());
        // An earlier session's handover may be about to commit, and a further update would take its
        // generation from the copies.
        if pair
            .members
            .iter()
            .any(|name| mover.context.provision.is_fenced(name))
        {
            return Err("the volume is being moved or rolled back".into());
        }
        mover.nodes.synced().await;
        let standby = mover
            .nodes
            .get("", &pair.node)
            .ok_or("the node is not in the cluster")?;
        // After a failover, pods must not wait for the connection to the dead node to time out.
        if health(Some(&standby)) != Health::Healthy {
            self.standbys()
                .note_comparison(&self.group(), Some(Comparison::NoResponse));
        }
        (self.has_images, self.verification) = (true, None);
        let Copier {
            process,
            peer,
            mut control,
        } = Copier::start(ARGUMENT, &mover.context)?;
        frame::send(&mut control, &Role::Send(pair.members.clone()), &[]).await?;
        let id = format!("{ID_PREFIX}{}", pair.id);
        let (group, generation, fences) = tokio::select! {
            biased;
            last = self.update_until_handover(&mut control) => last?,
            Err(error) = mover.uplink.relay(peer, &standby, [&pair.members[0], &id]) => return Err(error),
        };
        drop(process);
        let is_checked = self.is_checked(&group);
        // The thread outlives a cancellation, so it holds the fences and announces the outcome
        // itself.
        let commit = move || {
            let tell = || mover.context.provision.departed.notify_one();
            let outcome = hand_over(
                &mover.context.images(),
                &group,
                generation,
                is_checked,
                tell,
            );
            drop(fences);
            tell();
            mover.context.provision.standbys.changed.notify_one();
            outcome
        };
        Ok(blocking(commit).await??)
    }

    /// Sends updates until the group is handed over, and the standby has all of it under a new
    /// generation. Returns the group, that generation, and the fences that keep the group from
    /// changing here.
    async fn update_until_handover(
        &mut self,
        control: &mut UnixStream,
    ) -> Result<(Vec<Volume>, u64, Vec<Fence>), BoxError> {
        let (group, fences) = loop {
            let is_updated = self.update(control, None).await?.is_some();
            let next =
                Instant::now() + INTERVAL.max(std::mem::take(&mut self.last_pause) * RUN_PER_PAUSE);
            if is_updated {
                self.check(control, next).await?;
            } else {
                self.note_failure(NO_SNAPSHOT.to_owned());
            }
            // The group is handed over only after its check, which begins as soon as the move is
            // requested.
            match &self.verification {
                Some(verification) if verification.is_over() => {
                    if let Ok(fenced) = timeout_at(next, self.fence_for_handover()).await {
                        break fenced?;
                    }
                }
                None if is_updated => _ = timeout_at(next, self.until_move_is_requested()).await,
                _ => sleep_until(next).await,
            }
        };
        let (images, names) = (self.mover.context.images(), self.pair.members.clone());
        blocking(move || {
            names
                .iter()
                .try_for_each(|name| images.flush(name).and_then(|()| images.detach(name)))
        })
        .await??;
        let generation = next_generation(
            &group,
            jiff::Timestamp::now().as_microsecond().unsigned_abs(),
        );
        let bytes = self
            .update(control, Some(generation))
            .await?
            .ok_or(NO_SNAPSHOT)?;
        tracing::info!(
            volume = self.pair.members[0],
            to = self.pair.node,
            bytes,
            "sent the last changes to a standby"
        );
        Ok((group, generation, fences))
    }

    /// Waits until the group is to be handed over and its pods have ended. Returns the group with
    /// the fences that keep new pods from it.
    async fn fence_for_handover(&self) -> std::io::Result<(Vec<Volume>, Vec<Fence>)> {
        let Mover {
            context,
            pods,
            volumes,
            ..
        } = &*self.mover;
        let mut changes = volumes.subscribe();
        loop {
            let (group, mut fences) = (self.group(), Vec::new());
            if duty(&group, &context.node.name) != Some(Duty::HandOver)
                || group[0].pair.as_ref() != Some(&self.pair)
            {
                changes
                    .batch()
                    .await
                    .ok_or(std::io::ErrorKind::Interrupted)?;
                continue;
            }
            for member in self
                .pair
                .members
                .iter()
                .filter_map(|name| volumes.get("", name))
            {
                fences.extend(fence_if_unused(context, pods, &member).await?);
            }
            if fences.len() == group.len() {
                return Ok((group, fences));
            }
            drop(fences);
            sleep(POLL).await;
        }
    }

    /// Has the sender make one update. Returns the bytes sent, or `None` if there was no snapshot.
    async fn update(
        &mut self,
        control: &mut UnixStream,
        handover: Option<u64>,
    ) -> Result<Option<u64>, BoxError> {
        let generation = self
            .group()
            .iter()
            .map(Volume::generation)
            .min()
            .unwrap_or(0);
        let Notice::Updated(bytes) = self
            .command(
                control,
                Command::Update {
                    generation,
                    handover,
                },
            )
            .await?
        else {
            return Ok(None);
        };
        (self.failures, self.resyncing_since) = (0, None);
        self.set_stage(Stage::Ready);
        Ok(Some(bytes))
    }

    /// Has the sender carry out a command, and pauses pods for it. Returns the notice that ends the
    /// command.
    async fn command(
        &mut self,
        control: &mut UnixStream,
        command: Command,
    ) -> Result<Notice, BoxError> {
        // An error is ignored: a sender that has ended has sent its reason first, which is read
        // below.
        let _ = frame::send(&mut *control, &command, &[]).await;
        let mut paused_at = Instant::now();
        loop {
            let next = timeout(STALL_TIMEOUT, frame::receive(&mut *control))
                .await
                .map_err(|_| "it makes no progress")?;
            let reply = match next.map_err(|_| "the copier has died")?.0 {
                FromSender::Request(Request::Hold(names)) => {
                    json!(self.interruption.hold(&names, &self.over).await)
                }
                FromSender::Request(Request::Pause(longest)) => {
                    paused_at = Instant::now();
                    json!(self.interruption.pause(longest))
                }
                FromSender::Request(_) => {
                    self.last_pause = paused_at.elapsed();
                    json!(self.interruption.end().await)
                }
                FromSender::Notice(Notice::Progress { sent, total }) => {
                    self.note_progress(sent, total);
                    continue;
                }
                FromSender::Notice(Notice::Accepted) => {
                    self.forget_damage();
                    self.standbys()
                        .note_comparison(&self.group(), Some(Comparison::Accepted));
                    continue;
                }
                FromSender::Notice(Notice::Behind) => {
                    self.standbys()
                        .note_comparison(&self.group(), Some(Comparison::Behind));
                    return Err(format!("on the standby: {}", Rejection::Ahead).into());
                }
                FromSender::Notice(Notice::Unusable {
                    member,
                    is_damaged,
                    why,
                }) => {
                    self.has_images = false;
                    self.standbys().damaged.lock().extend(
                        self.pair
                            .members
                            .get(member)
                            .filter(|_| is_damaged)
                            .cloned(),
                    );
                    return Err(why.into());
                }
                FromSender::Notice(Notice::Failed(why)) => return Err(why.into()),
                FromSender::Notice(last) => return Ok(last),
            };
            frame::send(&mut *control, &reply, &[]).await?;
        }
    }

    fn note_progress(&mut self, sent: u64, total: u64) {
        if self.standbys().outgoing.lock().get(&self.pair.id) != Some(&Stage::Ready) {
            self.resyncing_since.get_or_insert_with(Instant::now);
            self.set_stage(Stage::Copying { sent, total });
        }
    }
}
