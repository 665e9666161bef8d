//! Methods of earlier releases that have other names now.

use std::time::Instant;

use crate::eviction::Soft;
use crate::node::pressure::{Lasting, Pressure, Readings, Shortage};

impl Soft {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&mut self, readings: &Readings, now: Instant) -> Option<(Shortage, bool)> {
        self.evaluate(readings, now)
    }
}

impl Lasting {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&mut self, short: Pressure, now: Instant) -> Pressure {
        self.evaluate(short, now)
    }
}
