//! The protocol between a server and a machine: a request and its response, each one line of JSON.
//!
//! The two sides of an upgrade are of different releases, so a new field needs a default.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use keelson_config::Fingerprints;
use keelson_config::shared::{Bundle, OptOut};
use keelson_terminal::{Error, Result, in_time};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::package::{Package, Platform};
use crate::tunnel::Tunnel;

/// The timeout for one message, or for one piece of a package.
const TIMEOUT: Duration = Duration::from_secs(60);
const PIECE_BYTES: usize = 256 << 10;
/// The maximum size of a message with logs or settings. [`SMALL`] is that of any other message.
pub const LARGE: u64 = 64 << 20;
pub const SMALL: u64 = 256 << 10;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Report,
    Fingerprints,
    Inspect(Inspection),
    /// Offers a package. The response is a [`Transfer`]; after `Send`, the package follows, and
    /// another response.
    Receive(Package),
    Apply(Order),
    Coordinate,
    Defaults(Step),
    /// Reboots the machine, which may go down before its response has left.
    Reboot,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub enum Transfer {
    Send,
    Complete,
    /// Another server is sending a package.
    Busy,
}

/// A default that the cluster lacks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pending {
    Secrets,
    Network,
}

/// What a server asks of a machine before it turns such a default on. Each step but the last has an
/// empty response.
#[derive(Clone, Serialize, Deserialize)]
pub enum Step {
    /// Fails if the machine cannot take the default.
    Check(Pending),
    Listen,
    Send(Vec<IpAddr>),
    /// The response lists those of these addresses whose datagrams have not arrived.
    Collect(Vec<IpAddr>),
}

/// A read-only command that a machine runs for a server.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Inspection {
    Status {
        json: bool,
    },
    Logs {
        component: Option<String>,
        tail: usize,
    },
    Doctor,
    Support,
}

#[derive(Serialize, Deserialize)]
pub struct Printed {
    pub succeeded: bool,
    pub stdout: String,
    pub stderr: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Order {
    /// The turn of the rollout. A machine ignores an order unless its turn is later than that of
    /// the last order, so a slow server cannot undo newer work.
    pub turn: i64,
    pub action: Action,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Action {
    Install {
        upgrade: String,
        package: Package,
    },
    Uninstall,
    /// Installs shared settings. Settings that undo others stay even if the machine is not healthy
    /// with them.
    Configure {
        bundle: Option<Bundle>,
        is_undo: bool,
    },
}

impl Action {
    pub fn is_undo(&self) -> bool {
        matches!(
            self,
            Action::Uninstall | Action::Configure { is_undo: true, .. }
        )
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub turn: i64,
    pub error: Option<String>,
    /// True if the machine had no steady pods, so that the change has yet to show what it does to
    /// pods.
    #[serde(default)]
    pub had_no_pods: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    pub commit: Option<String>,
    pub platform: Platform,
    /// A text that differs after each boot.
    pub boot: String,
    /// Why the machine is not healthy.
    pub fault: Option<String>,
    /// The machine is carrying out an order.
    pub is_busy: bool,
    pub last_outcome: Outcome,
    /// The upgrade whose binaries are installed, and whether they have come up well.
    pub upgrade: Option<(String, bool)>,
    /// The revision of the shared settings that the machine has.
    pub settings: Option<String>,
    /// What the machine does not take from the cluster, and why.
    pub declined: BTreeMap<OptOut, String>,
    pub fingerprints: Fingerprints,
    /// The state of the machine's tunnel. A witness has none, and an earlier release does not
    /// report it.
    pub tunnel: Option<Tunnel>,
    /// The machine knows [`Request::Defaults`].
    pub adopts_defaults: bool,
}

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

pub struct Connection(BufReader<Box<dyn Stream>>);

impl Connection {
    pub fn new(stream: impl Stream + 'static) -> Self {
        Self(BufReader::with_capacity(PIECE_BYTES, Box::new(stream)))
    }

    /// Takes the socket that the supervisor has given this process.
    pub fn from_standard_input() -> Result<Self> {
        let socket = std::io::stdin()
            .as_fd()
            .try_clone_to_owned()
            .map(std::os::unix::net::UnixStream::from);
        let socket = socket.and_then(|socket| {
            socket
                .local_addr()
                .and_then(|_| UnixStream::from_std(socket))
        });
        socket
            .map(Self::new)
            .map_err(|error| Error::tried("use standard input as a socket", error))
    }

    pub async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let mut line =
            serde_json::to_vec(message).map_err(|error| Error::tried("write JSON", error))?;
        line.push(b'\n');
        self.send_bytes(&line[..]).await
    }

    pub async fn respond(&mut self, response: Result<impl Serialize>) -> Result<()> {
        self.send(&response.map_err(|error| error.to_string()))
            .await
    }

    pub async fn receive<T: DeserializeOwned>(&mut self, max_bytes: u64) -> Result<T> {
        let mut line = Vec::new();
        in_time(
            "read a message",
            TIMEOUT,
            (&mut self.0).take(max_bytes).read_until(b'\n', &mut line),
        )
        .await?;
        if !line.ends_with(b"\n") {
            return Err(Error::new(format!(
                "a message was cut off after {} bytes",
                line.len()
            )));
        }
        serde_json::from_slice(&line).map_err(|error| Error::tried("read a message", error))
    }

    pub async fn send_bytes(&mut self, mut source: impl std::io::Read) -> Result<()> {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            match source
                .read(&mut piece)
                .map_err(|error| Error::tried("read", error))?
            {
                0 => return in_time("send", TIMEOUT, self.0.flush()).await,
                length => in_time("send", TIMEOUT, self.0.write_all(&piece[..length])).await?,
            }
        }
    }

    /// Copies `count` bytes from the connection into `target`. Returns false if the sender has gone
    /// away; only a failure of `target` is an error.
    pub async fn receive_bytes(
        &mut self,
        count: u64,
        target: &mut impl std::io::Write,
    ) -> std::io::Result<bool> {
        let mut rest = (&mut self.0).take(count);
        while rest.limit() > 0 {
            let Ok(piece @ [_, ..]) = in_time("receive", TIMEOUT, rest.fill_buf()).await else {
                return Ok(false);
            };
            target.write_all(piece)?;
            let length = piece.len();
            rest.consume(length);
        }
        Ok(true)
    }
}
