//! A long and narrow link between one machine and the wire. Not every kernel has netem, so threads
//! delay the frames between two TAP devices.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::libc;
use nix::poll::{PollFd, PollFlags, poll};

use super::fleet::ip;
use super::{Fleet, Machine, Result, run};

/// Further frames are dropped, as by a router.
const MAX_FRAMES: usize = 4096;
const MAX_FRAME_BYTES: usize = 2048;
const IDLE_POLL: Duration = Duration::from_millis(100);

/// The machine is cut off when this is dropped. After a power cut it boots on the wire itself.
pub struct SlowLink {
    _ends: Arc<[File; 2]>,
}

impl SlowLink {
    pub fn to(
        fleet: &Fleet,
        machine: &Machine,
        round_trip: Duration,
        megabits: u32,
    ) -> Result<SlowLink> {
        let name = &machine.name;
        let ends = Arc::new(fleet.on_the_wire(|| {
            let bridge = format!("br-{name}");
            ip(&format!("link add {bridge} up type bridge"))?;
            ip(&format!("link set to-{name} master {bridge}"))?;
            Ok([
                tap(&format!("near-{name}"), "wire", megabits)?,
                tap(&format!("far-{name}"), &bridge, megabits)?,
            ])
        })?);
        for from in 0..2 {
            let ends = Arc::downgrade(&ends);
            std::thread::spawn(move || relay(&ends, from, round_trip / 2));
        }
        Ok(SlowLink { _ends: ends })
    }
}

fn tap(name: &str, bridge: &str, megabits: u32) -> Result<File> {
    let device = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2]
        .copy_from_slice(&i16::try_from(libc::IFF_TAP | libc::IFF_NO_PI)?.to_ne_bytes());
    // SAFETY: the descriptor is open, and the buffer has the size of the `ifreq` that the kernel
    // reads and writes.
    nix::errno::Errno::result(unsafe {
        libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr())
    })?;
    ip(&format!("link set {name} master {bridge} up"))?;
    let words =
        format!("qdisc add dev {name} root tbf rate {megabits}mbit burst 16kb latency 100ms");
    let output = run("tc", &words.split(' ').collect::<Vec<_>>(), None)?;
    if output.succeeded() {
        Ok(device)
    } else {
        Err(output.stderr.into())
    }
}

fn relay(ends: &Weak<[File; 2]>, from: usize, delay: Duration) -> Result<()> {
    let mut frames = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut buffer = [0; MAX_FRAME_BYTES];
    while let Some(ends) = ends.upgrade() {
        let (mut source, mut target) = (&ends[from], &ends[1 - from]);
        let due = frames
            .iter()
            .take_while(|(due, _)| *due <= Instant::now())
            .count();
        for (_, frame) in frames.drain(..due) {
            target.write_all(&frame)?;
        }
        let wait = frames.front().map_or(IDLE_POLL, |(due, _)| {
            due.saturating_duration_since(Instant::now())
        });
        let timeout = u16::try_from(wait.as_millis() + 1)?;
        if poll(
            &mut [PollFd::new(source.as_fd(), PollFlags::POLLIN)],
            timeout,
        ) == Ok(1)
        {
            let length = source.read(&mut buffer)?;
            frames.push_back((Instant::now() + delay, buffer[..length].to_vec()));
            frames.truncate(MAX_FRAMES);
        }
    }
    Ok(())
}
