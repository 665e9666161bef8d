//! A member's start, from its flags and its directory to a log and a state that have passed their
//! checks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keelson_files::damage::examine;
use keelson_grpc::repair::ReplaceRequest;
use keelson_process::BoxError;
use tokio::time::Instant;

use super::data::{self, Data, Failure, Remedy};
use super::record::{Phase, Record, RecordFile};
use super::{copy, replacement};
use crate::Error;
use crate::bootstrap::{self, Beginning};
use crate::disk::{DataDirectory, Identity};
use crate::listeners::Entrance;
use crate::novelty::{self, Wiped};
use crate::options::Options;
use crate::raft::{Dialer, Log, Machine, Peer, PeerTls, off_thread};

/// The process ends after so long without the others. The next one examines the directory anew: its
/// disk may have been mounted.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub struct Opening<'a> {
    pub options: &'a Options,
    pub data_dir: PathBuf,
    pub record: &'a Arc<RecordFile>,
    pub entrance: &'a Entrance,
    pub tls: Option<PeerTls>,
}

pub struct Opened {
    pub identity: Identity,
    /// See [`DataDirectory::instance`].
    pub instance: Option<u64>,
    /// The founding members, when this member is one of them.
    pub founders: Option<BTreeMap<u64, Peer>>,
    pub log: Log,
    pub machine: Arc<Machine>,
}

