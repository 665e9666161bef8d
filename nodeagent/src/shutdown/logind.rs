//! systemd-logind, by systemd's own commands: they are wherever it is, so the agent needs no D-Bus
//! library.

use std::process::Stdio;
use std::time::Duration;

use keelson_process::BoxError;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

const MANAGER: [&str; 3] = [
    "org.freedesktop.login1",
    "/org/freedesktop/login1",
    "org.freedesktop.login1.Manager",
];

fn start(binary: &str, arguments: &[&str]) -> Result<Child, BoxError> {
    let mut command = Command::new(binary);
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    // SAFETY: one system call, which allocates nothing. It keeps the process from outliving an
    // agent that is killed.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(nix::sys::signal::SIGKILL)?)) };
    command
        .spawn()
        .map_err(|error| format!("cannot run {binary}: {error}").into())
}

async fn property(name: &str) -> Result<String, BoxError> {
    let output = start(
        "busctl",
        &[&["get-property"][..], &MANAGER, &[name]].concat(),
    )?
    .wait_with_output()
    .await?;
    // The type, then the value.
    let value = String::from_utf8_lossy(&output.stdout)
        .split_whitespace()
        .nth(1)
        .map(str::to_owned);
    value.ok_or_else(|| format!("systemd-logind does not tell its {name}").into())
}

/// How long logind lets anybody delay a shutdown.
pub async fn longest_delay() -> Result<Duration, BoxError> {
    Ok(Duration::from_micros(
        property("InhibitDelayMaxUSec").await?.parse()?,
    ))
}

/// Shutdowns wait until this is dropped.
pub fn delay() -> Result<Child, BoxError> {
    start(
        "systemd-inhibit",
        &[
            "--what=shutdown",
            "--mode=delay",
            "--who=nodeagent",
            "--why=Pods need time to end",
            "cat",
        ],
    )
}

/// What logind says of shutdowns.
pub struct Signals(Child);

impl Signals {
    pub fn new() -> Result<Signals, BoxError> {
        let rule = format!(
            "--match=type='signal',sender='{}',member='PrepareForShutdown'",
            MANAGER[0]
        );
        start("busctl", &["monitor", "--json=short", &rule]).map(Signals)
    }

    /// Waits until a shutdown is under way, or until none is. A signal is only the cue to ask.
    pub async fn until(&mut self, is_under_way: bool) -> Result<(), BoxError> {
        let signals = self
            .0
            .stdout
            .as_mut()
            .ok_or("the output of busctl was not piped")?;
        while property("PreparingForShutdown").await?.parse::<bool>()? != is_under_way {
            if signals.read(&mut [0; 1024]).await? == 0 {
                return Err("the system bus has gone".into());
            }
        }
        Ok(())
    }
}
