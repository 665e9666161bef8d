//! The means of the end-to-end tests. Nothing here stands in for a part of the cluster.

mod api;
mod background;
mod brittle;
mod catching;
mod cluster;
mod collector;
mod command;
mod directories;
mod disk;
mod fleet;
mod http;
mod images;
mod installed;
mod json_server;
mod kubectl;
mod load;
mod machine;
mod memory_cap;
mod pebble;
mod registry;
mod root;
mod runner;
mod slow_link;
mod wait;
mod websocket;

pub use api::Api;
pub use background::Background;
pub use brittle::Brittle;
pub use catching::catching;
pub use cluster::{Cluster, MINDS_NO_FULL_DISK, Network, Shape};
pub use collector::Collector;
pub use command::{Output, program, run};
pub use directories::{LOGS_VARIABLE, kept_logs, scratch_directory};
pub use disk::{Disk, FileSystem};
pub use fleet::{Fleet, Machine, WIRE, WIRE_MAC};
pub use http::exchange;
pub use images::{
    Image, busybox, csi_driver, device_driver, digest, nginx, peer, postgres, redis, self_checking,
    with_flock,
};
pub use installed::{Installed, PROGRAMS};
pub use json_server::JsonServer;
pub use kubectl::Kubectl;
pub use load::{Attempt, Load};
pub use machine::{MACHINE, allow_crun, on_a_machine_of_its_own, on_the_machine_beside};
pub use memory_cap::MemoryCap;
pub use pebble::Pebble;
pub use registry::{PASSWORD as REGISTRY_PASSWORD, Registry, USER as REGISTRY_USER};
pub use runner::{Scenario, is_named, run_all, side_by_side};
pub use slow_link::SlowLink;
pub use wait::{eventually, eventually_within, is_timeout};
pub use websocket::{Message, websocket};

/// A test's failure: what was expected and what was seen.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
pub type Result<T> = std::result::Result<T, Failure>;

/// Fails with this text unless the condition holds.
pub fn require(condition: bool, otherwise: impl ToString) -> Result<()> {
    if condition {
        Ok(())
    } else {
        Err(otherwise.to_string().into())
    }
}
