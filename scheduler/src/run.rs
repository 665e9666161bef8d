//! The life of the scheduler: caches, leadership, the actor and what feeds it.

use std::net::SocketAddr;
use std::sync::Arc;

use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, Informer, InformerOptions, Subscription};
use keelson_client::leader::{self, LeaderOptions};
use keelson_client::{Cached, Client, ObjectKey};
use keelson_process::identity::{self, ClientAuth, TlsFiles};
use keelson_process::supervision::{Inbox, Spec, supervise};
use keelson_process::{Process, Shutdown, supervised};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use crate::Options;
use crate::cluster::Pod;
use crate::extenders::Extender;
use crate::metrics::Counts;
use crate::outcome::Outcomes;
use crate::profile::{Profile, Profiles};
use crate::service::{Caches, DeviceCaches, FLUSH, Message, Scheduler, Turns};

/// Why the scheduler ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use {path}: {source}")]
    Certificate {
        path: String,
        source: std::io::Error,
    },
    #[error("cannot serve health and metrics: {0}")]
    Identity(#[from] identity::Error),
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: std::io::Error,
    },
    #[error("cannot reach the cluster: {0}")]
    Client(#[from] keelson_client::Error),
    #[error("leader election lost")]
    LeadershipLost,
}

/// Runs until the process is asked to end. Having lost the Lease, it keeps its caches and stands
/// for election again.
pub async fn run(options: Options, process: Process) -> Result<(), Error> {
    let client = Client::from_kubeconfig(
        &options.kubeconfig,
        &format!("kube-scheduler/{}", process.version),
    )?;
    serve_health(&options, &process).await?;
    let synced = process.health.check("informer-sync");
    let shutdown = process.shutdown.clone();
    // As upstream: a pod that has ended takes no room, so its further changes are of no use here.
    let unfinished = "status.phase!=Succeeded,status.phase!=Failed";
    let of_pods = InformerOptions::default()
        .fields(unfinished)
        .transform(Pod::share_labels);
    let caches = Caches {
        pods: Informer::start_on(client.resource(&Pod::resource(), ""), of_pods, &shutdown),
        nodes: Informer::start(&client, InformerOptions::default(), &shutdown),
        namespaces: Informer::start(&client, InformerOptions::default(), &shutdown),
        claims: Informer::start(&client, InformerOptions::default(), &shutdown),
        volumes: Informer::start(&client, InformerOptions::default(), &shutdown),
        classes: Informer::start(&client, InformerOptions::default(), &shutdown),
        drivers: Informer::start(&client, InformerOptions::default(), &shutdown),
        driver_nodes: Informer::start(&client, InformerOptions::default(), &shutdown),
        capacities: Informer::start(&client, InformerOptions::default(), &shutdown),
        budgets: Informer::start(&client, InformerOptions::default(), &shutdown),
        devices: DeviceCaches::start(&client, &shutdown),
    };
    if !caches.synced().await {
        return Ok(());
    }
    synced.set_ok();
    crate::advice::serve(
        &client,
        &shutdown,
        caches.clone(),
        profiles(&options),
        &options.configuration.extenders,
    );
    let counts = Counts::new(&process.metrics);
    if !options.leader_elect {
        schedule(&options, &process, &client, caches, counts, &shutdown).await;
        return Ok(());
    }
    let identity = leader::unique_identity(&hostname());
    let election = LeaderOptions {
        lease_duration: options.leader_elect_lease_duration,
        renew_deadline: options.leader_elect_renew_deadline,
        retry_period: options.leader_elect_retry_period,
        ..LeaderOptions::new(
            &options.leader_elect_resource_namespace,
            &options.leader_elect_resource_name,
            &identity,
        )
    };
    let mut candidate = leader::Candidate::new(&client, election);
    while let Some(leadership) = candidate.lead(&shutdown).await {
        let (guarded, ended) = (client.with_guard(leadership.guard()), leadership.shutdown());
        if ended
            .token()
            .run_until_cancelled(catch_up(&caches))
            .await
            .is_some()
        {
            schedule(
                &options,
                &process,
                &guarded,
                caches.clone(),
                counts.clone(),
                ended,
            )
            .await;
        }
        if shutdown.has_begun() {
            leadership.release().await;
            break;
        }
        tracing::warn!(
            "scheduling has stopped; keeping the caches and standing for election again"
        );
    }
    Ok(())
}

