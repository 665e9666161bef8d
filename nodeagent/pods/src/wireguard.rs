//! The agent's part in an encrypted network: pods wait for the tunnel process, and leave room for
//! WireGuard's headers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_mesh::{MAX_MTU, OVERHEAD, Report};
use nodeagent_host::network::INTERFACE;
use nodeagent_runtime::Runtime;
use nodeagent_runtime::handlers::Handler;
use tokio::time::{sleep, timeout};

use crate::mtu;

const TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

pub struct WireGuard {
    runtime_dir: PathBuf,
}

impl WireGuard {
    pub fn new(runtime_dir: &Path) -> WireGuard {
        WireGuard {
            runtime_dir: runtime_dir.to_owned(),
        }
    }

    pub fn report(&self) -> Option<Report> {
        Report::read(&self.runtime_dir)
    }

    /// After a reboot, a pod's packets would take the default route unencrypted until the tunnel
    /// process has set its rules.
    pub async fn wait_until_in_force(&self) -> Result<(), &'static str> {
        let reported = async {
            while !Report::file(&self.runtime_dir).exists() {
                sleep(POLL).await;
            }
        };
        timeout(TIMEOUT, reported).await.map_err(
            |_| "the encrypted network is not set up; see `keelson logs tunnel` on the node",
        )
    }
}

pub fn pod_mtu(link_mtu: Option<u32>) -> u32 {
    link_mtu.map_or(MAX_MTU, |mtu| MAX_MTU.min(mtu.saturating_sub(OVERHEAD)))
}

/// A pod that is missed still works, since its node tells it the tunnel's MTU by ICMP.
pub async fn lower_mtu_of_running_pods(runtime: &Runtime, bridge: &str, limit: u32) {
    let (sandboxes, bridge) = (
        runtime.sandboxes().await.unwrap_or_default(),
        bridge.to_owned(),
    );
    let lower = move || {
        // The bridge is first, because a veth drops larger packets without telling their sender. It
        // comes with the first pod.
        mtu::lower(&bridge, limit).ok()?;
        // gVisor and virtual machines have copied the MTU into their own network stacks, and would
        // go on sending larger frames.
        let adaptable = sandboxes
            .iter()
            .filter(|sandbox| sandbox.ready && Handler::of_record(&sandbox.runtime).is_native());
        for netns in adaptable.filter_map(|sandbox| sandbox.netns.as_ref()) {
            if let Err(error) = mtu::in_namespace(netns, || mtu::lower(INTERFACE, limit)).flatten()
            {
                tracing::debug!(%error, netns = %netns.display(), "a pod keeps its MTU");
            }
        }
        Some(())
    };
    let _ = keelson_process::spawn_blocking(lower).await;
}
