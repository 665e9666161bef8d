//! What a cluster of a few machines should be after each operation, and which operations the manual
//! allows next. Pure.

use rand::RngExt;
use rand::seq::IndexedRandom;

pub const MACHINES: usize = 4;

/// Machines and backups are named by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    JoinAsServer(usize),
    JoinAsWorker(usize),
    Remove(usize),
    /// A power cut.
    Away(usize),
    Back(usize),
    Upgrade(usize),
    Backup(usize),
    /// While the other machines go on running.
    Restore {
        backup: usize,
        onto: usize,
    },
    /// Restores a snapshot that this server has saved a few writes earlier.
    RestoreSnapshot(usize),
    /// All other servers lose their power. A survivor that lags was stopped a few writes before
    /// that.
    Recover {
        survivor: usize,
        lags: bool,
    },
    RotateEncryptionKey,
    RotateSigningKey,
    RotateCa,
    /// The disk of a server's store fills up. Then it gets room, or the server is lost and removed.
    FullDisk {
        server: usize,
        is_lost: bool,
    },
    /// A server boots with an empty store directory.
    LoseStore(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Bare,
    Worker,
    Server,
}

#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub role: Role,
    pub is_off: bool,
    /// It takes part again only by `keelson join`.
    pub is_out: bool,
    /// A server that knows of a later incarnation than its own.
    pub is_superseded: bool,
    /// True if the machine is a voter of the current store.
    pub is_voter: bool,
    /// Its supervisor runs while it is on, so that it hears and tells of incarnations.
    is_listening: bool,
    ca: u32,
    incarnation: u32,
    /// The latest that it has heard of, and the CA that has signed that.
    heard: (u32, u32),
    /// The other servers, when it last took part.
    knows: Vec<usize>,
}

impl Machine {
    pub fn works(&self) -> bool {
        self.role != Role::Bare && !self.is_off && !self.is_out
    }

    pub fn serves(&self) -> bool {
        self.works() && self.role == Role::Server
    }
}

#[derive(Clone, Debug)]
pub struct Model {
    pub machines: [Machine; MACHINES],
    /// The CA of each.
    backups: Vec<u32>,
    ca: u32,
    last_ca: u32,
    incarnation: u32,
}

impl Model {
    /// The first machine is the only server.
    pub fn new() -> Model {
        let mut model = Model {
            machines: Default::default(),
            backups: Vec::new(),
            ca: 0,
            last_ca: 0,
            incarnation: 0,
        };
        model.apply(Operation::JoinAsServer(0));
        model
    }

    pub fn those(&self, are: impl Fn(&Machine) -> bool) -> Vec<usize> {
        (0..MACHINES)
            .filter(|number| are(&self.machines[*number]))
            .collect()
    }

    pub fn servers(&self) -> Vec<usize> {
        self.those(Machine::serves)
    }

    pub fn voters(&self) -> usize {
        self.those(|machine| machine.is_voter).len()
    }

    /// Whether a backup is from before a rotation of the CA, or from another branch of the
    /// cluster's history.
    pub fn has_other_ca(&self, backup: usize) -> bool {
        self.backups[backup] != self.ca
    }

    /// The manual has servers stopped by hand that no longer trust the cluster's CA and could form
    /// a quorum.
    pub fn may_start(&self, number: usize) -> bool {
        let machine = &self.machines[number];
        machine.role != Role::Bare
            && (machine.ca == self.ca
                || machine.incarnation == self.incarnation
                || machine.is_superseded)
    }

    fn has_quorum_without(&self, number: usize) -> bool {
        2 * self
            .servers()
            .iter()
            .filter(|server| **server != number)
            .count()
            > self.voters()
    }

    fn can_remove(&self, number: usize) -> bool {
        let staying = self
            .servers()
            .iter()
            .filter(|server| **server != number)
            .count();
        2 * staying > self.voters() - usize::from(self.machines[number].is_voter)
    }

    pub fn possible(&self) -> Vec<Operation> {
        use Operation::*;
        let are_all_there = self.servers().len() == self.voters();
        let mut all = vec![RotateCa];
        all.extend(
            [RotateEncryptionKey, RotateSigningKey]
                .into_iter()
                .filter(|_| are_all_there),
        );
        for (number, machine) in self.machines.iter().enumerate() {
            let mut allow =
                |operation, is_possible: bool| all.extend(is_possible.then_some(operation));
            let can_join = !machine.is_off && !machine.works();
            let is_spare = machine.serves() && self.has_quorum_without(number);
            allow(JoinAsServer(number), can_join);
            allow(
                JoinAsWorker(number),
                can_join && machine.role != Role::Server,
            );
            allow(
                Remove(number),
                (machine.role != Role::Bare && !machine.is_out || machine.is_voter)
                    && self.can_remove(number),
            );
            allow(
                Away(number),
                !machine.is_off && machine.role != Role::Bare && (is_spare || !machine.serves()),
            );
            allow(Back(number), machine.is_off);
            allow(
                Upgrade(number),
                machine.works() && (are_all_there || !machine.serves()),
            );
            allow(Backup(number), machine.serves());
            (0..self.backups.len()).for_each(|backup| {
                allow(
                    Restore {
                        backup,
                        onto: number,
                    },
                    !machine.is_off,
                )
            });
            allow(RestoreSnapshot(number), machine.serves());
            allow(
                Recover {
                    survivor: number,
                    lags: false,
                },
                machine.serves() && self.voters() > 1,
            );
            allow(
                Recover {
                    survivor: number,
                    lags: true,
                },
                is_spare,
            );
            allow(
                FullDisk {
                    server: number,
                    is_lost: false,
                },
                machine.serves(),
            );
            allow(
                FullDisk {
                    server: number,
                    is_lost: true,
                },
                is_spare,
            );
            allow(LoseStore(number), is_spare);
        }
        all
    }

