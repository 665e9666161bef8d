//! Which machines a sequence has, and which features are on. It does no I/O.

use rand::RngExt;

/// The names of the machines and of their nodes. The database runs on `left` or on `right`.
pub const NAMES: [&str; 4] = ["node-1", "left", "right", "witness"];
pub const FIRST: usize = 0;
pub const LEFT: usize = 1;
pub const RIGHT: usize = 2;
pub const WITNESS: usize = 3;
pub const NODES: [usize; 3] = [FIRST, LEFT, RIGHT];

#[derive(Clone, Copy, Debug)]
pub struct Features {
    pub encryption: bool,
    /// Each worker is behind a router of its own.
    pub nat: bool,
    /// The workers are autonomous.
    pub autonomy: bool,
    /// `left` is a second server, and there is a witness.
    pub witness: bool,
    pub dual_stack: bool,
    /// The database's claim is sized, and has a standby copy.
    pub standby: bool,
    /// Backups and snapshots are taken on a schedule.
    pub schedules: bool,
    pub policies: bool,
    pub virtual_ips: bool,
}

impl Features {
    pub fn choose(chance: &mut impl RngExt) -> Features {
        let encryption = chance.random_ratio(3, 4);
        Features {
            encryption,
            nat: chance.random::<bool>() && encryption,
            autonomy: chance.random_ratio(1, 3),
            witness: chance.random(),
            dual_stack: chance.random(),
            standby: chance.random_ratio(2, 3),
            schedules: chance.random(),
            policies: chance.random(),
            virtual_ips: chance.random(),
        }
    }

    pub fn machines(&self) -> Vec<usize> {
        NODES
            .into_iter()
            .chain(self.witness.then_some(WITNESS))
            .collect()
    }

    pub fn servers(&self) -> Vec<usize> {
        if self.witness {
            vec![FIRST, LEFT]
        } else {
            vec![FIRST]
        }
    }

    pub fn workers(&self) -> Vec<usize> {
        if self.witness {
            vec![RIGHT]
        } else {
            vec![LEFT, RIGHT]
        }
    }

    pub fn is_behind_nat(&self, machine: usize) -> bool {
        self.nat && self.workers().contains(&machine)
    }

    /// Returns true if the standby takes over by itself. That needs three voters, and excludes
    /// autonomy.
    pub fn fails_over(&self) -> bool {
        self.standby && self.witness && !self.autonomy
    }
}
