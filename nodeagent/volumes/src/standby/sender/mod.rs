//! Takes snapshots of a group, and sends what the standby lacks of them.

mod checks;

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use checks::Cursor;
use keelson_volumes::copier::frame;
use keelson_volumes::lineage::Lineage;
use keelson_volumes::replica::Rejection;

use super::baseline;
use super::protocol::{
    COMPARED_BYTES, Command, FRAME_BYTES, Image, Message, Notice, PIECE_BYTES, Piece, Welcome,
    checksums,
};
use super::versions::{Stamp, generation_of, pin_version};
use crate::agent::{Request, ask};
use crate::extents;
use crate::kernel::{drop_cache, prefetch, yielding};
use crate::moves::protocol::{Checksummer, Reply};
use crate::sized::mirror::{self, Mirror};
use crate::sized::{Images, Scratch, Slot};

const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The longest that a snapshot without a pause may hold back a volume's writes, which is a tenth of
/// the time between two updates. If that is too short, the volume's pods are paused.
const MAX_STALL: Duration = Duration::from_millis(300);
/// The next session sends again what the baselines lack, with any damage that those blocks have got
/// meanwhile. So the baselines follow each update, except that they wait so many times as long as
/// they have last taken, up to a limit.
const BASELINE_REST: u32 = 50;
const MAX_BASELINE_REST: Duration = Duration::from_secs(60);
/// A range with more holes than this is compared as a whole, since each hole costs a request.
const MAX_COMPARED_HOLES: usize = 64;
const MAX_UNSYNCED_BYTES: u64 = 64 << 20;
const PREFETCHED_PIECES: usize = 256;

/// Opens a session, and carries out the commands of the agent.
pub fn serve(
    images: &Images,
    names: Vec<String>,
    peer: &UnixStream,
    agent: &UnixStream,
) -> io::Result<()> {
    let (key, mut announced, mut stamps) = (rand::random(), Vec::new(), Vec::new());
    for (member, name) in names.iter().enumerate() {
        let image = match open_sound(images, name) {
            Ok(image) => image,
            Err(error) => {
                let (is_damaged, why) = (
                    error.kind() == io::ErrorKind::InvalidData,
                    error.to_string(),
                );
                return frame::write(
                    agent,
                    &Notice::Unusable {
                        member,
                        is_damaged,
                        why,
                    },
                    &[],
                );
            }
        };
        let generation = generation_of(&image)?;
        let stamp = Stamp::open(images, name, generation)?;
        let (length, version) = (image.metadata()?.len(), stamp.version);
        announced.push(Image {
            length,
            generation,
            version,
            lineage: stamp.lineage(),
        });
        stamps.push(stamp);
    }
    let lengths = announced.iter().map(|image| image.length).collect();
    let (checksummer, mirrors, sent_lineages) = (Checksummer::new(&key), Vec::new(), Vec::new());
    let mut sender = Sender {
        peer,
        agent,
        checksummer,
        names,
        lengths,
        stamps,
        mirrors,
        sent_lineages,
    };
    frame::write(
        peer,
        &Message::Begin {
            key,
            images: announced,
            makes_checks: true,
        },
        &[],
    )?;
    let payload = match frame::read::<Reply>(peer)? {
        (Err(why), _) if why == Rejection::Ahead.to_string() => {
            return frame::write(agent, &Notice::Behind, &[]);
        }
        (reply, payload) => reply.map(|()| payload).map_err(of_standby)?,
    };
    frame::write(agent, &Notice::Accepted, &[])?;
    let (copied, mut cursors) = match serde_json::from_slice(&payload) {
        Ok(Welcome { versions, checks }) if checks.len() == sender.names.len() => (
            versions,
            Some(Vec::from_iter(checks.into_iter().map(Cursor::new))),
        ),
        _ => (serde_json::from_slice(&payload).unwrap_or_default(), None),
    };
    for (member, name) in sender.names.clone().iter().enumerate() {
        sender.mirrors.push(new_mirror(images, name)?.tracking());
        let baseline = baseline::find(images, name, &sender.mirrors[member])?;
        let baseline = baseline.filter(|(_, version)| copied.get(member) >= Some(&Some(*version)));
        yielding(|| sender.find_differences(member, baseline.as_ref().map(|(file, _)| file)))?;
    }
    // The first update gives all copies the record of one instant, also if none of them differs.
    let (mut is_first, mut baselines_lag, mut next_baselines) = (true, false, Instant::now());
    while let Ok((command, _)) = frame::read::<Command>(agent) {
        let (generation, handover) = match command {
            Command::Update {
                generation,
                handover,
            } => (generation, handover),
            Command::Check | Command::CheckAnew => {
                if matches!(command, Command::CheckAnew) {
                    cursors.iter_mut().flatten().for_each(Cursor::restart);
                }
                let checked = cursors
                    .as_mut()
                    .map(|cursors| yielding(|| sender.check(cursors)))
                    .transpose()?;
                frame::write(agent, &Notice::Checked(checked), &[])?;
                continue;
            }
            Command::Repair(names) => {
                let repaired =
                    sender.repair(images, &names, cursors.as_deref_mut().unwrap_or_default())?;
                frame::write(agent, &Notice::Repaired(repaired), &[])?;
                continue;
            }
        };
        let notice = sender.update(generation, handover, is_first)?;
        frame::write(agent, &notice, &[])?;
        let has_committed = matches!(notice, Notice::Updated(bytes) if is_first || bytes > 0);
        is_first &= !has_committed;
        baselines_lag |= has_committed;
        // After an update that was skipped, the mirrors have more than the standby.
        let (begun, is_committed) = (Instant::now(), matches!(notice, Notice::Updated(_)));
        if baselines_lag && is_committed && handover.is_none() && next_baselines <= begun {
            for ((name, mirror), stamp) in
                sender.names.iter().zip(&sender.mirrors).zip(&sender.stamps)
            {
                // A failure only leaves more work to the next session.
                let _ = baseline::advance(images, name, mirror, stamp.version);
            }
            baselines_lag = false;
            next_baselines =
                Instant::now() + (begun.elapsed() * BASELINE_REST).min(MAX_BASELINE_REST);
        }
    }
    Ok(())
}

