//! Signed claims on one link, and the proof that they are fresh. Pure: frames and the time go in,
//! and frames come out.
//!
//! A message carries its sender's certificate, a session that is random for each start, and a
//! counter. Clocks play no part. A session counts once its sender has signed a nonce that the
//! receiver has just made up, and from then on each message with a higher counter counts. A
//! recording can do neither.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use keelson_process::identity::signature::{random, verify};

use crate::credentials::Credentials;
use crate::election::{Claim, Heard};
use crate::frames::{self, Frame};

/// The first is followed by the session, the fragment's index and count, and its bytes. The second
/// by the session and a nonce.
const FRAGMENT: &[u8] = b"keelson\x02";
const CHALLENGE: &[u8] = b"keelson\x03";
const PURPOSE: &str = "claims to virtual IPs";
/// With its header a fragment fits into the smallest MTU that IPv6 allows. A usual message needs
/// one.
const FRAGMENT_BYTES: usize = 1250;
const MAX_FRAGMENTS: usize = 32;
/// Claims, and nonces, in one message.
const PER_MESSAGE: usize = 128;
const MAX_NONCES: usize = 1024;
const MAX_PEERS: usize = 1024;
const MAX_PARTIAL: usize = 64;
/// A session that was silent for longer is proven anew, which bounds the replay of messages that
/// this machine has missed.
const SILENCE: Duration = Duration::from_secs(5);
const NONCE_LIFETIME: Duration = Duration::from_secs(1);
const BETWEEN_CHALLENGES: Duration = Duration::from_millis(100);
/// Challenges are not signed, so a flood of them must not cost a signature each.
const BETWEEN_RESPONSES: Duration = Duration::from_millis(10);
/// A response repeats what was claimed within this time, which is a little more than a period.
const RECENT: Duration = Duration::from_millis(300);

struct Peer {
    /// The generation of the credentials by which its certificate was checked, and how its
    /// incarnation compares.
    accepted: (u64, Ordering),
    /// The counter and the time of its last fresh message.
    fresh: Option<(u64, Instant)>,
    /// The nonce that it has to sign, and when that was made.
    nonce: Option<(u64, Instant)>,
    next_challenge: Instant,
    last_heard: Instant,
}

pub struct Session {
    id: u64,
    counter: u64,
    recent: BTreeMap<IpAddr, (Claim, Instant)>,
    /// Nonces from peers that are waiting to be signed.
    nonces: Vec<u64>,
    next_response: Instant,
    challenges: Vec<Frame>,
    /// The peers, keyed by session and certificate, so that no machine can raise the counter of
    /// another.
    peers: BTreeMap<(u64, Vec<u8>), Peer>,
    /// Incomplete messages, keyed by session: the index of the next fragment, and the bytes
    /// received so far.
    partial: BTreeMap<u64, (u8, Vec<u8>)>,
}

struct Message<'a> {
    counter: u64,
    nonces: &'a [[u8; 8]],
    claims: Vec<Claim>,
    certificate: &'a [u8],
    signed: &'a [u8],
    signature: &'a [u8],
}

fn number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    bytes
        .split_first_chunk()
        .map(|(number, rest)| (u64::from_be_bytes(*number), rest))
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
}

fn by_length(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_be_bytes(*length).into())
}

impl Message<'_> {
    fn read(session: u64, whole: &[u8]) -> Option<Message<'_>> {
        let (_, rest) = number(whole).filter(|(signed_session, _)| *signed_session == session)?;
        let (counter, rest) = number(rest)?;
        let (nonces, rest) = by_length(rest)?;
        let (claims, rest) = frames::decode(rest)?;
        let (certificate, signature) = by_length(rest)?;
        let signed = &whole[..whole.len() - signature.len()];
        Some(Message {
            counter,
            nonces: nonces.as_chunks().0,
            claims,
            certificate,
            signed,
            signature,
        })
    }
}

impl Session {
    pub fn new(now: Instant) -> Session {
        Session {
            id: random(),
            counter: 0,
            recent: BTreeMap::new(),
            nonces: Vec::new(),
            next_response: now,
            challenges: Vec::new(),
            peers: BTreeMap::new(),
            partial: BTreeMap::new(),
        }
    }

    /// The claims of a frame that are wanted, and what is known of their sender. A machine without
    /// credentials believes all.
    pub fn receive(
        &mut self,
        payload: &[u8],
        own: Option<&Credentials>,
        is_wanted: &dyn Fn(IpAddr) -> bool,
        now: Instant,
    ) -> Option<(Vec<Claim>, Heard)> {
        let wanted = |mut claims: Vec<Claim>| {
            claims.retain(|claim| is_wanted(claim.address));
            Some(claims).filter(|claims| !claims.is_empty())
        };
        if let Some((claims, is_copy)) = frames::read_claims(payload) {
            let heard = match own {
                None => Heard::Proven(Ordering::Equal),
                Some(_) if is_copy => return None,
                // Its sender knows no incarnations, and is most likely of the first.
                Some(own) if own.own.incarnation > 0 => Heard::Proven(Ordering::Less),
                Some(_) => Heard::Unsigned,
            };
            return Some((wanted(claims)?, heard));
        }
        let own = own?;
        if let Some((session, rest)) = payload.strip_prefix(CHALLENGE).and_then(number) {
            let (nonce, _) =
                number(rest).filter(|_| session == self.id && self.nonces.len() < MAX_NONCES)?;
            self.nonces.push(nonce);
            return None;
        }
        // A bridge may reflect a broadcast.
        let (session, rest) = payload
            .strip_prefix(FRAGMENT)
            .and_then(number)
            .filter(|(from, _)| *from != self.id)?;
        let whole = self.reassemble(session, rest)?;
        let mut message = Message::read(session, &whole)?;
        let claims = wanted(std::mem::take(&mut message.claims))?;
        Some((claims, self.authenticate(session, &message, own, now)?))
    }

