//! Sends one volume to another node: while its pods run, and once more when they have ended.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{annotate, image_mode, state_of};
use keelson_process::supervision::caught;
use keelson_process::{Backoff, BoxError};
use keelson_volumes::copier::frame;
use keelson_volumes::moves::{Move, REPORT, Report, Stage, State};
use keelson_volumes::primary::{Duty, duty};
use nodeagent_host::untrusted::blocking;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_resources::volumes::directories::Directories;
use nodeagent_resources::volumes::provision::Fence;
use nodeagent_resources::volumes::standbys::group_of;
use nodeagent_volumes::moves::{ARGUMENT, Command, Departure, Role};
use nodeagent_volumes::standby::pin_version;
use serde_json::json;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::link::Uplink;
use crate::copiers::{Copier, await_done};
use crate::users::fence_if_unused;

const MAX_ATTEMPTS: u32 = 4;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// The pods are stopped after this many passes, or sooner if a pass is no longer much shorter than
/// the one before.
const MAX_LIVE_PASSES: u32 = 6;
/// While the pods go on running, a further pass follows after this time, or after ten times the
/// length of the last.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(15);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A move to the standby is given up when its updates have failed for this long.
const MAX_STANDBY_OUTAGE: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

/// The state that all moves of this node share.
pub struct Mover {
    pub context: Context,
    pub directories: Directories,
    pub pods: Directory,
    pub nodes: Informer<Node>,
    /// The volumes of this node.
    pub volumes: Informer<PersistentVolume>,
    pub uplink: Arc<Uplink>,
}

impl Mover {
    /// Carries out a move, and keeps its report current until the future is dropped.
    pub(super) async fn send(self: Arc<Self>, volume: Arc<PersistentVolume>, current: Move) {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let transfer = Transfer {
            mover: self,
            name,
            volume,
            current,
            stage: watch::Sender::new(Stage::Copying { sent: 0, total: 0 }),
        };
        tokio::join!(transfer.run(), transfer.publish_stage());
    }
}

struct Transfer {
    mover: Arc<Mover>,
    name: String,
    /// The volume as it was when the transfer began.
    volume: Arc<PersistentVolume>,
    current: Move,
    stage: watch::Sender<Stage>,
}

impl Transfer {
    /// Returns the volume and its state from the cache, unless this move has ended or been
    /// committed.
    fn latest(&self) -> Option<(Arc<PersistentVolume>, State)> {
        let volume = self.mover.volumes.get("", &self.name)?;
        let state = state_of(&volume).moves;
        (state.current.as_ref()?.id == self.current.id && state.left_for().is_none())
            .then_some((volume, state))
    }

    fn is_stopping(&self) -> bool {
        self.latest().is_some_and(|(_, state)| state.holds_pods())
    }

    async fn publish_stage(&self) {
        let mut stages = self.stage.subscribe();
        while let Some((volume, state)) = self.latest() {
            let stage = stages.borrow_and_update().clone();
            if state.stage() == Some(&stage) {
                let _ = timeout(REPORT_INTERVAL, stages.changed()).await;
                continue;
            }
            let report = Report::Progress {
                id: self.current.id.clone(),
                stage,
            };
            match annotate(&self.mover.context.client, &volume, json!({REPORT: report})).await {
                Err(error) if !error.is_conflict() => {
                    tracing::warn!(volume = self.name, %error, "cannot report on a move, trying again");
                    sleep(REPORT_INTERVAL).await;
                }
                _ => sleep(POLL).await,
            }
        }
    }

    /// Reports the stage of the standby's updates, and then of its check, for as long as the
    /// updates carry out this move. Fails if they keep failing.
    async fn follow_standby(&self) -> Result<(), String> {
        let (context, mut failing_since, mut next_report) =
            (&self.mover.context, None, Instant::now());
        loop {
            let group = group_of(&self.mover.volumes, &self.name);
            // The members leave together, and are reported and switched one by one.
            let is_handing_over = self.is_stopping() && *self.stage.borrow() == Stage::Ready;
            let stage = match (
                duty(&group, &context.node.name),
                group.first().and_then(|it| it.pair.as_ref()),
            ) {
                (Some(Duty::PrepareHandover | Duty::HandOver), Some(pair)) => {
                    let standbys = &context.provision.standbys;
                    let updates = standbys.outgoing.lock().get(&pair.id).cloned();
                    if updates == Some(Stage::Ready) {
                        standbys.checks.lock().get(&pair.id).cloned()
                    } else {
                        updates
                    }
                }
                _ if is_handing_over => Some(Stage::Retrying(
                    "its pod's other volumes do not move with it".to_owned(),
                )),
                _ => return Ok(()),
            };
            match &stage {
                Some(Stage::Retrying(why))
                    if failing_since.get_or_insert(Instant::now()).elapsed()
                        > MAX_STANDBY_OUTAGE =>
                {
                    return Err(why.clone());
                }
                Some(Stage::Ready) => (failing_since, next_report) = (None, Instant::now()),
                _ => {}
            }
            if let Some(stage) = stage.filter(|_| !is_handing_over && next_report <= Instant::now())
            {
                next_report = Instant::now() + REPORT_INTERVAL;
                self.stage.send_replace(stage);
            }
            sleep(POLL).await;
        }
    }