/// Waits until the caches show all that earlier leaders have bound, or the same room would be given
/// twice.
async fn catch_up(caches: &Caches) {
    let devices = caches.devices.claims.freshness();
    for cache in [
        caches.pods.freshness(),
        caches.claims.freshness(),
        caches.volumes.freshness(),
        devices,
    ] {
        while let Err(error) = cache.catch_up().await {
            tracing::warn!(%error, "cannot bring the caches up to date, trying again");
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }
    }
}

fn profiles(options: &Options) -> Profiles {
    match options.configuration.profiles.as_slice() {
        [] => Profiles::new([Profile::named(&options.scheduler_name)]),
        profiles => Profiles::new(profiles.iter().cloned()),
    }
}

/// Schedules until the shutdown.
async fn schedule(
    options: &Options,
    process: &Process,
    client: &Client,
    caches: Caches,
    counts: Counts,
    shutdown: &Shutdown,
) {
    let profiles = profiles(options);
    let pods = caches.pods.subscribe_to({
        let profiles = profiles.clone();
        move |pod| pod.concerns(&profiles)
    });
    let extenders: Arc<[Extender]> = options.configuration.extenders.clone().into();
    let recorder = |name: &Arc<str>| (name.clone(), EventRecorder::new(client, name, "", shutdown));
    let outcomes = Outcomes::new(
        client.clone(),
        profiles.names().map(recorder).collect(),
        counts.clone(),
    );
    let (at, mut next_turn) = watch::channel(None);
    // Bounded by the bindings under way, each of which sends at most two.
    let (news, mut heard) = mpsc::unbounded_channel();
    let turns = Turns {
        now: Arc::new(Notify::new()),
        at,
        news,
    };
    let factory = {
        let (caches, turns, profiles) = (caches.clone(), turns.clone(), profiles.clone());
        move || {
            let (profiles, extenders) = (profiles.clone(), extenders.clone());
            Scheduler::new(
                caches.clone(),
                outcomes.clone(),
                counts.clone(),
                turns.clone(),
                profiles,
                extenders,
            )
        }
    };
    let inbox = supervise(process, Spec::new("scheduler"), factory);
    keelson_process::spawn(feed(
        caches.namespaces.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Namespaces,
    ));
    keelson_process::spawn(feed(
        caches.nodes.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Nodes,
    ));
    keelson_process::spawn(feed(
        caches.classes.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Classes,
    ));
    keelson_process::spawn(feed(
        caches.drivers.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Drivers,
    ));
    keelson_process::spawn(feed(
        caches.driver_nodes.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::DriverNodes,
    ));
    keelson_process::spawn(feed(
        caches.capacities.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Capacities,
    ));
    keelson_process::spawn(feed(
        caches.budgets.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Budgets,
    ));
    keelson_process::spawn(feed(
        caches.volumes.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Volumes,
    ));
    keelson_process::spawn(feed(
        caches.claims.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::Claims,
    ));
    keelson_process::spawn(feed(
        caches.devices.classes.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::DeviceClasses,
    ));
    keelson_process::spawn(feed(
        caches.devices.slices.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::ResourceSlices,
    ));
    keelson_process::spawn(feed(
        caches.devices.claims.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        Message::ResourceClaims,
    ));
    keelson_process::spawn(feed(
        caches.devices.rules.subscribe(),
        inbox.clone(),
        shutdown.clone(),
        |_| Message::DeviceTaintRules,
    ));
    keelson_process::spawn(feed(pods, inbox.clone(), shutdown.clone(), Message::Pods));
    let claim_events = EventRecorder::new(client, "default-scheduler", "", shutdown);
    tokio::select! {
        () = supervised!("scheduler-turns", give_turns(&inbox, &turns.now, &mut next_turn, &mut heard, shutdown)) => {}
        () = supervised!("volume-targets", crate::moves::run(client, &caches, &profiles)) => {}
        () = supervised!("immediate-claims", crate::moves::immediate::run(client, &caches, &profiles, &claim_events)) => {}
        () = supervised!("volume-standbys", crate::moves::standbys::run(client, &caches, &profiles)) => {}
    }
}

