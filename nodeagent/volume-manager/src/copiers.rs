//! Starts the processes that read and write volumes for backups, restores, moves and snapshots.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use keelson_process::BoxError;
use keelson_volumes::copier::frame;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_pods::message::Message;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::claimed;
use nodeagent_volumes::moves::Notice;
use nodeagent_volumes::sized::Pool;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

/// A copier's output is passed on in pieces of this size. The allocator would map larger buffers
/// anew each time.
pub const PIECE_BYTES: usize = 48 << 10;
/// A copier that gets nowhere for this long hangs, most likely on a disk.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Copier {
    /// The process is killed when this is dropped.
    pub process: Child,
    /// The socket on which the copier expects `keelson`, or the copier of another node.
    pub peer: UnixStream,
    /// The socket on which it speaks with this agent.
    pub control: UnixStream,
}

impl Copier {
    /// Runs the agent's own binary with this first argument, for the volumes of this node.
    pub fn start(argument: &str, context: &Context) -> io::Result<Copier> {
        Copier::start_in(argument, &context.images().pool)
    }

    /// The same for a process that has no [`Context`].
    pub fn start_in(argument: &str, pool: &Pool) -> io::Result<Copier> {
        let ((peer, output), (control, input)) = (socket_pair()?, socket_pair()?);
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("nodeagent")
            .arg(argument)
            .arg(&pool.folder)
            .arg(serde_json::to_string(&pool.reserve)?);
        command.stdin(input).stdout(output).kill_on_drop(true);
        // The library writes times in the local zone, and a change of that would make each
        // directory differ from its last backup.
        Ok(Copier {
            process: command.env("TZ", "UTC0").spawn()?,
            peer,
            control,
        })
    }
}

/// Waits until the copier of a move or a conversion has done what it was told. `progress` gets the
/// bytes sent, and their total.
pub async fn await_done(
    control: &mut UnixStream,
    mut progress: impl FnMut(u64, u64),
) -> Result<(), BoxError> {
    loop {
        let notice = tokio::time::timeout(STALL_TIMEOUT, frame::receive(&mut *control))
            .await
            .map_err(|_| "the copy makes no progress")?;
        match notice.map_err(|_| "the source's copier has died")?.0 {
            Notice::Done => return Ok(()),
            Notice::Failed(why) => return Err(why.into()),
            Notice::Progress { sent, total } => progress(sent, total),
        }
    }
}

/// Has all pods with claims try their mounts again. After a long copy, a pod's next attempt could
/// be two minutes away.
pub async fn retry_mounts(context: &Context, pods: &Directory) {
    context.provision.missed.notify_one();
    for pod in pods.all() {
        if claimed::claims(&pod).next().is_some() {
            pods.send(spec::uid(&pod), Message::SourcesChanged).await;
        }
    }
}

fn socket_pair() -> io::Result<(UnixStream, Stdio)> {
    let (own, other) = std::os::unix::net::UnixStream::pair()?;
    own.set_nonblocking(true)?;
    Ok((UnixStream::from_std(own)?, OwnedFd::from(other).into()))
}