/// Opens a volume's image. One that does not mount would pass its damage on to the standby, so it
/// fails.
fn open_sound(images: &Images, name: &str) -> io::Result<File> {
    // The pin keeps the mount from changing an image whose last pass to a third node is under way.
    let _pin = pin_version(images, name)?;
    images.check_mount(name)?;
    Ok(images
        .find(&Slot::Volume(name.to_owned()))?
        .ok_or(io::ErrorKind::NotFound)?
        .0)
}

fn of_standby(why: String) -> io::Error {
    io::Error::other(format!("on the standby: {why:.400}"))
}

/// Creates a volume's mirror. If the pool is full, the baseline is removed to make space, since one
/// that has fallen behind takes much.
fn new_mirror(images: &Images, name: &str) -> io::Result<Mirror> {
    match Mirror::new(images, name) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            images.discard(Scratch::Baseline(name))?;
            Mirror::new(images, name)
        }
        made => made,
    }
}

struct Sender<'a> {
    peer: &'a UnixStream,
    agent: &'a UnixStream,
    checksummer: Checksummer,
    names: Vec<String>,
    lengths: Vec<u64>,
    stamps: Vec<Stamp<'a>>,
    mirrors: Vec<Mirror>,
    /// The lineages of the last update.
    sent_lineages: Vec<Option<Lineage>>,
}