    async fn run(&self) {
        if let Err(why) = self.follow_standby().await {
            return drop(self.stage.send_replace(Stage::Failed(why)));
        }
        for attempt in 1.. {
            let outcome = caught("volume-move", self.attempt())
                .await
                .unwrap_or_else(|panic| Err(panic.into()));
            let Err(error) = outcome else { return };
            tracing::warn!(volume = self.name, to = self.current.to, %error, attempt, "cannot copy a volume");
            let why = format!("{:.600}", error.to_string());
            // Pods that have been stopped do not wait for a whole new copy.
            if attempt == MAX_ATTEMPTS || self.is_stopping() {
                return drop(self.stage.send_replace(Stage::Failed(why)));
            }
            self.stage.send_replace(Stage::Retrying(why));
            sleep(BACKOFF.after(attempt)).await;
        }
    }

    /// Copies the volume from the start, and commits the move.
    async fn attempt(&self) -> Result<(), BoxError> {
        let Mover {
            context,
            directories,
            nodes,
            uplink,
            ..
        } = &*self.mover;
        if self.is_stopping() {
            return Err("the source's agent was restarted".into());
        }
        if !directories.keeps(&self.volume) {
            return Err("the volume is not in its node's folder of volumes".into());
        }
        let (volume, _) = self.latest().ok_or("the move has ended")?;
        context
            .provision
            .ensure(&context.client, directories, &volume)
            .await?;
        nodes.synced().await;
        let target = nodes
            .get("", &self.current.to)
            .ok_or("the target is not in the cluster")?;
        let Copier {
            process: _process,
            peer,
            mut control,
        } = Copier::start(ARGUMENT, context)?;
        // Each attempt has its own generation, so the copy of an earlier one is never taken for
        // this one's.
        let now = jiff::Timestamp::now().as_microsecond().unsigned_abs();
        let generation = state_of(&volume)
            .moves
            .generation()
            .saturating_add(1 + u64::from(rand::random::<u16>()))
            .max(now);
        let guards = tokio::select! {
            biased;
            copied = self.copy(&mut control, generation) => copied?,
            Err(error) = uplink.relay(peer, &target, [&self.name, &self.current.id]) => return Err(error),
        };
        let (directories, provision) = (directories.clone(), context.provision.clone());
        let departure = Departure {
            generation,
            to: self.current.to.clone(),
        };
        // The thread outlives a cancellation, so it holds the guards and announces the outcome
        // itself.
        let commit = move || {
            let left = directories.leave(&volume, &departure);
            drop(guards);
            provision.departed.notify_one();
            left
        };
        Ok(blocking(commit).await??)
    }

    /// Copies the volume until the target has all of it. Returns the guards that keep the volume
    /// and its version from changing here.
    async fn copy(
        &self,
        control: &mut UnixStream,
        generation: u64,
    ) -> Result<(Fence, Option<File>), BoxError> {
        let is_image = image_mode(&self.volume).is_some();
        frame::send(
            &mut *control,
            &Role::Send {
                name: self.name.clone(),
                is_image,
            },
            &[],
        )
        .await?;
        let mut last = Duration::MAX;
        for _ in 0..MAX_LIVE_PASSES {
            let before = std::mem::replace(&mut last, self.command(control, Command::Pass).await?);
            if last < POLL || last > before / 4 * 3 {
                break;
            }
        }
        self.stage.send_replace(Stage::Ready);
        let fence = loop {
            match timeout(MIN_PASS_INTERVAL.max(last * 10), self.fence_when_unused()).await {
                Ok(fence) => break fence?,
                Err(_) => last = self.command(control, Command::Pass).await?,
            }
        };
        let (images, name) = (self.mover.context.images(), self.name.clone());
        let close = move || {
            images.flush(&name)?;
            images.detach(&name)?;
            pin_version(&images, &name)
        };
        let pin = if is_image {
            Some(blocking(close).await??)
        } else {
            None
        };
        let took = self.command(control, Command::Finish(generation)).await?;
        tracing::info!(
            volume = self.name,
            to = self.current.to,
            last_pass_ms = took.as_millis(),
            "copied a volume"
        );
        Ok((fence, pin))
    }

    /// Has the sender carry out a command, and returns how long that took.
    async fn command(
        &self,
        control: &mut UnixStream,
        command: Command,
    ) -> Result<Duration, BoxError> {
        let begun = Instant::now();
        let mut next_report = begun;
        // An error is ignored: a sender that has ended has sent its reason first, which is read
        // below.
        let _ = frame::send(&mut *control, &command, &[]).await;
        let report = |sent, total| {
            if Instant::now() >= next_report && *self.stage.borrow() != Stage::Ready {
                next_report = Instant::now() + REPORT_INTERVAL;
                self.stage.send_replace(Stage::Copying { sent, total });
            }
        };
        await_done(control, report).await.map(|()| begun.elapsed())
    }

    /// Waits until the move holds pods back and the volume's pods have ended. Returns the fence
    /// that keeps new pods from the volume.
    async fn fence_when_unused(&self) -> std::io::Result<Fence> {
        loop {
            if let Some((volume, _)) = self.latest().filter(|(_, state)| state.holds_pods())
                && let Some(fence) =
                    fence_if_unused(&self.mover.context, &self.mover.pods, &volume).await?
            {
                return Ok(fence);
            }
            sleep(POLL).await;
        }
    }
}
