//! Measures paths with ICMP echoes. The peer's kernel replies, so the result does not depend on how
//! busy its agent is.
//!
//! A healthy path gets one short burst. Any other is probed for a second, to count its loss and to
//! search its MTU. The socket keeps the kernel's path MTU discovery, so a narrow link that reports
//! itself by ICMP passes, as it does for pods.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use keelson_grpc::paths::Path;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};

use super::arrivals::Arrivals;

/// The size of a small IP packet, in bytes.
const SMALL: u32 = 64;
const FIRST_BURST: usize = 12;
const LATER_BURST: usize = 4;
/// A size counts as too large only when it was lost this often.
const LARGE_LOSSES: usize = 3;
const ROUNDS: usize = 20;
const ROUND: Duration = Duration::from_millis(50);
const LAST_WAIT: Duration = Duration::from_millis(500);
/// A longer round trip is measured again, because this thread may have waited for a CPU.
const PROMPT: Duration = Duration::from_millis(200);
const RECEIVE_BUFFER: usize = 4 << 20;

struct Probe {
    address: IpAddr,
    path: Path,
    /// The size of each request and when it was sent. The index is its sequence number.
    requests: Vec<(u32, Instant)>,
    replies: HashSet<usize>,
    /// The sequence number from which a reply shows that the last burst has left the queues.
    awaited: usize,
    shortest: Duration,
}

impl Probe {
    fn new(address: IpAddr, path: Path) -> Probe {
        Probe {
            address,
            path,
            requests: Vec::new(),
            replies: HashSet::new(),
            awaited: 0,
            shortest: Duration::MAX,
        }
    }

    fn has_first_burst(&self) -> bool {
        (0..FIRST_BURST).all(|sequence| self.replies.contains(&sequence))
    }

    fn is_healthy(&self) -> bool {
        self.has_first_burst() && self.path.largest >= self.path.mtu && self.shortest < PROMPT
    }

    /// Returns the sizes of the requests that a later one has overtaken. Any others may still be
    /// under way.
    fn lost(&self) -> impl Iterator<Item = u32> {
        let last = self.replies.iter().copied().max().unwrap_or(0);
        (0..last)
            .filter(|sequence| !self.replies.contains(sequence))
            .map(|sequence| self.requests[sequence].0)
    }

    /// Returns the sizes to send in this round. A burst waits for a reply to the one before, or it
    /// would congest a thin link.
    fn next_burst(&mut self, round: usize) -> Vec<u32> {
        let Path { largest, mtu, .. } = self.path;
        if round == 0 {
            self.awaited = FIRST_BURST;
            return [vec![SMALL; FIRST_BURST - 1], vec![mtu.max(SMALL), SMALL]].concat();
        }
        if self.replies.iter().all(|sequence| *sequence < self.awaited) {
            return Vec::from_iter(round.is_multiple_of(2).then_some(SMALL));
        }
        // The steps above the largest size that has passed double, so each burst at least halves
        // the distance to the path's MTU.
        let steps = (0..14)
            .map(|step| largest + (1 << step))
            .filter(|size| *size < mtu);
        let mut sizes = Vec::from_iter((largest < mtu).then_some(mtu).into_iter().chain(steps));
        self.awaited = self.requests.len() + sizes.len();
        sizes.extend(vec![
            SMALL;
            if self.has_first_burst() {
                1
            } else {
                LATER_BURST
            }
        ]);
        sizes
    }

    fn into_path(self) -> Path {
        let Path {
            received,
            largest,
            mtu,
            ..
        } = self.path;
        if received == 0 {
            return self.path;
        }
        let losses = |size| self.lost().filter(|lost| *lost == size).count();
        let largest = if losses(mtu) >= LARGE_LOSSES {
            largest
        } else {
            mtu
        };
        Path {
            sent: received + losses(SMALL) as u32,
            largest,
            ..self.path
        }
    }

    fn record_reply(&mut self, sequence: usize) {
        if let Some(&(size, sent_at)) = self.requests.get(sequence)
            && self.replies.insert(sequence)
        {
            self.path.received += u32::from(size == SMALL);
            self.path.largest = self.path.largest.max(size);
            self.shortest = self.shortest.min(sent_at.elapsed());
            self.path.milliseconds = self.shortest.as_millis() as u32;
        }
    }
}

struct Pinger {
    /// This is a raw socket. The type only lends it a safe `recv_from`.
    socket: UdpSocket,
    identifier: [u8; 2],
    probes: Vec<Probe>,
}