impl Sender<'_> {
    fn ask(&self, message: &Message) -> io::Result<()> {
        self.ask_with(message, &[]).map(drop)
    }

    /// Sends a request with a payload, and returns that of the reply.
    fn ask_with(&self, message: &Message, payload: &[u8]) -> io::Result<Vec<u8>> {
        frame::write(self.peer, message, &[payload])?;
        self.read_reply()
    }

    fn read_reply(&self) -> io::Result<Vec<u8>> {
        let (reply, payload) = frame::read::<Reply>(self.peer)?;
        reply.map(|()| payload).map_err(of_standby)
    }

    /// Marks as changed every range in which the standby's copy may differ from the mirror. The
    /// copy is known to have all blocks of `baseline`.
    fn find_differences(&self, member: usize, baseline: Option<&File>) -> io::Result<()> {
        let (mirror, total) = (&self.mirrors[member], self.lengths[member]);
        for range in extents::split(0..total, COMPARED_BYTES) {
            let written = extents::written(&mirror.copy, range.clone())?;
            // A hole may have had data in an update that the baseline lacks. Neither node reads
            // what it has never written.
            let holes = extents::gaps(
                range.clone(),
                written.iter().map(|extent| extent.range.clone()),
            );
            if let Some(baseline) = baseline.filter(|_| holes.len() <= MAX_COMPARED_HOLES) {
                let differences =
                    extents::differences(&extents::written(baseline, range)?, &written);
                mirror.note_changes(
                    differences
                        .into_iter()
                        .filter_map(|(range, has_data)| has_data.then_some(range)),
                );
                holes
                    .into_iter()
                    .try_for_each(|hole| self.compare(member, hole))?;
            } else {
                self.compare(member, range)?;
            }
            frame::write(self.agent, &Notice::Progress { sent: 0, total }, &[])?;
        }
        Ok(())
    }

    /// Notes as changed the pieces of a range whose checksums differ. Both nodes read at the same
    /// time.
    fn compare(&self, member: usize, range: Range<u64>) -> io::Result<()> {
        let mirror = &self.mirrors[member];
        frame::write(
            self.peer,
            &Message::Compare {
                member,
                range: range.clone(),
            },
            &[],
        )?;
        let (own, theirs) = (
            checksums(&self.checksummer, &mirror.copy, range.clone())?,
            self.read_reply()?,
        );
        let (mut own, mut theirs) = (own.chunks(16), theirs.chunks(16));
        mirror.note_changes(
            extents::split(range, PIECE_BYTES).filter(|_| own.next() != theirs.next()),
        );
        Ok(())
    }

    fn update(
        &mut self,
        generation: u64,
        handover: Option<u64>,
        is_first: bool,
    ) -> io::Result<Notice> {
        self.ask(&Message::Open)?;
        let found = Vec::from_iter(self.stamps.iter().map(Stamp::lineage));
        match self.take_snapshot() {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return Ok(Notice::Skipped),
            taken => taken?,
        }
        for (mirror, length) in self.mirrors.iter().zip(&self.lengths) {
            // The standby learns of a new capacity from the API server, when a session begins.
            if mirror.copy.metadata()?.len() != *length {
                return Err(io::Error::other("the volume has grown"));
            }
        }
        let changes = Vec::from_iter(self.mirrors.iter().map(Mirror::take_changes));
        if !is_first
            && handover.is_none()
            && changes.iter().all(Vec::is_empty)
            && found == self.sent_lineages
        {
            return self.ask(&Message::Unchanged).map(|()| Notice::Updated(0));
        }
        let bytes = Vec::from_iter(
            changes
                .iter()
                .map(|ranges| pieces(ranges).map(|it| framed(&it)).sum::<u64>()),
        );
        let total = bytes.iter().sum();
        let now = jiff::Timestamp::now().as_microsecond().unsigned_abs();
        self.stamps
            .iter_mut()
            .for_each(|stamp| stamp.version = stamp.version.next(generation, now));
        let versions = self.stamps.iter().map(|stamp| stamp.version).collect();
        let steps = self
            .stamps
            .iter()
            .zip(found)
            .map(|(stamp, found)| stamp.step_from(found));
        self.sent_lineages = steps.collect::<io::Result<_>>()?;
        self.ask(&Message::Update {
            bytes,
            versions,
            lineages: self.sent_lineages.clone(),
            handover,
        })?;
        self.send_changes(&changes, total)?;
        self.stamps.iter().try_for_each(Stamp::store)?;
        self.ask(&Message::Commit).map(|()| Notice::Updated(total))
    }

    /// Makes the mirrors equal their volumes at one instant. Pods are paused only if they never
    /// stop writing for a whole round, and have several volumes or one of very many extents.
    fn take_snapshot(&self) -> io::Result<()> {
        if mirror::is_settled(&self.mirrors)? {
            return Ok(());
        }
        if let [only] = &self.mirrors[..]
            && only.settle_alone(MAX_STALL)?
        {
            return only.check_room();
        }
        mirror::approach(&self.mirrors)?;
        if mirror::is_settled(&self.mirrors)? {
            return self.mirrors[0].check_room();
        }
        ask::<()>(self.agent, &Request::Hold(self.names.clone()))?;
        let settled = mirror::settle(self.agent, &self.mirrors, MAX_PAUSE);
        ask::<()>(self.agent, &Request::End).and(settled.map(drop))
    }

    fn send_changes(&self, changes: &[Vec<Range<u64>>], total: u64) -> io::Result<()> {
        let (mut peer, mut block) = (
            BufWriter::with_capacity(64 << 10, self.peer),
            vec![0; PIECE_BYTES as usize],
        );
        let (mut sent, mut synced) = (0, 0);
        for (member, (Mirror { copy, .. }, ranges)) in self.mirrors.iter().zip(changes).enumerate()
        {
            let mut ahead = pieces(ranges);
            for (index, range) in pieces(ranges).enumerate() {
                if index % PREFETCHED_PIECES == 0 {
                    ahead
                        .by_ref()
                        .take(PREFETCHED_PIECES)
                        .try_for_each(|range| prefetch(copy, range))?;
                    frame::write(self.agent, &Notice::Progress { sent, total }, &[])?;
                }
                let data = &mut block[..(range.end - range.start) as usize];
                copy.read_exact_at(data, range.start)?;
                let piece = Piece {
                    offset: range.start,
                    checksum: self.checksummer.sum(data),
                };
                peer.write_all(&frame::head(&Message::Data { member, piece }, data.len())?)?;
                peer.write_all(data)?;
                sent += framed(&range);
                if sent - synced >= MAX_UNSYNCED_BYTES {
                    peer.flush()?;
                    self.ask(&Message::Sync)?;
                    synced = sent;
                }
            }
            // Drop the cached pages now. Otherwise the next reflink of a range has to drop them,
            // and the volume's writes would wait for that.
            drop_cache(copy)?;
        }
        peer.flush()
    }
}

fn pieces(ranges: &[Range<u64>]) -> impl Iterator<Item = Range<u64>> {
    ranges
        .iter()
        .flat_map(|range| extents::split(range.clone(), PIECE_BYTES))
}

fn framed(piece: &Range<u64>) -> u64 {
    piece.end - piece.start + FRAME_BYTES
}
