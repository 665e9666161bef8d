//! Finds the largest packet that a path carries. It relies on probes alone, since many networks
//! drop ICMP.

use keelson_mesh::MAX_MTU;

/// The number of rounds after which the search is repeated, because a path may change under the
/// same endpoint.
const SEARCH_EVERY_ROUNDS: u32 = 20;
/// A size counts as too large after this many lost probes.
const ATTEMPTS: u32 = 4;

pub struct Mtu {
    pub size: u32,
    round: u32,
    /// The largest size that has passed in the current search.
    passed: u32,
}

/// Returns the sizes that a search tries. WireGuard pads each packet to a multiple of 16 bytes or
/// to the device's MTU, so finer steps would gain nothing.
fn sizes() -> impl Iterator<Item = u32> {
    (512..1152)
        .step_by(64)
        .chain((1152..MAX_MTU).step_by(16))
        .chain([MAX_MTU])
}

impl Default for Mtu {
    fn default() -> Mtu {
        Mtu {
            size: MAX_MTU,
            round: 0,
            passed: 0,
        }
    }
}

impl Mtu {
    /// Returns the sizes to probe in this round.
    pub fn next_round(&mut self) -> Vec<u32> {
        let round = self.round;
        self.round = (round + 1) % SEARCH_EVERY_ROUNDS;
        match round {
            0 => {
                self.passed = 0;
                vec![self.size]
            }
            1..ATTEMPTS => sizes().filter(|size| *size > self.passed).collect(),
            _ => {
                // If no size has passed, the path is down, which says nothing of its MTU.
                self.size = if self.passed > 0 {
                    self.passed
                } else {
                    self.size
                };
                Vec::new()
            }
        }
    }

    pub fn search_again(&mut self) {
        self.round = 0;
    }

    pub fn has_passed(&mut self, size: u32) {
        if sizes().any(|probed| probed == size) {
            self.passed = self.passed.max(size);
        }
    }
}
