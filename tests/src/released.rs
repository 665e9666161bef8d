//! What earlier releases offered, and the code no longer uses.

use std::collections::BTreeSet;

use crate::harness::Result;
use crate::scenarios::World;
use crate::scenarios::asking::Asker;

impl World {
    #[deprecated = "use `served_by`"]
    pub fn answered_by(&self, asker: &Asker, protocol: &str, target: &str, wanted: &BTreeSet<String>) -> Result<()> {
        self.served_by(asker, protocol, target, wanted)
    }

    /// The name of [`start_servers`](Self::start_servers) in the first release.
    pub fn start_registry(&mut self) -> Result<()> {
        self.start_servers()
    }

    pub fn stop_registry(&mut self) {
        self.stop_servers();
    }
}
