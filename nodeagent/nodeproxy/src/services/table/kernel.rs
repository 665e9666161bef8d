//! Writes Services into the kernel, and reads what is there.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;

use ipnet::IpNet;
use keelson_nftables::{Batch, Connection, Element, Error, IpVersion, dump};

use super::chains::Choice;
use super::entries::{Content, element, read_affinity};
use super::installed::{Changes, Found, Installed};
use super::layout::{Layout, Map};
use crate::services::frontend::{Frontend, Route};
use crate::services::loopback;

/// Tries to remove clients of `affinity`, whose time may end in between.
const ATTEMPTS: usize = 10;
const MISFITS: [i32; 4] = [libc::EEXIST, libc::EINVAL, libc::EOPNOTSUPP, libc::ENFILE];

/// The table of one address family.
pub struct Kernel {
    layout: Layout,
    /// `None` where nobody knows what the kernel holds.
    installed: Option<Installed>,
}

impl Kernel {
    pub fn new(layout: Layout) -> Kernel {
        Kernel {
            layout,
            installed: None,
        }
    }

    pub fn version(&self) -> IpVersion {
        self.layout.version
    }

    /// Whether this knows what the kernel holds: not at the start, and not after a failed write.
    pub fn is_synchronized(&self) -> bool {
        self.installed.is_some()
    }

    /// Where Services have their addresses. What is new takes effect with the next
    /// [`synchronize`](Self::synchronize).
    pub fn set_ranges(&mut self, ranges: &BTreeSet<IpNet>) {
        let ours = ranges
            .iter()
            .filter(|range| self.version().has(range.addr()))
            .copied()
            .collect();
        if self.layout.ranges != ours {
            self.layout.ranges = ours;
            self.installed = None;
        }
    }

    /// Adds the rules that guard IPv4's loopback addresses, with the next
    /// [`synchronize`](Self::synchronize).
    pub fn guard_loopback(&mut self) {
        self.layout.guards_loopback = self.version() == IpVersion::V4;
        self.installed = None;
    }

    /// Makes the table serve these and nothing else, whatever it holds.
    pub fn synchronize(
        &mut self,
        connection: &mut Connection,
        routes: impl IntoIterator<Item = (Frontend, Route)>,
    ) -> Result<(), Error> {
        self.installed = None;
        let routes = Vec::from_iter(routes);
        let layout = &self.layout;
        // Without `found`, one transaction replaces the table, so that no packet finds it missing.
        let mut write = |found: Option<Found>, clients: Vec<Element>| {
            let mut batch = Batch::default();
            let replaces_table = found.is_none();
            if replaces_table {
                batch.clear_table(&layout.table);
            }
            let (installed, changes) = Installed::from_found(
                self.version() == IpVersion::V6,
                found.unwrap_or_default(),
                routes.iter().cloned(),
            );
            layout.lay_out(&mut batch);
            batch.add_elements(&layout.table, &layout.affinity, clients);
            if replaces_table {
                self.add_chains(&mut batch, &changes);
                self.switch_elements(&mut batch, &changes);
                connection.commit(&batch)?;
            } else {
                self.write(connection, &changes, batch)?;
            }
            Ok::<_, Error>(installed)
        };
        let written = if dump::describes_differently(&layout.table, &layout.sets)? {
            tracing::info!("replacing the table of a saved ruleset or of another version");
            let mut clients = dump::elements(&layout.table, &layout.affinity)?;
            // Some versions of `nft` load the rules without their timeouts, and those clients would
            // never be forgotten.
            clients.retain(|client| client.timeout.is_some_and(|timeout| !timeout.is_zero()));
            write(None, clients)
        } else {
            write(Some(self.read()?), Vec::new())
        };
        let installed = match written {
            // Another version laid the table out otherwise, or the clients do not fit into it.
            Err(error) if MISFITS.iter().any(|number| error.is(*number)) => {
                tracing::info!(%error, "replacing the table of another version");
                write(None, Vec::new())?
            }
            written => written?,
        };
        if layout.guards_loopback && !loopback::is_routed() {
            loopback::set_routed(true)?;
        }
        self.installed = Some(installed);
        self.forget_clients(connection)
    }

