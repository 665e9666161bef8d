//! Backs up the volumes that some pods share, as of one point in time.
//!
//! The volumes are copied while the pods run. If anything has changed since, the pods are paused
//! while the changed files are set aside, and a last pass stores these files. The pause lies
//! between the pods' hooks, and what a pre hook has written is copied ahead too.
//!
//! If all the volumes are images, and their node has the room, one pass reads their
//! [mirrors](crate::sized::mirror) instead.

mod capture;
mod pass;
mod provenance;
mod volume;

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use capture::Capture;
use jiff::Timestamp;
use keelson_volumes::copier::{Consistency, Copied, Source};
use volume::Volume;

use crate::agent::{Request, ask, while_paused};
use crate::link::Link;
use crate::sized::Images;
use crate::sized::mirror::{self, Mirror};

/// A live pass is repeated only if it took at least this long and moved [`SMALL_PASS_BYTES`]. Then
/// so much may have changed meanwhile that another pass shortens the pause.
const SHORT_PASS: Duration = Duration::from_secs(20);
const SMALL_PASS_BYTES: u64 = 256 << 20;
const MAX_PASSES_AHEAD: usize = 3;
/// The maximum number of pauses when files have leases. Between two pauses, the holders get
/// [`RECALL_TIME`] to give the leases up.
const MAX_PAUSES: usize = 5;
const RECALL_TIME: Duration = Duration::from_millis(500);

pub fn back_up(
    link: &Arc<Link>,
    agent: &UnixStream,
    images: &Images,
    sources: &[Source],
    max_pause: Duration,
) -> io::Result<Vec<Copied>> {
    let opened = sources
        .iter()
        .enumerate()
        .map(|(repository, source)| Volume::open(link, images, repository, source));
    let mut volumes = opened.collect::<io::Result<Vec<_>>>()?;
    let begin = Request::Begin(
        sources
            .iter()
            .map(|source| source.path.as_ref().unwrap_or(&source.name).clone())
            .collect(),
    );
    if !max_pause.is_zero()
        && let Ok(mirrored) = mirror_all(link, agent, images, &volumes, &begin, max_pause)
    {
        let Mirrored {
            time,
            length,
            mirrors,
            flaws,
        } = mirrored;
        volumes
            .iter_mut()
            .zip(mirrors)
            .try_for_each(|(volume, mirror)| volume.copy_mirror(time, mirror))?;
        let consistency = Consistency::Paused {
            milliseconds: length.as_millis() as u64,
        };
        return volumes
            .into_iter()
            .map(|volume| volume.publish(consistency, &flaws))
            .collect();
    }

    let mut is_unchanged = copy_live(
        link,
        &mut volumes,
        if max_pause.is_zero() {
            1
        } else {
            MAX_PASSES_AHEAD
        },
    )?;
    let (mut consistency, mut flaws, mut paused) = (Consistency::Live, Vec::new(), None);

    let has_hooks = link
        .waiting(|| ask(agent, &begin))
        .inspect_err(|error| flaws.push(error.to_string()))
        .unwrap_or(false);
    if has_hooks {
        (is_unchanged, consistency) = (copy_live(link, &mut volumes, 1)?, Consistency::Hooks);
    }
    if !is_unchanged && !max_pause.is_zero() {
        match pause_until_unleased(agent, &images.pool.folder, &volumes, max_pause) {
            Ok(taken) => paused = Some(taken),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                flaws.push(format!(
                    "a pause of {max_pause:?} is too short for the files that change; raise --max-pause"
                ));
            }
            Err(error) => flaws.push(error.to_string()),
        }
    }
    flaws.extend(
        link.waiting(|| ask::<()>(agent, &Request::End))
            .err()
            .map(|error| error.to_string()),
    );

    if let Some(Paused {
        time,
        length,
        captures,
    }) = paused
    {
        for (volume, capture) in volumes.iter_mut().zip(captures) {
            volume.copy(time, capture.into_items()?)?;
        }
        consistency = Consistency::Paused {
            milliseconds: length.as_millis() as u64,
        };
    } else if is_unchanged {
        consistency = Consistency::Unchanged;
    }
    volumes
        .into_iter()
        .map(|volume| volume.publish(consistency, &flaws))
        .collect()
}

/// Copies the volumes while their pods run, in up to `max_passes` passes. Returns true if nothing
/// has changed during the last pass.
fn copy_live(link: &Link, volumes: &mut [Volume<'_>], max_passes: usize) -> io::Result<bool> {
    for _ in 0..max_passes {
        let (started, before) = (Instant::now(), link.moved_bytes());
        volumes.iter_mut().try_for_each(Volume::copy_live)?;
        if Volume::are_unchanged(volumes)? {
            return Ok(true);
        }
        if started.elapsed() < SHORT_PASS || link.moved_bytes() - before < SMALL_PASS_BYTES {
            break;
        }
    }
    Ok(false)
}

struct Paused {
    time: Timestamp,
    length: Duration,
    captures: Vec<Capture>,
}

fn pause_until_unleased(
    agent: &UnixStream,
    folder: &Path,
    volumes: &[Volume<'_>],
    max_pause: Duration,
) -> io::Result<Paused> {
    for _ in 1..MAX_PAUSES {
        match pause(agent, folder, volumes, max_pause) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(RECALL_TIME)
            }
            outcome => return outcome,
        }
    }
    pause(agent, folder, volumes, max_pause)
}

fn pause(
    agent: &UnixStream,
    folder: &Path,
    volumes: &[Volume<'_>],
    max_pause: Duration,
) -> io::Result<Paused> {
    let ((time, captures), length) = while_paused(agent, max_pause, |deadline| {
        let time = Timestamp::now();
        let take = |volume: &Volume<'_>| {
            Capture::take(folder, volume.walk()?, &volume.account, time, deadline)
        };
        Ok((time, volumes.iter().map(take).collect::<io::Result<_>>()?))
    })?;
    Ok(Paused {
        time,
        length,
        captures,
    })
}

struct Mirrored {
    time: Timestamp,
    length: Duration,
    mirrors: Vec<Mirror>,
    /// The errors of the hooks that have failed.
    flaws: Vec<String>,
}

/// Takes mirrors of one instant, between the pods' hooks.
fn mirror_all(
    link: &Link,
    agent: &UnixStream,
    images: &Images,
    volumes: &[Volume<'_>],
    begin: &Request,
    max_pause: Duration,
) -> io::Result<Mirrored> {
    let names: Option<Vec<&str>> = volumes
        .iter()
        .map(|volume| volume.name_of_image(&images.pool.folder))
        .collect();
    let mirrors = names
        .ok_or(io::ErrorKind::Unsupported)?
        .into_iter()
        .map(|name| link.advance(0).and_then(|()| Mirror::new(images, name)));
    let mirrors = mirrors.collect::<io::Result<Vec<_>>>()?;
    mirror::approach(&mirrors)?;
    let begun = link.waiting(|| ask::<bool>(agent, begin)).map(drop);
    let settled = mirror::settle(agent, &mirrors, max_pause);
    let flaws = [begun, link.waiting(|| ask(agent, &Request::End))]
        .into_iter()
        .filter_map(|outcome| Some(outcome.err()?.to_string()))
        .collect();
    settled.map(|(time, length)| Mirrored {
        time,
        length,
        mirrors,
        flaws,
    })
}
