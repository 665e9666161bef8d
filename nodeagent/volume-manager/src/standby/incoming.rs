//! Receives the updates of a group whose standby this node is.

use std::io;

use keelson_client::local_volumes::state_of;
use keelson_volumes::copier::frame;
use keelson_volumes::replica::{self, Grant, Proof};
use keelson_volumes::storage::sized::Shape;
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::standbys::{fetch, largest_shape};
use nodeagent_volumes::standby::{ARGUMENT, Role};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::copiers::Copier;

/// The prefix of the pair's ID in a call that opens an update session. Otherwise the call is like
/// that of a move, and names the group's leader.
pub const ID_PREFIX: &str = "standby:";

/// Bounds the receiver processes, of which each group has one.
static RECEIVERS: Semaphore = Semaphore::const_new(256);

/// Asks the API server whether the caller is the primary of this leader's group, and this node its
/// standby.
pub async fn authorize(
    context: &Context,
    caller: &str,
    leader: &str,
    id: &str,
) -> Result<Vec<(Grant, Shape)>, Status> {
    let denied = || Status::permission_denied("the standby knows of no such pair");
    let unavailable = |error: keelson_client::Error| Status::unavailable(error.to_string());
    let leader = fetch(&context.client, leader)
        .await
        .map_err(unavailable)?
        .ok_or_else(denied)?;
    let (mut group, mut shapes) = (Vec::new(), Vec::new());
    for name in state_of(&leader).members() {
        let member = fetch(&context.client, name)
            .await
            .map_err(unavailable)?
            .ok_or_else(denied)?;
        group.push(state_of(&member));
        shapes.push(largest_shape(&member).ok_or_else(denied)?);
    }
    let grants = replica::authorize(&group, caller, &context.node.name, id).ok_or_else(denied)?;
    Ok(grants.into_iter().zip(shapes).collect())
}

/// Ends the members' earlier sessions, and starts a receiver that lives until `over` is cancelled.
/// Returns its socket for the sender.
pub async fn start_receiver(
    context: &Context,
    members: Vec<(Grant, Shape)>,
    over: CancellationToken,
) -> io::Result<UnixStream> {
    let (provision, mut names) = (context.provision.clone(), Vec::new());
    for (grant, _) in &members {
        let mut incoming = provision.standbys.incoming.lock();
        let session = incoming.entry(grant.name.clone()).or_default();
        std::mem::replace(&mut session.over, over.clone()).cancel();
        session.generation = grant.generation;
        names.push(grant.name.clone());
    }
    provision.standbys.changed.notify_one();
    let permit = RECEIVERS
        .try_acquire()
        .map_err(|_| io::Error::other("the node keeps too many standbys"))?;
    let Copier {
        mut process,
        peer,
        mut control,
    } = Copier::start(ARGUMENT, context)?;
    frame::send(&mut control, &Role::Receive(members), &[]).await?;
    keelson_process::spawn(async move {
        let mut is_first = true;
        while let Some(Ok((proofs, _))) = over
            .run_until_cancelled(frame::receive::<Vec<Proof>>(&mut control))
            .await
        {
            for (name, proof) in names.iter().zip(proofs) {
                provision
                    .standbys
                    .incoming
                    .lock()
                    .entry(name.clone())
                    .and_modify(|it| it.proof = Some(proof));
            }
            if std::mem::take(&mut is_first) {
                provision.standbys.changed.notify_one();
            }
        }
        let _ = process.kill().await;
        drop(permit);
    });
    Ok(peer)
}
