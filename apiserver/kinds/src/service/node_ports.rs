//! Which port on every node a service gets.

use apiserver_registry::port_range::PortRange;
pub use apiserver_registry::port_range::{FIRST, LAST};
use rand::RngExt;
use serde_json::{Value, json};

/// Where claims lie in the store, each under its number.
pub const PREFIX: &str = "/registry/ranges/servicenodeports/";

/// The claim of a Service.
pub fn claim(namespace: &str, name: &str) -> Value {
    json!({ "service": format!("{namespace}/{name}") })
}

/// From the default range.
pub fn draw(random: &mut impl RngExt, is_taken: impl Fn(i64) -> bool) -> Option<i64> {
    PortRange::default().draw(random, is_taken)
}
