//! Runs the elections of all links, and carries out their actions.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::task::Poll;
use std::time::{Duration, Instant};

use keelson_process::identity::TlsMaterial;
use keelson_process::metrics::Counters;
use keelson_process::supervised;
use rtnetlink::Handle;
use tokio::sync::{oneshot, watch};

use crate::credentials::{Identity, Load};
use crate::election::{Actions, Election, Fitness, Heard};
use crate::frames;
use crate::link::{Interface, Link, Subnets};
use crate::signed::Session;

const LIFETIME_SECONDS: u32 = 2;
/// The lifetime of an address that no other machine took when the process ended. It lets the next
/// process take the address over without a gap.
const RESTART_SECONDS: u32 = 10;
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(700);
const READ_INTERFACES_EVERY: Duration = Duration::from_secs(2);

static FOREIGN_CLAIMS: Counters = Counters::new(
    "keelson_virtual_ip_foreign_claims_total",
    "Claims to this machine's virtual IPs that are unsigned or of another cluster",
    &["reason"],
);

/// The addresses for which a machine stands.
pub type Wanted = BTreeMap<IpAddr, Fitness>;

/// Holds virtual IPs. It has a thread of its own, so that other work of the process does not make
/// it miss its claims.
pub struct Speaker {
    wanted: watch::Sender<Wanted>,
    ended: oneshot::Receiver<()>,
}

impl Speaker {
    /// Needs CAP_NET_ADMIN and CAP_NET_RAW. Works in the network namespace of the calling thread.
    /// Its claims are not signed, and it believes all that it hears.
    pub fn start() -> io::Result<Speaker> {
        Speaker::spawn(None)
    }

    /// The same with signed claims. `load` reads the identity of an API server or a node, and is
    /// called again every few seconds.
    pub fn start_signed(
        load: impl Fn() -> Option<TlsMaterial> + Send + 'static,
    ) -> io::Result<Speaker> {
        Speaker::spawn(Some(Box::new(load)))
    }

    fn spawn(load: Option<Box<Load>>) -> io::Result<Speaker> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let ((wanted, mut changes), (end, ended)) =
            (watch::channel(Wanted::new()), oneshot::channel());
        std::thread::Builder::new().name("virtual-ips".to_owned()).spawn(move || {
            if let Err(error) = runtime.block_on(supervised!("virtual-ips", run(&mut changes, load.as_deref()))) {
                tracing::error!(%error, "cannot open a netlink socket, so this machine holds no virtual IPs");
            }
            let _ = end.send(());
        })?;
        Ok(Speaker { wanted, ended })
    }

    pub fn want(&self, wanted: Wanted) {
        self.wanted
            .send_if_modified(|known| std::mem::replace(known, wanted) != *known);
    }

    /// Returns when other machines have taken the addresses, or have had the time to.
    pub async fn hand_over(self) {
        drop(self.wanted);
        let _ = self.ended.await;
    }
}

struct Links<'a> {
    netlink: Handle,
    identity: Identity<'a>,
    links: BTreeMap<Interface, (Link, Election, Session)>,
    /// What has been logged, so that it is logged once.
    held: BTreeSet<IpAddr>,
    problems: BTreeMap<IpAddr, String>,
}

async fn run(changes: &mut watch::Receiver<Wanted>, load: Option<&Load>) -> io::Result<()> {
    let (connection, netlink, _) = rtnetlink::new_connection()?;
    keelson_process::supervision::vital::spawn("netlink", connection);
    let mut links = Links {
        netlink,
        identity: Identity::new(load),
        links: BTreeMap::new(),
        held: BTreeSet::new(),
        problems: BTreeMap::new(),
    };
    let mut wanted;
    loop {
        wanted = changes.borrow_and_update().clone();
        links.want(&wanted);
        let until = Instant::now() + READ_INTERFACES_EVERY;
        if !links.serve(changes, until, wanted.is_empty()).await {
            break;
        }
    }
    wanted
        .values_mut()
        .for_each(|fitness| *fitness = Fitness::Unfit);
    links.want(&wanted);
    let deadline = Instant::now() + HAND_OVER_TIMEOUT;
    links.act().await;
    while !links.held.is_empty() && Instant::now() < deadline {
        links.listen(Some(deadline)).await;
        links.act().await;
    }
    for (link, election, _) in links.links.values() {
        for address in election.held() {
            // If this fails, the address only expires sooner.
            let _ = link.set(address, RESTART_SECONDS).await;
        }
    }
    Ok(())
}