impl Pinger {
    fn open(source: IpAddr, probes: Vec<Probe>) -> io::Result<Pinger> {
        let source = SocketAddr::new(source, 0);
        let protocol = if source.is_ipv4() {
            Protocol::ICMPV4
        } else {
            Protocol::ICMPV6
        };
        let socket = Socket::new(
            Domain::for_address(source),
            Type::RAW.nonblocking(),
            Some(protocol),
        )?;
        // A full buffer would look like loss. In a user namespace, only the size that the sysctl
        // allows can be set.
        setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER)
            .or_else(|_| socket.set_recv_buffer_size(RECEIVE_BUFFER))?;
        socket.bind(&source.into())?;
        Ok(Pinger {
            socket: socket.into(),
            identifier: rand::random(),
            probes,
        })
    }

    fn send(&mut self, index: usize, size: u32) {
        let probe = &mut self.probes[index];
        let packet = request(
            probe.address.is_ipv4(),
            self.identifier,
            probe.requests.len() as u16,
            size,
        );
        probe.requests.push((size, Instant::now()));
        let error = self
            .socket
            .send_to(&packet, (probe.address, 0))
            .err()
            .and_then(|error| error.raw_os_error());
        // This host's OUTPUT rules and a full socket say nothing about the path of pods. A missing
        // route does.
        let is_held_back = matches!(error, Some(libc::EPERM | libc::EAGAIN | libc::ENOBUFS));
        probe.path.sent += u32::from(size == SMALL && !is_held_back);
    }

    fn read_replies(&mut self) {
        let mut packet = [0; 128];
        // The bound keeps a flood of other ICMP from holding the thread.
        for _ in 0..10_000 {
            let Ok((length, sender)) = self.socket.recv_from(&mut packet) else {
                return;
            };
            let (start, echo_reply) = if sender.is_ipv4() {
                (usize::from(packet[0] & 0xf) * 4, 0)
            } else {
                (0, 129)
            };
            if let Some(&[kind, _, _, _, first, second, high, low, ..]) = packet.get(start..length)
                && (kind, [first, second]) == (echo_reply, self.identifier)
                && let Some(probe) = self
                    .probes
                    .iter_mut()
                    .find(|probe| probe.address == sender.ip())
            {
                probe.record_reply(u16::from_be_bytes([high, low]).into());
            }
        }
    }

    /// Reads replies until all probes are done or the time is over. Returns whether they are done.
    fn wait(&mut self, timeout: Duration, is_done: fn(&Probe) -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            self.read_replies();
            let are_done = self.probes.iter().all(is_done);
            if are_done || left.is_zero() {
                return are_done;
            }
            // An interrupted wait is only a shorter one.
            let _ = poll(
                &mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)],
                left.as_millis() as u16 + 1,
            );
        }
    }
}

/// Returns the addresses on this machine that reply to an echo. It blocks.
pub fn replying(source: IpAddr, addresses: &[IpAddr]) -> io::Result<Vec<IpAddr>> {
    let mut pinger = Pinger::open(
        source,
        addresses
            .iter()
            .map(|it| Probe::new(*it, Path::default()))
            .collect(),
    )?;
    (0..addresses.len()).for_each(|index| pinger.send(index, SMALL));
    pinger.wait(ROUND, |probe| probe.path.received > 0);
    Ok(pinger
        .probes
        .iter()
        .filter(|probe| probe.path.received > 0)
        .map(|probe| probe.address)
        .collect())
}

/// Fills in the results of the paths, which come with the size that should pass. It blocks for up
/// to one and a half seconds.
pub fn measure(source: IpAddr, paths: Vec<(IpAddr, Path)>) -> io::Result<Vec<Path>> {
    let mut pinger = Pinger::open(
        source,
        paths
            .into_iter()
            .map(|(address, path)| Probe::new(address, path))
            .collect(),
    )?;
    let mut arrivals = None;
    // The first requests measure the delay before any burst is queued ahead of them.
    (0..pinger.probes.len()).for_each(|index| pinger.send(index, SMALL));
    for round in 0..ROUNDS {
        for index in 0..pinger.probes.len() {
            if !pinger.probes[index].is_healthy() {
                pinger.probes[index]
                    .next_burst(round)
                    .into_iter()
                    .for_each(|size| pinger.send(index, size));
                pinger.read_replies();
            }
        }
        if pinger.wait(ROUND, Probe::is_healthy) {
            break;
        }
        if round == 0 {
            arrivals = Arrivals::watch(source.is_ipv4()).ok();
        }
        arrivals.iter_mut().for_each(Arrivals::read);
    }
    pinger.wait(LAST_WAIT, Probe::is_healthy);
    arrivals.iter_mut().for_each(Arrivals::read);
    let result = |probe: Probe| {
        let saw_no_probe = arrivals
            .as_ref()
            .is_some_and(|it| !it.has_seen(probe.address));
        Path {
            saw_no_probe,
            ..probe.into_path()
        }
    };
    Ok(pinger.probes.into_iter().map(result).collect())
}

/// Builds an echo request (RFC 792, RFC 4443) for an IP packet of `size` bytes. The kernel adds the
/// checksum only for IPv6.
fn request(is_ipv4: bool, identifier: [u8; 2], sequence: u16, size: u32) -> Vec<u8> {
    let (kind, ip_header) = if is_ipv4 { (8, 20) } else { (128, 40) };
    let add = |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    };
    let checksum = if is_ipv4 {
        ![u16::from_be_bytes(identifier), sequence]
            .into_iter()
            .fold(0x0800, add)
    } else {
        0
    };
    let mut packet = [
        [kind, 0],
        checksum.to_be_bytes(),
        identifier,
        sequence.to_be_bytes(),
    ]
    .concat();
    packet.resize(size as usize - ip_header, 0);
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Probes a path on which `passes` decides by sequence number and size.
    fn measured(passes: impl Fn(usize, u32) -> bool) -> Path {
        let mut probe = Probe::new(
            [192, 0, 2, 1].into(),
            Path {
                mtu: 1500,
                ..Path::default()
            },
        );
        for round in 0..ROUNDS {
            for size in probe.next_burst(round) {
                let sequence = probe.requests.len();
                probe.requests.push((size, Instant::now()));
                if passes(sequence, size) {
                    probe.record_reply(sequence);
                }
            }
        }
        probe.into_path()
    }

    #[test]
    fn the_search_finds_the_exact_mtu() {
        for mtu in [576, 1087, 1364, 1499, 1500] {
            assert_eq!(measured(|_, size| size <= mtu).largest, mtu);
        }
    }

    #[test]
    fn requests_that_are_still_queued_are_not_lost() {
        let path = measured(|sequence, _| sequence < 5);
        assert_eq!((path.sent, path.received, path.largest), (5, 5, 1500));
    }
}
