//! Responds to one request of a server, which the supervisor has authenticated.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use keelson_config::shared;
use keelson_config::shared::OptOut;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::{start_time, unit};
use keelson_machine::{files, kept};
use keelson_membership::fleet;
use keelson_process::version;
use keelson_terminal::{Error, Result, in_time};

use crate::package::{self, Package};
use crate::protocol::{
    Action, Connection, Inspection, LARGE, Order, Printed, Report, Request, Transfer,
};
use crate::tunnel::Tunnel;
use crate::{coordinator, defaults, installation, job, readiness};

/// The timeout of an inspection, which is shorter than the API server's timeout of a request.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(50);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_PRINTED_BYTES: usize = 32 << 20;

pub async fn respond(layout: &Layout) -> Result<()> {
    let mut caller = Connection::from_standard_input()?;
    let (request, cluster) = (caller.receive(LARGE).await?, &Cluster::demand(layout)?);
    match request {
        Request::Report => caller.respond(Ok(report(layout, cluster).await)).await,
        Request::Fingerprints => {
            caller
                .respond(Ok(keelson_config::fingerprints(cluster)))
                .await
        }
        Request::Inspect(inspection) => caller.respond(inspect(layout, inspection).await).await,
        Request::Receive(package) => {
            let transfer = receive(layout, &mut caller, &package).await;
            caller.respond(transfer).await
        }
        Request::Apply(order) => caller.respond(apply(layout, cluster, order)).await,
        Request::Coordinate => caller.respond(coordinator::wake(layout)).await,
        Request::Defaults(step) => {
            caller
                .respond(defaults::respond(layout, cluster, step).await)
                .await
        }
        Request::Reboot => {
            caller
                .respond(
                    require_consent(layout, cluster, OptOut::Reboots).and_then(|()| unit::reboot()),
                )
                .await
        }
    }
}

async fn report(layout: &Layout, cluster: &Cluster) -> Report {
    let was_busy = job::is_pending(layout);
    let fault = match was_busy {
        true => None,
        false => match tokio::time::timeout(HEALTH_TIMEOUT, readiness::check(layout)).await {
            Ok(checked) => checked.err().map(|error| error.to_string()),
            Err(_) => Some("its processes do not respond".to_owned()),
        },
    };
    Report {
        version: version::number!().to_owned(),
        commit: version::commit().map(str::to_owned),
        platform: installation::platform(cluster),
        boot: boot(),
        fault,
        last_outcome: job::last_outcome(layout),
        upgrade: installation::current(layout, cluster),
        settings: shared::revision(layout),
        declined: declined(layout, cluster),
        fingerprints: keelson_config::fingerprints(cluster),
        tunnel: Tunnel::of(layout, cluster),
        adopts_defaults: true,
        is_busy: was_busy || job::is_pending(layout),
    }
}

/// Returns what this machine does not take from the cluster. Each reason is the rest of a sentence
/// that begins with the machine's name.
fn declined(layout: &Layout, cluster: &Cluster) -> BTreeMap<OptOut, String> {
    let mut declined = BTreeMap::new();
    if !unit::starts_at_boot(layout) {
        declined.insert(
            OptOut::Reboots,
            "does not start Keelson at boot by keelson.service".to_owned(),
        );
    }
    if !installation::path_of(cluster, "keelson").exists() {
        declined.insert(
            OptOut::Upgrades,
            format!("has no keelson in {}", cluster.binaries.display()),
        );
    }
    if kept::returned_to(layout).is_some() {
        let reason = "was rolled back by hand, until `keelson upgrade` there";
        declined.extend([OptOut::Upgrades, OptOut::Settings].map(|what| (what, reason.to_owned())));
    }
    match shared::opt_outs(layout, cluster) {
        Ok(chosen) => declined.extend(
            chosen
                .into_iter()
                .map(|what| (what, "has opted out".to_owned())),
        ),
        Err(error) => declined.extend(
            OptOut::ALL.map(|what| (what, format!("cannot read its configuration: {error}"))),
        ),
    }
    declined
}

fn require_consent(layout: &Layout, cluster: &Cluster, what: OptOut) -> Result<()> {
    declined(layout, cluster)
        .remove(&what)
        .map_or(Ok(()), |reason| {
            Err(Error::new(format!("the machine {reason}")))
        })
}

fn apply(layout: &Layout, cluster: &Cluster, order: Order) -> Result<()> {
    let what = if matches!(order.action, Action::Configure { .. }) {
        OptOut::Settings
    } else {
        OptOut::Upgrades
    };
    require_consent(layout, cluster, what)?;
    job::accept(layout, cluster, order)
}

async fn receive(layout: &Layout, caller: &mut Connection, package: &Package) -> Result<Transfer> {
    let (directory, path) = (package::directory(layout), package.path(layout));
    let Some(_alone) = files::try_lock(&directory)? else {
        return Ok(Transfer::Busy);
    };
    if path.exists() && package.verify(&path).is_ok() {
        return Ok(Transfer::Complete);
    }
    package.require_room(layout)?;
    let mut draft = files::draft(&path, 0o600)?.without_checksum();
    caller.respond(Ok(Transfer::Send)).await?;
    let failed = |error| Error::file("write", &path, error);
    if !caller
        .receive_bytes(package.bytes, &mut draft)
        .await
        .map_err(failed)?
    {
        return Ok(Transfer::Busy);
    }
    package.verify(draft.path())?;
    draft.commit().map_err(failed).map(|()| Transfer::Complete)
}

async fn inspect(layout: &Layout, inspection: Inspection) -> Result<Printed> {
    let mut command = fleet::keelson(layout, &[]);
    match inspection {
        Inspection::Status { json } => {
            command.args(["status", "--output", if json { "json" } else { "text" }])
        }
        Inspection::Logs { component, tail } => command
            .args(["logs", &format!("--tail={tail}"), "--"])
            .args(component),
        Inspection::Doctor => command.arg("doctor"),
        Inspection::Support => command.args(["fleet", "support"]),
    };
    let output = in_time(
        "run keelson",
        INSPECTION_TIMEOUT,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await?;
    if output.stdout.len() > MAX_PRINTED_BYTES {
        return Err(Error::new(format!(
            "the output has more than {} MiB",
            MAX_PRINTED_BYTES >> 20
        ))
        .hint("ask for fewer lines"));
    }
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    Ok(Printed {
        succeeded: output.status.success(),
        stdout,
        stderr,
    })
}

/// Returns a text that differs after each boot. It includes the start time of PID 1, because a
/// machine in a container keeps the kernel's boot ID.
fn boot() -> String {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    format!(
        "{}-{}",
        kernel.trim(),
        start_time(1).ok().flatten().unwrap_or(0)
    )
}
