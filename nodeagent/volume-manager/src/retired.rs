//! Frees the node's [retired copies](keelson_volumes::retired) when their day is over, or when
//! their disk runs short.

use std::collections::{HashMap, HashSet};
use std::io;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use keelson_client::ListOptions;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::state_of;
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_client::storage::claim_of;
use keelson_process::BoxError;
use keelson_volumes::outdated::Held;
use keelson_volumes::retired::{Fate, Kind, Retired};
use keelson_volumes::storage::directories::NODE;
use nodeagent_host::machine::pressure::{Readings, Thresholds};
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking, blocking_within};
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::room;
use nodeagent_resources::volumes::standbys::fetch;
use nodeagent_volumes::sized::Pool;
use tokio::time::{Instant, sleep};

/// How often the disk's room is read while a copy could give way, and how often copies are looked
/// for otherwise.
const POLL: Duration = Duration::from_secs(5);
const IDLE_POLL: Duration = Duration::from_secs(60);
/// A copy goes by its age only after this agent has seen it for so long, because a machine's clock
/// may be wrong for a while.
const MIN_SEEN: Duration = Duration::from_secs(3600);

async fn on_disk<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce(&Pool) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let pool = context.images().pool;
    blocking(move || work(&pool)).await?
}

async fn list(context: &Context) -> io::Result<Vec<Retired>> {
    let pool = context.images().pool;
    blocking_within("the retired copies", FILE_SYSTEM_TIMEOUT, move || {
        pool.retirement().list()
    })
    .await?
}

/// Lists the retired copies, and the leftovers of volumes and snapshots that the API server does
/// not show on this node.
pub async fn list_with_leftovers(context: &Context) -> Result<Vec<Retired>, BoxError> {
    let (images, directories) = (context.images(), context.directories());
    // The disk is read first, because a volume's object is created before its directory.
    let find = move || images.leftovers(|name| directories.may_be_in_use(name));
    let mut leftovers =
        blocking_within("the leftovers of volumes", FILE_SYSTEM_TIMEOUT, find).await??;
    let own = ListOptions::labels(format!("{NODE}={}", context.node.name));
    // The snapshot from which a clone is made has the name of that clone.
    let volumes = context
        .client
        .all::<PersistentVolume>()
        .list(&own)
        .await?
        .items;
    let names = HashSet::<&str>::from_iter(
        volumes
            .iter()
            .filter_map(|volume| volume.metadata.name.as_deref()),
    );
    leftovers.retain(|copy| !names.contains(&*copy.volume));
    if leftovers
        .iter()
        .any(|copy| copy.kind == Kind::LeftoverSnapshot)
    {
        let contents = match context
            .client
            .all::<VolumeSnapshotContent>()
            .list(&own)
            .await
        {
            // A restored cluster may lack the kind.
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?.items,
        };
        let ids = HashSet::<&str>::from_iter(contents.iter().filter_map(VolumeSnapshotContent::id));
        leftovers
            .retain(|copy| copy.kind != Kind::LeftoverSnapshot || !ids.contains(&*copy.volume));
    }
    Ok([list(context).await?, leftovers].concat())
}

/// Lists the node's whole copies, for the API server's survey.
pub async fn list_held(context: &Context) -> io::Result<Vec<Held>> {
    let images = context.images();
    blocking_within("the copies of volumes", FILE_SYSTEM_TIMEOUT, move || {
        images.held()
    })
    .await?
}

/// Withdraws the release of a copy that has turned out to be needed.
pub async fn keep(context: &Context, id: &str) -> io::Result<()> {
    let id = id.to_owned();
    on_disk(context, move |pool| pool.retirement().keep(&id)).await
}