    /// Fragments come in order on one link. A message of which one is lost is lost.
    fn reassemble(&mut self, session: u64, fragment: &[u8]) -> Option<Vec<u8>> {
        let (&[index, count], rest) = fragment.split_first_chunk()?;
        let (bytes, _) =
            by_length(rest).filter(|_| index < count && usize::from(count) <= MAX_FRAGMENTS)?;
        let (next, mut whole) = self
            .partial
            .remove(&session)
            .filter(|_| index > 0)
            .unwrap_or_default();
        if index != next {
            return None;
        }
        whole.extend(bytes);
        if index + 1 == count {
            return Some(whole);
        }
        if self.partial.len() >= MAX_PARTIAL {
            self.partial.clear();
        }
        self.partial.insert(session, (index + 1, whole));
        None
    }

    /// None: the message is forged, or older than one that was heard.
    fn authenticate(
        &mut self,
        session: u64,
        message: &Message<'_>,
        own: &Credentials,
        now: Instant,
    ) -> Option<Heard> {
        let key = (session, message.certificate.to_vec());
        let known = self
            .peers
            .get(&key)
            .map(|peer| peer.accepted)
            .filter(|(by, _)| *by == own.generation);
        let Some(order) = known
            .map(|(_, order)| order)
            .or_else(|| own.accept(message.certificate))
        else {
            return Some(Heard::OtherCluster);
        };
        if !verify(
            message.certificate,
            PURPOSE,
            message.signed,
            message.signature,
        ) {
            return None;
        }
        if !self.peers.contains_key(&key) {
            self.peers.retain(|_, peer| now < peer.last_heard + SILENCE);
            if self.peers.len() >= MAX_PEERS {
                return None;
            }
        }
        let accepted = (own.generation, order);
        let new = Peer {
            accepted,
            fresh: None,
            nonce: None,
            next_challenge: now,
            last_heard: now,
        };
        let peer = self.peers.entry(key).or_insert(new);
        (peer.accepted, peer.last_heard) = (accepted, now);
        peer.nonce.take_if(|(_, made)| now > *made + NONCE_LIFETIME);
        let is_response = peer
            .nonce
            .take_if(|(nonce, _)| message.nonces.contains(&nonce.to_be_bytes()))
            .is_some();
        match peer.fresh {
            Some((counter, _)) if message.counter <= counter => return None,
            Some((_, at)) if now < at + SILENCE => {}
            _ if is_response => {}
            _ => {
                let (nonce, _) = *peer.nonce.get_or_insert_with(|| (random(), now));
                if now >= peer.next_challenge {
                    peer.next_challenge = now + BETWEEN_CHALLENGES;
                    let payload =
                        [CHALLENGE, &session.to_be_bytes(), &nonce.to_be_bytes()].concat();
                    self.challenges.push(frames::broadcast(payload));
                }
                return Some(Heard::Unproven);
            }
        }
        peer.fresh = Some((message.counter, now));
        Some(Heard::Proven(order))
    }

    /// When [`Session::frames`] has something to send without new claims.
    pub fn next_frames(&self) -> Option<Instant> {
        (!self.nonces.is_empty()).then_some(self.next_response)
    }

    /// What is to be broadcast now: these claims, challenges, and responses.
    pub fn frames(
        &mut self,
        claims: &[Claim],
        own: Option<&Credentials>,
        now: Instant,
    ) -> Vec<Frame> {
        let Some(own) = own else {
            return frames::claims(claims).collect();
        };
        let mut all = std::mem::take(&mut self.challenges);
        self.recent
            .extend(claims.iter().map(|claim| (claim.address, (*claim, now))));
        self.recent.retain(|_, (_, sent)| now < *sent + RECENT);
        let (mut signed, mut nonces) = (claims.to_vec(), Vec::new());
        if self.next_frames().is_some_and(|due| now >= due) {
            signed = self.recent.values().map(|(claim, _)| *claim).collect();
            nonces = self
                .nonces
                .drain(..self.nonces.len().min(PER_MESSAGE))
                .flat_map(u64::to_be_bytes)
                .collect();
            self.next_response = now + BETWEEN_RESPONSES;
        }
        for claims in signed.chunks(PER_MESSAGE) {
            self.counter += 1;
            let (id, certificate) = (self.id.to_be_bytes(), with_length(own.signer.certificate()));
            let head = [id, self.counter.to_be_bytes()].concat();
            let mut message = [
                head,
                with_length(&nonces),
                frames::encode(claims),
                certificate,
            ]
            .concat();
            match own.signer.sign(PURPOSE, &message) {
                Ok(signature) => message.extend(signature),
                Err(error) => tracing::debug!(%error, "cannot sign a claim to a virtual IP"),
            }
            let count = message.len().div_ceil(FRAGMENT_BYTES) as u8;
            for (index, bytes) in (0..count).zip(message.chunks(FRAGMENT_BYTES)) {
                all.push(frames::broadcast(
                    [FRAGMENT, &id, &[index, count], &with_length(bytes)].concat(),
                ));
            }
        }
        all.extend(frames::unsigned_copies(claims));
        all
    }
}

#[cfg(test)]
mod tests;
