//! Puts the supervisor under systemd's watchdog, by the protocol of sd_notify(3).
//!
//! The unit has no `WatchdogSec=`: after a rollback it runs the supervisor of an earlier release,
//! which systemd would then kill again and again. This supervisor switches the watchdog on itself,
//! and that lasts until the unit's next start.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use keelson_machine::cluster::Layout;
use keelson_machine::processes::supervisor::NOTIFY_SOCKET;
use keelson_process::next_poll;

const START_POLL: Duration = Duration::from_secs(2);
const PERIOD: Duration = Duration::from_secs(16);
const TIMEOUT: Duration = Duration::from_secs(50);

/// Returns at once outside systemd, and in the unit of an earlier release.
pub async fn keep(layout: &Layout) {
    let Ok(socket) = std::env::var(NOTIFY_SOCKET) else {
        return;
    };
    // systemd takes messages only from the unit's main process, which it reads from this file when
    // the start is over.
    while std::fs::read_to_string(layout.supervisor_pid()).ok()
        != Some(std::process::id().to_string())
    {
        next_poll(START_POLL).await;
    }
    loop {
        if let Err(error) = notify(&socket) {
            tracing::warn!(%error, "cannot notify systemd's watchdog");
        }
        next_poll(PERIOD).await;
    }
}

fn notify(socket: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender
        .send_to_addr(
            format!("WATCHDOG_USEC={}\nWATCHDOG=1", TIMEOUT.as_micros()).as_bytes(),
            &address,
        )
        .map(drop)
}