impl Links<'_> {
    /// Until the interfaces have to be read again or other addresses are wanted. False when it is
    /// time to hand over.
    async fn serve(
        &mut self,
        changes: &mut watch::Receiver<Wanted>,
        until: Instant,
        is_idle: bool,
    ) -> bool {
        while is_idle || Instant::now() < until {
            self.act().await;
            tokio::select! {
                () = self.listen((!is_idle).then_some(until)) => {}
                changed = changes.changed() => return changed.is_ok(),
            }
        }
        true
    }

    fn want(&mut self, wanted: &Wanted) {
        self.identity.refresh();
        let subnets = match Subnets::read() {
            Ok(subnets) => subnets,
            Err(error) => return tracing::warn!(%error, "cannot read the network interfaces"),
        };
        self.problems
            .retain(|address, _| wanted.contains_key(address));
        let (now, mut by_interface) = (Instant::now(), BTreeMap::<&Interface, Wanted>::new());
        for (&address, &fitness) in wanted {
            match subnets
                .interface_for(address)
                .map_err(str::to_owned)
                .and_then(|interface| self.open(interface))
            {
                Ok(interface) => drop(
                    by_interface
                        .entry(interface)
                        .or_default()
                        .insert(address, fitness),
                ),
                Err(problem) => report(&mut self.problems, address, problem),
            }
        }
        for (interface, (_, election, _)) in &mut self.links {
            let wanted = by_interface.remove(interface).unwrap_or_default();
            let left_over: Vec<_> = subnets
                .single
                .iter()
                .filter(|address| !election.stands_for(**address))
                .collect();
            election.want(&wanted, now);
            left_over
                .into_iter()
                .for_each(|address| election.establish(*address));
        }
    }

    fn open<'a>(&mut self, interface: &'a Interface) -> Result<&'a Interface, String> {
        if let Entry::Vacant(entry) = self.links.entry(interface.clone()) {
            let link = Link::open(interface, self.netlink.clone());
            let link = link.map_err(|error| {
                format!("cannot open a packet socket on {}: {error}", interface.name)
            })?;
            entry.insert((
                link,
                Election::new(interface.mac, Instant::now()),
                Session::new(Instant::now()),
            ));
        }
        Ok(interface)
    }

    /// Returns when claims were heard, when an election has something to do, or at `until`.
    async fn listen(&mut self, until: Option<Instant>) {
        let next = self
            .links
            .values()
            .flat_map(|(_, election, session)| [election.next_tick(), session.next_frames()]);
        let next = next.flatten().chain(until).min();
        let timer = async {
            match next {
                Some(next) => tokio::time::sleep_until(next.into()).await,
                None => std::future::pending().await,
            }
        };
        let heard = poll_fn(|context| {
            const FRAMES_AT_ONCE: usize = 64;
            let (mut buffer, mut heard) = ([0; 1500], Poll::Pending);
            for (link, election, session) in self.links.values_mut() {
                for _ in 0..FRAMES_AT_ONCE {
                    let Poll::Ready(length) = link.poll_receive(context, &mut buffer) else {
                        break;
                    };
                    let (now, own) = (Instant::now(), self.identity.credentials());
                    let is_wanted = |address| election.stands_for(address);
                    if let Some((claims, sender)) =
                        session.receive(&buffer[..length], own, &is_wanted, now)
                    {
                        for claim in claims {
                            note_stranger(&mut self.problems, claim.address, sender);
                            election.hear(claim, sender, now);
                        }
                    }
                    heard = Poll::Ready(());
                }
            }
            heard
        });
        tokio::select! {
            biased;
            () = heard => {}
            () = timer => {}
        }
    }

    async fn act(&mut self) {
        for (interface, (link, election, session)) in &mut self.links {
            let Actions {
                remove,
                resignations,
                mut claims,
                announce,
            } = election.tick(Instant::now());
            for address in remove {
                if let Err(error) = link.remove(address).await {
                    report(
                        &mut self.problems,
                        address,
                        format!("cannot remove it from {}: {error}", interface.name),
                    );
                }
            }
            let mut failed = BTreeSet::new();
            for claim in &claims {
                if let Err(error) = link.set(claim.address, LIFETIME_SECONDS).await {
                    failed.insert(claim.address);
                    report(
                        &mut self.problems,
                        claim.address,
                        format!("cannot add it to {}: {error}", interface.name),
                    );
                }
            }
            // Without a claim, another machine takes what this one cannot set.
            claims.retain(|claim| !failed.contains(&claim.address));
            claims.extend(resignations);
            let announce = announce
                .into_iter()
                .filter(|address| !failed.contains(address));
            // The neighbours hear of the new holder before the former one gives the address up.
            let claims = session.frames(&claims, self.identity.credentials(), Instant::now());
            for frame in announce
                .map(|address| frames::announcement(address, interface.mac))
                .chain(claims)
            {
                if let Err(error) = link.send(&frame) {
                    tracing::debug!(interface = interface.name, %error, "cannot send a frame for a virtual IP");
                }
            }
        }
        self.links
            .retain(|_, (_, election, _)| !election.is_empty());
        let held: BTreeSet<IpAddr> = self
            .links
            .values()
            .flat_map(|(_, election, _)| election.held())
            .collect();
        held.difference(&self.held)
            .for_each(|address| tracing::info!(%address, "this machine holds a virtual IP"));
        self.held
            .difference(&held)
            .for_each(|address| tracing::info!(%address, "this machine gave up a virtual IP"));
        self.held = held;
    }
}

fn note_stranger(problems: &mut BTreeMap<IpAddr, String>, address: IpAddr, sender: Heard) {
    match sender {
        // No problem during an upgrade.
        Heard::Unsigned => _ = FOREIGN_CLAIMS.with(&["unsigned"]).inc(),
        Heard::OtherCluster => {
            FOREIGN_CLAIMS.with(&["other_cluster"]).inc();
            report(
                problems,
                address,
                "another cluster on this link claims it too; give each its own".to_owned(),
            );
        }
        Heard::Proven(_) | Heard::Unproven => {}
    }
}

fn report(problems: &mut BTreeMap<IpAddr, String>, address: IpAddr, problem: String) {
    if problems.get(&address) != Some(&problem) {
        tracing::warn!(%address, problem, "this machine cannot hold a virtual IP");
        problems.insert(address, problem);
    }
}