/// Forwards what changed.
async fn feed<K: Cached>(
    mut changes: Subscription<K>,
    inbox: Inbox<Message>,
    shutdown: Shutdown,
    message: fn(Vec<ObjectKey>) -> Message,
) {
    let mut is_restart = false;
    supervised!("scheduler-feed", async {
        // The life before may have taken changes with it.
        if std::mem::replace(&mut is_restart, true) && inbox.send(Message::Reload).await.is_err() {
            return;
        }
        forward(&mut changes, &inbox, &shutdown, message).await;
    })
    .await
}

async fn forward<K: Cached>(
    changes: &mut Subscription<K>,
    inbox: &Inbox<Message>,
    shutdown: &Shutdown,
    message: fn(Vec<ObjectKey>) -> Message,
) {
    loop {
        let batch = tokio::select! {
            batch = changes.batch() => batch,
            () = shutdown.begun() => return,
        };
        let Some(batch) = batch else { return };
        let mut keys = Vec::with_capacity(batch.len());
        let mut dropped = false;
        for event in batch {
            match event {
                Event::Applied { new, .. } => keys.push(new.key()),
                Event::Deleted(object) => keys.push(object.key()),
                Event::Resync => dropped = true,
            }
        }
        let message = if dropped {
            Message::Reload
        } else {
            message(keys)
        };
        if inbox.send(message).await.is_err() {
            return;
        }
    }
}

/// Gives the scheduler its turns: when it asked for one, when a back-off ends, when there is news
/// of a binding, now and then.
async fn give_turns(
    inbox: &Inbox<Message>,
    now: &Notify,
    next_turn: &mut watch::Receiver<Option<Instant>>,
    news: &mut mpsc::UnboundedReceiver<Message>,
    shutdown: &Shutdown,
) {
    let mut flush = tokio::time::interval(FLUSH);
    loop {
        let due = *next_turn.borrow_and_update();
        let message = tokio::select! {
            () = shutdown.begun() => return,
            () = inbox.ended() => return,
            () = now.notified() => Message::Continue,
            () = sleep_until(due) => Message::Continue,
            _ = next_turn.changed() => continue,
            Some(message) = news.recv() => message,
            _ = flush.tick() => Message::Flush,
        };
        if inbox.send(message).await.is_err() {
            return;
        }
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

async fn serve_health(options: &Options, process: &Process) -> Result<(), Error> {
    if options.secure_port == 0 {
        return Ok(());
    }
    let tls = match (&options.tls_cert_file, &options.tls_private_key_file) {
        (Some(certificate), Some(key)) => Some(
            TlsFiles::new(certificate, certificate, key)
                .server_config(ClientAuth::None)
                .map_err(|error| match error {
                    identity::Error::Read { path, source } => Error::Certificate {
                        path: path.display().to_string(),
                        source,
                    },
                    other => other.into(),
                })?,
        ),
        _ => None,
    };
    let address = SocketAddr::new(options.bind_address, options.secure_port);
    let served = process
        .health
        .serve(address, tls, process.shutdown.clone())
        .await;
    served
        .map(drop)
        .map_err(|source| Error::Listen { address, source })
}

fn hostname() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if name.is_empty() {
        "scheduler".to_owned()
    } else {
        name.to_owned()
    }
}
