//! The copier's process. Its standard output is a socket that leads to `keelson` or another copier,
//! and its standard input one to the agent.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::Arc;

use keelson_volumes::copier::{ARGUMENT, Job, Message, frame};
use serde_json::{Value, json};

use crate::agent::{Request, ask};
use crate::kernel::yielding;
use crate::link::Link;
use crate::repository::{self, Snapshot};
use crate::sized::{Images, Pool, snapshots};
use crate::{backup, hand_made, moves, restore, standby};

/// Returns `None` if the arguments ask for an agent.
pub fn if_asked() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let role = arguments.next()?;
    let serve = match role.to_str()? {
        ARGUMENT => serve,
        moves::ARGUMENT => moves::serve,
        snapshots::ARGUMENT => snapshots::serve,
        standby::ARGUMENT => standby::serve,
        _ => return None,
    };
    let folder = arguments.next()?.into();
    let reserve = arguments
        .next()
        .and_then(|json| serde_json::from_str(json.to_str()?).ok())
        .unwrap_or_default();
    let images = Images {
        pool: Pool { folder, reserve },
    };
    // The process has inherited the agent's protection from the OOM killer. When memory is short, a
    // copier should be killed first.
    let _ = keelson_files::overwrite("/proc/self/oom_score_adj", "1000");
    let socket = |stream: BorrowedFd<'_>| stream.try_clone_to_owned().map(UnixStream::from);
    let served = || {
        serve(
            &images,
            socket(io::stdout().as_fd())?,
            &socket(io::stdin().as_fd())?,
        )
    };
    Some(match served() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("nodeagent {}: {error}", role.display());
            ExitCode::FAILURE
        }
    })
}

pub(crate) fn serve(images: &Images, keelson: UnixStream, agent: &UnixStream) -> io::Result<()> {
    let (job, _) = frame::read(&keelson)?;
    let link = Arc::new(Link::new(keelson));
    let outcome = link.reporting_progress(|| run(job, images, &link, agent));
    link.send(
        &Message::Done(link.check().and(outcome).map_err(|error| error.to_string())),
        &[],
    )
}

fn run(job: Job, images: &Images, link: &Arc<Link>, agent: &UnixStream) -> io::Result<Value> {
    let folder = &images.pool.folder;
    Ok(match job {
        Job::Prepare { key, password } => json!(repository::prepare(link, &key, &password)?),
        Job::BackUp { volumes, max_pause } => {
            json!(backup::back_up(link, agent, images, &volumes, max_pause)?)
        }
        Job::Has {
            name,
            inspect: Some(fill),
        } => json!(restore::inspect(images, &name, fill)?),
        Job::Has {
            name,
            inspect: None,
        } => json!(folder.join(&name).try_exists()? || images.has_volume(&name)?),
        Job::MovedTo {
            name,
            uid,
            generation,
        } => {
            let mut departure = None;
            for transit in moves::Transit::all(&images.pool)? {
                departure = departure.max(transit.departure(&name, &uid, generation)?);
            }
            json!(departure.map(|found| found.to))
        }
        Job::Restore {
            key,
            snapshot,
            path,
            name,
            image,
            options,
        } => {
            let open = || Snapshot::open(link, &key, &snapshot);
            let restore = restore::Restore {
                images,
                name: &name,
                options: options.clone().unwrap_or_default(),
            };
            let restored = yielding(|| match image {
                Some(shape) => restore.image(open, shape),
                None => restore.files(open, &path),
            })?;
            // There is no agent when files are extracted on a server.
            let _ = ask::<()>(agent, &Request::Restored);
            if options.is_some() {
                json!(restored)
            } else {
                json!(restored.is_new)
            }
        }
        Job::InspectPath { path } => json!(hand_made::inspect(&images.pool, &path)?),
        Job::RestorePath {
            key,
            snapshot,
            path,
            uid,
            skips_damage,
        } => {
            let open = || Snapshot::open(link, &key, &snapshot);
            let restored =
                yielding(|| hand_made::restore(&images.pool, open, &path, &uid, skips_damage))?;
            ask::<()>(agent, &Request::Restored)?;
            json!(restored)
        }
        Job::ReleasePath { uid } => {
            hand_made::awaited::end(folder, &uid)?;
            json!(ask::<()>(agent, &Request::Restored)?)
        }
        Job::Verify {
            key,
            snapshot,
            path,
        } => {
            json!(yielding(|| repository::survey(
                || Snapshot::open(link, &key, &snapshot),
                &path
            ))?)
        }
        Job::Prune {
            key,
            kept_tags,
            may_repack,
        } => {
            json!(yielding(|| repository::prune(
                link, &key, &kept_tags, may_repack
            ))?)
        }
        Job::RetireLeftover { id } => json!(images.retire_leftover(&id)?),
        Job::Recover { id, name } => json!(images.pool.retirement().recover(&id, &name)?),
        Job::Erase { id } => {
            images.pool.retirement().erase(&id)?;
            json!(images.pool.trim().map(drop)?)
        }
    })
}
