//! Reads and lowers the MTU of an interface. This takes ioctls, because /sys shows the interfaces
//! of the network namespace in which it was mounted.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use nix::sched::{CloneFlags, setns};

/// Runs `work` in another network namespace, on a thread that gets no other work. It blocks.
pub fn in_namespace<T: Send>(netns: &Path, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let enter = || Ok(setns(File::open(netns)?, CloneFlags::CLONE_NEWNET).map(|()| work())?);
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("pod-mtu".to_owned())
            .spawn_scoped(scope, enter)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub fn read(interface: &str) -> io::Result<u32> {
    ioctl(libc::SIOCGIFMTU, interface, 0)
}

pub fn lower(interface: &str, mtu: u32) -> io::Result<()> {
    if read(interface)? > mtu {
        ioctl(libc::SIOCSIFMTU, interface, mtu).map(drop)
    } else {
        Ok(())
    }
}

fn ioctl(command: libc::c_ulong, interface: &str, mtu: u32) -> io::Result<u32> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None)?;
    // SAFETY: an ifreq is plain data, for which all zeroes is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, letter) in request.ifr_name.iter_mut().zip(interface.bytes()) {
        *slot = letter as libc::c_char;
    }
    request.ifr_ifru.ifru_mtu = mtu as libc::c_int;
    // SAFETY: the descriptor is open, the ifreq outlives the call, and both commands use the MTU of
    // its union.
    unsafe {
        nix::errno::Errno::result(libc::ioctl(socket.as_raw_fd(), command as _, &mut request))?;
        Ok(request.ifr_ifru.ifru_mtu as u32)
    }
}
