//! What earlier releases offer and the agent has outgrown. Each is a thin layer over what the agent calls.

use std::net::IpAddr;
use std::time::Instant;

use crate::machine::pressure::{Lasting, Pressure};
use crate::network::{self, Network};

impl Lasting {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&mut self, short: Pressure, now: Instant) -> Pressure {
        self.evaluate(short, now)
    }
}

impl Network {
    pub async fn add(&self, pod: &network::Pod<'_>) -> Result<Vec<IpAddr>, network::Error> {
        self.add_with(pod, None).await
    }
}