impl Opening<'_> {
    pub async fn open(&self) -> Result<Opened, Error> {
        match self.open_as_it_is().await {
            Ok(opened) => {
                // The disk that was missing is back.
                let is_over = |phase| matches!(phase, Phase::Waiting | Phase::Impossible);
                self.record.change(|record| {
                    record.repair.take_if(|repair| is_over(repair.phase));
                    // Before the member runs on a restored store, which would then pass for an
                    // earlier one.
                    if record
                        .member
                        .as_ref()
                        .is_some_and(|it| it.is_of_another_store(&opened.identity, opened.instance))
                    {
                        *record = Record::default();
                    }
                });
                return Ok(opened);
            }
            Err(Failure::Other(error)) => return Err(error),
            Err(Failure::EarlierStore) => return Err(self.refuse_earlier_store()),
            Err(Failure::State {
                cause,
                identity,
                purged,
            }) => self.copy_state(&cause, &identity, purged).await?,
            Err(Failure::Log { cause, remedy }) => self.replace(&cause, remedy).await?,
        }
        self.record.enter(Phase::CatchingUp, None);
        self.open_as_it_is().await.map_err(|failure| match failure {
            Failure::Other(error) => error,
            Failure::EarlierStore => self.refuse_earlier_store(),
            Failure::State { cause, .. } | Failure::Log { cause, .. } => {
                Error::Options(format!("right after a repair, {cause}: replace the disk"))
            }
        })
    }

    async fn open_as_it_is(&self) -> Result<Opened, Failure> {
        self.check_directory()?;
        let gone = |Wiped(identity)| {
            let cause = format!(
                "member {:x} has taken part before, and {}",
                identity.member_id,
                self.has_no_data()
            );
            Failure::Log {
                cause,
                remedy: Remedy::Mount,
            }
        };
        let Beginning {
            identity,
            founders,
            is_without_data,
        } = bootstrap::find_identity(self.options, &self.data_dir, self.tls.clone())
            .await?
            .map_err(gone)?;
        if let Some(founders) = founders.as_ref().filter(|_| is_without_data) {
            self.entrance.set_young(Some(identity.cluster_id));
            let dialer = Dialer::new(identity.cluster_id, self.tls.clone());
            let is_new = novelty::assure(&dialer, &identity, founders).await?;
            is_new
                .inspect_err(|_| self.entrance.set_young(None))
                .map_err(gone)?;
        }
        let (root, recorded) = (self.data_dir.clone(), self.record.member());
        let (reserve, cache) = (
            self.options.disk_reserve_bytes,
            self.options.state_cache_bytes,
        );
        let opened = off_thread::run(move || {
            let Data {
                journal,
                machine,
                instance,
            } = data::open(&root, &identity, recorded.as_ref(), cache)?;
            let log = Log::open(journal, root, reserve)?;
            Ok(Opened {
                identity,
                instance,
                founders,
                log,
                machine: Arc::new(machine),
            })
        });
        opened
            .await
            .map_err(|error| Error::Consensus(error.to_string()))?
    }

    fn refuse_earlier_store(&self) -> Error {
        let message = format!(
            "{} is an old copy, from before a restore or a recovery. Unmount this disk, or mount the one that the member had last; \
             or, to go on with the old data, run `keelson store recover --member={}`",
            self.data_dir.display(),
            self.options.name
        );
        self.record.enter(Phase::Impossible, Some(&message));
        Error::Options(message)
    }

    fn has_no_data(&self) -> String {
        format!("{} has no data", self.data_dir.display())
    }

    /// Whether the directory is the one that this member had last.
    fn check_directory(&self) -> Result<(), Failure> {
        let lost = |cause, remedy| Err(Failure::Log { cause, remedy });
        let identity = match examine(|| DataDirectory::identity(&self.data_dir)) {
            Ok(Some(identity)) => identity,
            Ok(None) if DataDirectory::is_half_restored(&self.data_dir) => return Ok(()),
            Ok(None) if DataDirectory::has_log_or_state(&self.data_dir) => {
                return lost(
                    format!("{} is missing", self.data_dir.join("member.json").display()),
                    Remedy::Backup,
                );
            }
            Ok(None) if self.record.exists() => {
                return lost(
                    format!("this member has run before, and {}", self.has_no_data()),
                    Remedy::Mount,
                );
            }
            Ok(None) => return Ok(()),
            Err(failure) => return Err(Failure::of_log(failure, Remedy::Backup)),
        };
        // Whether the data of another cluster is newly restored, its log will tell.
        let Some(recorded) = self
            .record
            .member()
            .filter(|member| member.cluster_id == identity.cluster_id)
        else {
            return Ok(());
        };
        match self
            .record
            .repair()
            .filter(|repair| repair.phase == Phase::Outvoted)
        {
            Some(repair) => lost(repair.cause, Remedy::Backup),
            None if recorded.member_id != identity.member_id => {
                let cause = format!(
                    "{} is an old copy, from before this member was replaced",
                    self.data_dir.display()
                );
                lost(cause, Remedy::AcceptOldCopy)
            }
            None => Ok(()),
        }
    }

    async fn copy_state(
        &self,
        cause: &str,
        identity: &Identity,
        purged: Option<u64>,
    ) -> Result<(), Error> {
        let (root, cache) = (&self.data_dir, self.options.state_cache_bytes);
        let Some(least_index) = purged else {
            tracing::error!(cause, "building the state again from the log");
            self.record.enter(Phase::Waiting, Some(cause));
            return Ok(DataDirectory::claim(root, identity)?.set_state_aside()?);
        };
        let dialer = Dialer::new(identity.cluster_id, self.tls.clone());
        self.with_others(cause, Remedy::Backup, async |peer| {
            copy::from(&dialer, peer, root, cache, least_index).await
        })
        .await
    }

    async fn replace(&self, cause: &str, remedy: Remedy) -> Result<(), Error> {
        DataDirectory::refuse_foreign_files(&self.data_dir)?;
        let recorded = self
            .record
            .member()
            .map(|member| (member.cluster_id, member.member_id));
        let of_data = DataDirectory::identity(&self.data_dir)
            .ok()
            .flatten()
            .map(|it| (it.cluster_id, it.member_id));
        let recorded =
            recorded.filter(|recorded| of_data.is_none_or(|of_data| of_data.0 == recorded.0));
        let (cluster_id, lost_id) = recorded.or(of_data).unwrap_or_default();
        let (name, peer_urls) = (
            self.options.name.clone(),
            self.options.initial_advertise_peer_urls.clone(),
        );
        let request = ReplaceRequest {
            cluster_id,
            lost_id,
            name: name.clone(),
            peer_urls,
        };
        let dialer = Dialer::new(cluster_id, self.tls.clone());
        let response = self.with_others(cause, remedy, async |peer| {
            replacement::request(&dialer, peer, &request).await
        });
        let response = response.await?;
        let identity = Identity {
            cluster_id: response.cluster_id,
            member_id: response.member_id,
            name,
        };
        tracing::warn!(
            member = format!("{:x}", identity.member_id),
            "joining again under a new ID"
        );
        let (root, record) = (self.data_dir.clone(), self.record.clone());
        let begun = off_thread::run(move || {
            // First, so that after a crash the old data is known for an old copy.
            record.change(|record| {
                if let Some(repair) = &mut record.repair {
                    (repair.phase, repair.promotes) =
                        (Phase::CatchingUp, repair.promotes || response.was_voter);
                }
                if let Some(member) = &mut record.member {
                    (member.cluster_id, member.member_id, member.term) =
                        (identity.cluster_id, identity.member_id, 0);
                }
            });
            DataDirectory::begin_anew(&root, &identity).map(drop)
        });
        Ok(begun
            .await
            .map_err(|error| Error::Consensus(error.to_string()))??)
    }

    /// Tries one of the other members after another, until one has helped.
    async fn with_others<T>(
        &self,
        cause: &str,
        remedy: Remedy,
        attempt: impl AsyncFn(&Peer) -> Result<T, BoxError>,
    ) -> Result<T, Error> {
        let others = self.others();
        if others.is_empty() {
            self.record.enter(
                Phase::Impossible,
                Some(&format!("{cause}. {}", self.advice(remedy))),
            );
            return Err(Error::Options(format!(
                "{cause}, and there is no other member. {}",
                self.advice(remedy)
            )));
        }
        tracing::error!(cause, "this member repairs itself from the others");
        // Data that was outvoted passes its own checks, so only the record keeps a later start from
        // using it.
        if self
            .record
            .repair()
            .is_none_or(|repair| repair.phase != Phase::Outvoted)
        {
            self.record.enter(Phase::Waiting, Some(cause));
        }
        let began = Instant::now();
        loop {
            let mut failures = Vec::new();
            for peer in &others {
                match attempt(peer).await {
                    Ok(outcome) => return Ok(outcome),
                    Err(error) => {
                        failures.push(format!("{}: {}", peer.urls.join(","), short(&error)))
                    }
                }
            }
            if began.elapsed() > GIVE_UP_AFTER {
                return Err(Error::Options(format!(
                    "{cause}, and the other members cannot repair this one ({}). Start them. If they are lost too: {}",
                    failures.join("; "),
                    self.advice(remedy)
                )));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// The flags name the members of the beginning, and the record those that this member knew
    /// last.
    fn others(&self) -> Vec<Peer> {
        let data = DataDirectory::identity(&self.data_dir).ok().flatten();
        let recorded = self
            .record
            .member()
            .filter(|it| data.is_none_or(|data| data.cluster_id == it.cluster_id));
        let mut others = match recorded {
            Some(member) if member.others.is_empty() => return Vec::new(),
            Some(member) => member.others,
            None => Vec::new(),
        };
        let initial = self
            .options
            .initial_cluster
            .as_deref()
            .map(bootstrap::parse_initial_cluster);
        for peer in initial.into_iter().flatten().flatten() {
            if peer.name != self.options.name && others.iter().all(|known| known.urls != peer.urls)
            {
                others.push(peer);
            }
        }
        others
    }

    fn advice(&self, remedy: Remedy) -> String {
        let recover = format!("`keelson store recover --member={}", self.options.name);
        match remedy {
            Remedy::Mount => "Mount its disk, or restore a backup".to_owned(),
            Remedy::AcceptOldCopy => {
                format!("Mount its disk; or, to go on with the old data, run {recover}`")
            }
            Remedy::Salvage => {
                format!("Keep what is intact with {recover} --accept-loss`, or restore a backup")
            }
            Remedy::Backup => "Restore a backup".to_owned(),
        }
    }
}

/// A gRPC status prints all of its fields.
fn short(error: &BoxError) -> String {
    error
        .downcast_ref::<tonic::Status>()
        .map_or_else(|| error.to_string(), |status| status.message().to_owned())
}
