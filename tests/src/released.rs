//! What earlier releases offered, and the code no longer uses.

use crate::harness::Result;
use crate::scenarios::World;

impl World {
    /// The name of [`start_servers`](Self::start_servers) in the first release.
    pub fn start_registry(&mut self) -> Result<()> {
        self.start_servers()
    }

    pub fn stop_registry(&mut self) {
        self.stop_servers();
    }
}