/// Frees the oldest copy that would go anyway, because the disk is short of room. Returns false if
/// there is none.
pub async fn give_way(context: &Context) -> io::Result<bool> {
    let free = |pool: &Pool| {
        let freed = pool.retirement().give_way()?;
        if freed.is_some() {
            pool.trim()?;
        }
        Ok(freed)
    };
    let Some(copy) = on_disk(context, free).await? else {
        return Ok(false);
    };
    let (kind, name) = (Some("Node".to_owned()), Some(context.node.name.clone()));
    let message = format!(
        "The {} of {} is freed early, because its disk is short of room",
        copy.kind,
        copy.title()
    );
    context.recorder.normal(
        &ObjectReference {
            kind,
            name,
            ..Default::default()
        },
        "RetiredCopyFreed",
        message,
    );
    Ok(true)
}

/// Runs until the future is dropped. `volumes` are those of this node, after whose changes most
/// copies are retired.
pub async fn run(context: &Context, volumes: &Informer<PersistentVolume>, thresholds: &Thresholds) {
    let (mut changes, mut tender) = (volumes.subscribe(), Tender::default());
    loop {
        let can_give_way = tender
            .check(context, thresholds)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot free a retired copy of a volume, trying again");
                false
            });
        sleep(POLL).await;
        if !can_give_way {
            let _ = tokio::time::timeout(IDLE_POLL, changes.batch()).await;
        }
        changes.take_ready();
    }
}

#[derive(Default)]
struct Tender {
    has_adopted: bool,
    /// Since when this agent has known each copy, by its ID.
    seen: HashMap<String, Instant>,
    tended_at: Option<Instant>,
}

impl Tender {
    /// Frees what is due. Returns true if a copy remains that would give way.
    async fn check(
        &mut self,
        context: &Context,
        thresholds: &Thresholds,
    ) -> Result<bool, BoxError> {
        if !self.has_adopted {
            on_disk(context, |pool| pool.retirement().adopt_leftovers()).await?;
            self.has_adopted = true;
        }
        let copies = list(context).await?;
        let has_new = copies.iter().any(|copy| !self.seen.contains_key(&copy.id));
        let seen_at = |copy: &Retired| {
            self.seen
                .get(&copy.id)
                .copied()
                .unwrap_or_else(Instant::now)
        };
        self.seen = copies
            .iter()
            .map(|copy| (copy.id.clone(), seen_at(copy)))
            .collect();
        let mut yielding = copies.iter().filter(|copy| copy.gives_way()).count();
        while yielding > 0 && is_short(context, thresholds).await? && give_way(context).await? {
            yielding -= 1;
        }
        context.provision.reclaimable.set_retired(yielding);
        if has_new
            || self
                .tended_at
                .is_none_or(|time| time.elapsed() >= IDLE_POLL)
        {
            self.tended_at = Some(Instant::now());
            keep_standbys_of_undeleted(context, &copies).await?;
            let seen = self.seen.clone();
            let is_new = move |copy: &Retired| {
                seen.get(&copy.id)
                    .is_none_or(|time| time.elapsed() < MIN_SEEN)
            };
            for copy in on_disk(context, move |pool| {
                pool.retirement().tend(Timestamp::now().as_second(), is_new)
            })
            .await?
            {
                tracing::info!(volume = copy.volume, kind = %copy.kind, "freed a retired copy");
            }
        }
        Ok(yielding > 0)
    }
}

async fn is_short(context: &Context, thresholds: &Thresholds) -> io::Result<bool> {
    let folder = context.directories().folder();
    let disk = blocking_within("the disk of the retired copies", POLL, move || {
        Readings::of_disk(&folder)
    })
    .await??;
    Ok(room::is_short(disk, thresholds))
}

/// Withdraws the release of a standby whose claim was deleted, if its volume has got a claim again.
/// Its primary may have died meanwhile.
async fn keep_standbys_of_undeleted(context: &Context, copies: &[Retired]) -> Result<(), BoxError> {
    for copy in copies
        .iter()
        .filter(|copy| (copy.kind, copy.fate) == (Kind::Standby, Fate::Released))
    {
        let Some(volume) = fetch(&context.client, &copy.volume).await? else {
            continue;
        };
        let claim = claim_of(&volume).and_then(|claim| claim.uid.clone());
        if state_of(&volume)
            .given_up
            .is_some_and(|given_up| given_up.claim != claim)
        {
            keep(context, &copy.id).await?;
        }
    }
    Ok(())
}
