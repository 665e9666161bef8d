//! Updates a group's copies from what the primary sends. That node is not trusted to stay within
//! them.

use std::io::{self, BufReader, Read};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use jiff::Timestamp;
use keelson_files::Volatile;
use keelson_volumes::copier::{STANDBYS, frame};
use keelson_volumes::lineage::Lineage;
use keelson_volumes::replica::{Grant, Offer, Proof};
use keelson_volumes::storage::sized::Shape;

use super::journal::{self, Journal};
use super::member::Member;
use super::protocol::{COMPARED_BYTES, Message, Welcome, checksums};
use crate::kernel::boot_time;
use crate::moves::protocol::{Checksummer, Reply};
use crate::sized::Images;

fn out_of_order() -> io::Error {
    io::Error::other("the primary does not keep to the protocol")
}

pub fn serve(
    images: &Images,
    granted: Vec<(Grant, Shape)>,
    peer: &UnixStream,
    agent: &UnixStream,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(64 << 10, peer);
    let outcome =
        Receiver::begin(images, granted, peer, &mut input).and_then(|it| it.run(&mut input, agent));
    // A session always ends with an error, also when the sender has gone. A sender that is still
    // there reads the error after its next request.
    let _ = frame::write(peer, &outcome.map_err(|error| error.to_string()), &[]);
    let _ = io::copy(&mut input, &mut io::sink());
    Ok(())
}

struct Receiver<'a> {
    images: &'a Images,
    peer: &'a UnixStream,
    key: [u8; 16],
    checksummer: Checksummer,
    members: Vec<Member>,
    is_sender_checking: bool,
}

impl<'a> Receiver<'a> {
    fn begin(
        images: &'a Images,
        granted: Vec<(Grant, Shape)>,
        peer: &'a UnixStream,
        input: impl Read,
    ) -> io::Result<Self> {
        let Message::Begin {
            key,
            images: sent,
            makes_checks,
        } = frame::read(input)?.0
        else {
            return Err(out_of_order());
        };
        if sent.len() != granted.len() {
            return Err(out_of_order());
        }
        let open = |((grant, shape), sent)| Member::open(images, grant, shape, sent);
        // Open all members before returning the first error, so that each copy records whether it
        // is ahead.
        let opened = Vec::from_iter(granted.into_iter().zip(sent).map(open));
        let members = opened.into_iter().collect::<io::Result<_>>()?;
        journal::sweep(&images.pool.create()?.join(STANDBYS))?;
        Ok(Receiver {
            images,
            peer,
            key,
            checksummer: Checksummer::new(&key),
            members,
            is_sender_checking: makes_checks,
        })
    }

    fn reply(&self, payload: &[u8]) -> io::Result<()> {
        frame::write(self.peer, &Reply::Ok(()), &[payload])
    }

    /// Returns the member with this index, for an access that reaches to `end`.
    fn member(&self, index: usize, end: u64) -> io::Result<&Member> {
        self.members
            .get(index)
            .filter(|member| end <= member.length)
            .ok_or_else(out_of_order)
    }

    fn run(mut self, mut input: impl Read, agent: &UnixStream) -> io::Result<()> {
        let versions = Vec::from_iter(self.members.iter().map(|member| member.found_version));
        let mut payload = match self.is_sender_checking {
            true => serde_json::to_vec(&Welcome {
                versions,
                checks: self.members.iter().map(Member::next_check).collect(),
            })?,
            false => serde_json::to_vec(&versions)?,
        };
        let (mut opened, mut is_updated) = (None, false);
        loop {
            self.reply(&std::mem::take(&mut payload))?;
            let (message, theirs) = frame::read(&mut input)?;
            match (message, opened.take()) {
                (Message::Compare { member, range }, _)
                    if range.end.saturating_sub(range.start) <= COMPARED_BYTES =>
                {
                    payload = checksums(
                        &self.checksummer,
                        &self.member(member, range.end)?.image,
                        range,
                    )?;
                }
                (Message::Check { member, range }, _)
                    if is_updated && range.end.saturating_sub(range.start) <= COMPARED_BYTES =>
                {
                    self.member(member, range.end)?;
                    let found = self.members[member].check(
                        self.images,
                        &self.checksummer,
                        range,
                        &theirs,
                    )?;
                    payload = serde_json::to_vec(&found)?;
                }
                (Message::Read { member, offset }, _) if is_updated => {
                    payload = self.member(member, offset)?.read_if_intact(offset)?;
                }
                (Message::Open, _) => opened = Some((boot_time(), Timestamp::now().as_second())),
                (Message::Unchanged, Some((at, time))) if is_updated => {
                    self.prove(agent, at, time)?
                }
                (
                    Message::Update {
                        bytes,
                        versions,
                        lineages,
                        handover,
                    },
                    Some((at, time)),
                ) if bytes.len() == self.members.len()
                    && lineages.iter().flatten().all(Lineage::is_valid) =>
                {
                    let offer = |index: usize| Offer {
                        version: versions.get(index).copied(),
                        lineage: lineages.get(index).cloned().flatten(),
                    };
                    self.update(&mut input, &bytes, offer, time, handover)?;
                    is_updated = true;
                    self.prove(agent, at, time)?;
                }
                _ => return Err(out_of_order()),
            }
        }
    }

    fn prove(&self, agent: &UnixStream, at: Duration, time: i64) -> io::Result<()> {
        let proofs = self.members.iter().map(|member| Proof {
            generation: member.generation,
            at,
            time,
        });
        frame::write(agent, &Vec::from_iter(proofs), &[])
    }

    fn update(
        &mut self,
        input: impl Read,
        bytes: &[u64],
        offer: impl Fn(usize) -> Offer,
        time: i64,
        handover: Option<u64>,
    ) -> io::Result<()> {
        let (instant, mut journals) = (rand::random(), Vec::new());
        for (index, (member, &bytes)) in self.members.iter().zip(bytes).enumerate() {
            let room = if member.is_whole {
                bytes.min(member.length + member.length / 16)
            } else {
                0
            };
            let header = (
                member.grant.record(offer(index), instant, time, handover),
                self.key,
            );
            journals.push(Journal::new(&self.images.pool, &header, room)?);
        }
        self.reply(&[])?;
        self.receive_pieces(input, &mut journals)?;
        for (member, journal) in self.members.iter().zip(journals) {
            member.sync()?;
            journal.prepare(&member.locked.directory)?;
        }
        let commit = journal::commit(&self.member(0, 0)?.locked.directory, instant)?;
        for member in &mut self.members {
            journal::recover(&member.locked.directory)?;
            member.is_whole = true;
        }
        Volatile.remove(&commit)
    }

    fn receive_pieces(&self, mut input: impl Read, journals: &mut [Journal]) -> io::Result<()> {
        loop {
            match frame::read(&mut input)? {
                (
                    Message::Data {
                        member: index,
                        piece,
                    },
                    data,
                ) if self.checksummer.sum(&data) == piece.checksum => {
                    match self.member(index, piece.offset.saturating_add(data.len() as u64))? {
                        Member { is_whole: true, .. } => journals[index].append(&piece, &data)?,
                        member => member.write_in_place(piece.offset, &data)?,
                    }
                }
                (Message::Sync, _) => {
                    self.members.iter().try_for_each(Member::sync)?;
                    journals.iter().try_for_each(Journal::sync)?;
                    self.reply(&[])?;
                }
                (Message::Commit, _) => return Ok(()),
                _ => return Err(out_of_order()),
            }
        }
    }
}