    /// First the kind of operation, so that those with many variants are not the most frequent.
    pub fn choose(&self, chance: &mut impl RngExt) -> Operation {
        let possible = self.possible();
        let weight = |operation: &Operation| {
            let alike = possible.iter().filter(|other| {
                std::mem::discriminant(*other) == std::mem::discriminant(operation)
            });
            // Much needs three servers, and each new incarnation leaves one.
            let of_kind = match operation {
                Operation::JoinAsServer(_) if self.servers().len() < 3 => 10.0,
                Operation::Back(_)
                | Operation::Away(_)
                | Operation::LoseStore(_)
                | Operation::JoinAsWorker(_) => 2.5,
                Operation::Restore { .. } | Operation::Backup(_) | Operation::Recover { .. } => 1.5,
                Operation::RestoreSnapshot(_) | Operation::RotateSigningKey => 0.5,
                _ => 1.0,
            };
            of_kind / alike.count() as f64
        };
        *possible
            .choose_weighted(chance, weight)
            .expect("the CA can always be rotated")
    }

    pub fn apply(&mut self, operation: Operation) {
        use Operation::*;
        match operation {
            JoinAsServer(number) => self.join(number, Role::Server),
            JoinAsWorker(number) => self.join(number, Role::Worker),
            Remove(number) => {
                let machine = &mut self.machines[number];
                (machine.is_out, machine.is_voter, machine.is_listening) = (true, false, false);
            }
            Away(number) => self.machines[number].is_off = true,
            Back(number) => {
                let is_listening = self.may_start(number)
                    && (self.machines[number].is_listening || self.machines[number].is_superseded);
                (
                    self.machines[number].is_off,
                    self.machines[number].is_listening,
                ) = (false, is_listening);
            }
            Backup(_) => self.backups.push(self.ca),
            Restore { backup, onto } => self.begin_incarnation(onto, self.backups[backup]),
            RestoreSnapshot(number) => self.begin_incarnation(number, self.ca),
            Recover { survivor, .. } => {
                self.servers()
                    .into_iter()
                    .for_each(|server| self.machines[server].is_off = server != survivor);
                self.begin_incarnation(survivor, self.ca);
            }
            RotateCa => {
                self.last_ca += 1;
                self.ca = self.last_ca;
                for machine in &mut self.machines {
                    if machine.works() {
                        machine.ca = self.ca
                    } else {
                        machine.is_out = true
                    }
                }
            }
            FullDisk {
                server,
                is_lost: true,
            } => [Away(server), Remove(server)]
                .into_iter()
                .for_each(|step| self.apply(step)),
            Upgrade(_)
            | RotateEncryptionKey
            | RotateSigningKey
            | FullDisk { .. }
            | LoseStore(_) => {}
        }
        self.spread_news();
    }

    fn join(&mut self, number: usize, role: Role) {
        let heard = self
            .servers()
            .first()
            .map_or((self.incarnation, self.ca), |server| {
                self.machines[*server].heard
            });
        let (ca, incarnation, is_voter) = (self.ca, self.incarnation, role == Role::Server);
        self.machines[number] = Machine {
            role,
            is_voter,
            is_listening: true,
            ca,
            incarnation,
            heard,
            ..Machine::default()
        };
    }

    fn begin_incarnation(&mut self, server: usize, ca: u32) {
        for machine in &mut self.machines {
            let is_stranded = ca != self.ca;
            if is_stranded && machine.serves() {
                machine.is_listening = false;
            }
            // A worker that is away may know none of the machines that could tell it.
            machine.is_out |= machine.role == Role::Server || is_stranded || machine.is_off;
            machine.is_voter = false;
            if machine.role == Role::Server
                && machine.incarnation == self.incarnation
                && !machine.is_off
                && machine.is_listening
                && machine.ca == ca
            {
                (machine.is_superseded, machine.heard) = (true, (self.incarnation + 1, ca));
            }
        }
        (self.ca, self.incarnation) = (ca, self.incarnation + 1);
        self.machines[server] = Machine::default();
        self.join(server, Role::Server);
    }

    /// Only what is certain: a server also hears from workers, and is told by the machines of later
    /// incarnations.
    fn spread_news(&mut self) {
        let servers = self.servers();
        for number in 0..MACHINES {
            let machine = &self.machines[number];
            let tells = |other: &&Machine| {
                !other.is_off
                    && other.is_listening
                    && other.heard.0 > machine.incarnation
                    && other.heard.1 == machine.ca
            };
            let news = machine
                .knows
                .iter()
                .map(|other| &self.machines[*other])
                .find(tells)
                .map(|other| other.heard);
            let machine = &mut self.machines[number];
            if machine.works() {
                (machine.knows, machine.incarnation) = (servers.clone(), self.incarnation);
            } else if let Some(news) = news
                .filter(|_| machine.role == Role::Server && !machine.is_off && machine.is_listening)
            {
                (machine.is_superseded, machine.heard) = (true, news);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn sequences_keep_a_quorum_and_have_every_kind_of_operation() {
        let mut kinds = HashSet::new();
        for seed in 0..50 {
            let (mut model, mut chance) = (Model::new(), rand::rngs::StdRng::seed_from_u64(seed));
            for _ in 0..30 {
                let operation = model.choose(&mut chance);
                model.apply(operation);
                kinds.insert(std::mem::discriminant(&operation));
                assert!(
                    2 * model.servers().len() > model.voters(),
                    "{seed}: {operation:?} leaves {model:?}"
                );
                assert!(
                    model
                        .those(|machine| machine.is_superseded && machine.works())
                        .is_empty()
                );
            }
        }
        assert_eq!(kinds.len(), 15);
    }
}