    fn read(&self) -> Result<Found, Error> {
        let table = &self.layout.table;
        let mut entries = HashMap::new();
        for map in Map::ALL {
            for Element {
                key, end, value, ..
            } in dump::elements(table, self.layout.set(map))?
            {
                entries.insert((map, key), Content { end, value });
            }
        }
        let chains = dump::chains(table)?
            .iter()
            .filter_map(|name| name.parse::<Choice>().ok())
            .collect();
        Ok(Found { entries, chains })
    }

    /// Serves these frontends as their routes say, or no longer; all others as before. Returns
    /// those whose clients may have to go elsewhere.
    pub fn change(
        &mut self,
        connection: &mut Connection,
        routes: impl IntoIterator<Item = (Frontend, Option<Route>)>,
    ) -> Result<Vec<Frontend>, Error> {
        let Some(mut installed) = self.installed.take() else {
            return Ok(Vec::new());
        };
        let mut changes = Changes::default();
        let mut changed = Vec::new();
        for (frontend, route) in routes {
            if installed.change(frontend, route, &mut changes) {
                changed.push(frontend);
            }
        }
        installed.settle(&mut changes);
        if !changes.is_empty() {
            self.write(connection, &changes, Batch::default())?;
        }
        self.installed = Some(installed);
        if changes.removed.iter().any(|(map, ..)| *map == Map::Sticky) {
            self.forget_clients(connection)?;
        }
        Ok(changed)
    }

    /// Commits `batch` with the new chains, and then the elements that lead to them.
    ///
    /// A packet keeps the generation of rules with which it entered `nft_do_chain`, but looks
    /// elements up in the current one. With a single transaction it could follow a new element into
    /// a chain that is still empty for it, and stay untranslated.
    fn write(
        &self,
        connection: &mut Connection,
        changes: &Changes,
        mut batch: Batch,
    ) -> Result<(), Error> {
        self.add_chains(&mut batch, changes);
        connection.commit(&batch)?;
        let mut batch = Batch::default();
        self.switch_elements(&mut batch, changes);
        connection.commit(&batch)
    }

    fn add_chains(&self, batch: &mut Batch, changes: &Changes) {
        for chain in &changes.new_chains {
            self.layout.add_choice(batch, chain);
        }
    }

    /// Also deletes the chains to which no element leads afterwards.
    fn switch_elements(&self, batch: &mut Batch, changes: &Changes) {
        let layout = &self.layout;
        let of = |list: &[(Map, _, Content)], map| {
            let matching = list.iter().filter(move |(other, ..)| *other == map);
            matching
                .map(|(_, key, content)| element(key, content))
                .collect::<Vec<_>>()
        };
        for map in Map::ALL {
            batch.delete_elements(&layout.table, layout.set(map), of(&changes.removed, map));
            batch.add_elements(&layout.table, layout.set(map), of(&changes.added, map));
        }
        for chain in &changes.old_chains {
            let name = chain.to_string();
            batch.flush_chain(&layout.table, &name);
            batch.delete_chain(&layout.table, &name);
        }
    }

    /// Takes from clients the endpoints that are gone.
    fn forget_clients(&self, connection: &mut Connection) -> Result<(), Error> {
        let Some(installed) = &self.installed else {
            return Ok(());
        };
        let is_gone = |client: &Element| {
            let Some((frontend, endpoint)) = read_affinity(client, self.version() == IpVersion::V6)
            else {
                return true;
            };
            let route = installed
                .route(&frontend)
                .filter(|route| route.affinity.is_some());
            route.is_none_or(|route| route.endpoints().all(|other| *other != endpoint))
        };
        for _ in 0..ATTEMPTS {
            let mut clients = dump::elements(&self.layout.table, &self.layout.affinity)?;
            clients.retain(is_gone);
            let mut batch = Batch::default();
            batch.delete_elements(&self.layout.table, &self.layout.affinity, clients);
            match connection.commit(&batch) {
                Err(error) if error.is(libc::ENOENT) => {}
                other => return other,
            }
        }
        Ok(())
    }

    /// Whether a client of this frontend waits for a server that it does not get any more.
    pub fn is_lost(&self, frontend: &Frontend, server: &SocketAddr) -> bool {
        let route = self
            .installed
            .as_ref()
            .and_then(|installed| installed.route(frontend));
        route.is_none_or(|route| !route.keeps(frontend.protocol, server))
    }
}
