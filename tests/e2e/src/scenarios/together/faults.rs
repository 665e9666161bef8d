//! What goes wrong. To add a fault, add an entry.

use std::time::Instant;

use keelson_harness::{Background, Result, eventually, require};
use nix::sys::signal::Signal;
use serde_json::json;

use super::application::{self, PAGE_PORT, sql};
use super::checks;
use super::features::{FIRST, Features, LEFT, NAMES, NODES, RIGHT};
use super::site::Site;
use crate::scenarios::disks::{cut_off, images_of, reconnect};
use crate::scenarios::machines::create;
use crate::scenarios::sites::filter;

/// This row exists while a disk is copied, and so tells that copy from later ones.
const ONLY_ON_OLDER_DISK: &str = "older-disk";

pub struct Fault {
    pub name: &'static str,
    /// Returns the machines that it can hit.
    pub victims: fn(&Features) -> Vec<usize>,
    pub begin: fn(&mut Site, usize) -> Result<()>,
    pub end: fn(&mut Site, usize) -> Result<()>,
    /// The reasons by which `why` names it. A fault that heals by itself has none.
    pub causes: &'static [&'static str],
    pub silences_its_machine: bool,
}

/// The entries differ from a fault that hits any node and heals by itself.
const PASSING: Fault = Fault {
    name: "",
    victims: |_| NODES.into(),
    begin: |_, _| Ok(()),
    end: |_, _| Ok(()),
    causes: &[],
    silences_its_machine: false,
};
const SILENCE: Fault = Fault {
    victims: Features::machines,
    causes: &["NodeNotReady", "StoreMemberDown"],
    silences_its_machine: true,
    ..PASSING
};

pub const FAULTS: &[Fault] = &[
    Fault {
        name: "a power cut",
        begin: pull_the_plug,
        end: boot,
        ..SILENCE
    },
    Fault {
        name: "a short power cut",
        begin: pull_the_plug,
        end: boot,
        causes: &[],
        ..SILENCE
    },
    Fault {
        name: "a partition",
        begin: |site, victim| cut_off(&site.machines[victim], true),
        end: |site, victim| reconnect(&site.machines[victim]),
        ..SILENCE
    },
    Fault {
        name: "a boot without an uplink",
        victims: |features| {
            if features.autonomy {
                features.workers()
            } else {
                Vec::new()
            }
        },
        begin: boot_offline,
        end: |site, victim| {
            site.booting = None;
            reconnect(&site.machines[victim]).and_then(|()| site.up(victim))
        },
        ..SILENCE
    },
    Fault {
        name: "the death of the database's machine",
        victims: |features| {
            if features.fails_over() {
                vec![LEFT, RIGHT]
            } else {
                Vec::new()
            }
        },
        begin: |site, victim| lose_the_database(site, victim, false),
        end: boot,
        ..SILENCE
    },
    Fault {
        name: "the death of the database's machine, and a forced deletion of its pod",
        victims: |features| {
            if features.fails_over() {
                vec![LEFT, RIGHT]
            } else {
                Vec::new()
            }
        },
        begin: |site, victim| lose_the_database(site, victim, true),
        end: boot,
        ..SILENCE
    },
    Fault {
        name: "the death of the database's disk",
        victims: |features| {
            if features.fails_over() {
                vec![LEFT, RIGHT]
            } else {
                Vec::new()
            }
        },
        begin: |site, victim| {
            bring_the_database(site, victim)?;
            site.break_disk(victim)?;
            site.database_leaves(victim)
        },
        end: |site, victim| {
            site.machines[victim]
                .power_cut()
                .and_then(|()| boot(site, victim))
        },
        causes: &["VolumeFailed"],
        ..PASSING
    },
    Fault {
        name: "an older disk under the database",
        victims: |features| {
            if features.standby {
                features.workers()
            } else {
                Vec::new()
            }
        },
        begin: go_back_in_time,
        end: take_the_newer_copy,
        ..PASSING
    },
    Fault {
        name: "a killed agent",
        begin: |site, victim| kill(site, victim, "nodeagent"),
        ..PASSING
    },
    Fault {
        name: "a killed containerd",
        begin: |site, victim| kill(site, victim, "containerd"),
        ..PASSING
    },
    Fault {
        name: "a killed node proxy",
        begin: |site, victim| kill(site, victim, "nodeproxy"),
        ..PASSING
    },
    Fault {
        name: "a killed gateway",
        begin: |site, victim| kill(site, victim, "gateway"),
        ..PASSING
    },
    Fault {
        name: "a killed tunnel",
        victims: encrypted,
        begin: |site, victim| kill(site, victim, "tunnel"),
        ..PASSING
    },
    Fault {
        name: "a killed control plane",
        victims: Features::servers,
        begin: |site, victim| {
            ["raftstore", "apiserver", "controllers"]
                .iter()
                .try_for_each(|it| kill(site, victim, it))
        },
        ..PASSING
    },
    Fault {
        name: "blocked UDP",
        victims: encrypted,
        begin: |site, victim| block(site, victim, "udp dport 4790 drop"),
        end: unblock,
        ..PASSING
    },
    Fault {
        name: "a blocked tunnel",
        victims: |features| {
            if features.encryption {
                features.workers()
            } else {
                Vec::new()
            }
        },
        begin: |site, victim| block(site, victim, "udp dport 4790 drop; tcp sport 6447 drop"),
        end: unblock,
        causes: &["PathTunnelBlocked"],
        ..PASSING
    },
    Fault {
        name: "a small MTU",
        victims: encrypted,
        begin: |site, victim| block(site, victim, "udp dport 4790 meta length > 1400 drop"),
        end: unblock,
        causes: &["PathMtuTooSmall"],
        ..PASSING
    },
    Fault {
        name: "a firewall that forwards nothing",
        begin: |site, victim| {
            filter(&site.machines[victim], "forward", "iifname != lo drop").map(drop)
        },
        end: unblock,
        causes: &["PathNotForwarded"],
        ..PASSING
    },
    Fault {
        name: "a dead DNS forward",
        victims: |_| vec![FIRST],
        begin: forward_to_nowhere,
        end: |site, _| {
            site.insist("delete pod lookup --force --ignore-not-found")?;
            site.insist("-n kube-system delete configmap coredns-custom --ignore-not-found")
        },
        causes: &["NameNotResolved"],
        ..PASSING
    },
    Fault {
        name: "a typo in a Service's selector",
        victims: |_| vec![FIRST],
        begin: |site, _| site.insist("set selector service db app=bd"),
        end: |site, _| site.insist("set selector service db app=db"),
        causes: &["SelectorMatchesNothing"],
        ..PASSING
    },
    Fault {
        name: "a typo in a policy",
        victims: |features| Vec::from_iter(features.policies.then_some(FIRST)),
        begin: |site, _| allow_port(site, 5423),
        end: |site, _| allow_port(site, 5432),
        causes: &["IngressDenied"],
        ..PASSING
    },
    Fault {
        name: "a new public address",
        victims: |features| {
            if features.nat {
                features.workers()
            } else {
                Vec::new()
            }
        },
        begin: Site::change_public_address,
        ..PASSING
    },
];

fn encrypted(features: &Features) -> Vec<usize> {
    if features.encryption {
        NODES.into()
    } else {
        Vec::new()
    }
}

fn kill(site: &Site, victim: usize, process: &str) -> Result<()> {
    let machine = &site.machines[victim];
    machine.within(|| machine.signal(process, Signal::SIGKILL))
}

fn allow_port(site: &Site, port: u16) -> Result<()> {
    let patch =
        json!([{ "op": "add", "path": "/spec/ingress/0/ports", "value": [{ "port": port }] }]);
    site.insist(&format!(
        "patch networkpolicy db --type=json --patch={patch}"
    ))
}

fn block(site: &Site, victim: usize, rules: &str) -> Result<()> {
    filter(&site.machines[victim], "input", rules).map(drop)
}

fn unblock(site: &mut Site, victim: usize) -> Result<()> {
    site.machines[victim]
        .shell("nft delete table inet test")
        .map(drop)
}

/// The cable goes first, since a dying process would close its connections.
fn pull_the_plug(site: &mut Site, victim: usize) -> Result<()> {
    cut_off(&site.machines[victim], true)?;
    site.cut_power(victim)
}

fn boot(site: &mut Site, victim: usize) -> Result<()> {
    site.restore_power(victim)?;
    site.up(victim)
}

fn bring_the_database(site: &Site, victim: usize) -> Result<()> {
    if site.home()? == victim {
        return Ok(());
    }
    site.server()
        .keelson("volume", &["move", "db", "--to", NAMES[victim]])?;
    checks::everything_runs(site)
}

fn lose_the_database(site: &mut Site, victim: usize, deletes_the_pod: bool) -> Result<()> {
    bring_the_database(site, victim)?;
    pull_the_plug(site, victim)?;
    if deletes_the_pod {
        site.insist("delete pod db-0 --force --ignore-not-found")?;
    }
    site.database_leaves(victim)
}

fn boot_offline(site: &mut Site, victim: usize) -> Result<()> {
    pull_the_plug(site, victim)?;
    site.restore_power(victim)?;
    let machine = &site.machines[victim];
    cut_off(machine, true)?;
    let up = format!("exec {}", machine.starting("up")?);
    site.booting = Some(machine.within(|| Background::start("sh", &["-c", &up]))?);
    let page = format!("timeout 2 busybox wget -Y off -qO- http://127.0.0.1:{PAGE_PORT}/");
    eventually("the autonomous node starts its pods", || {
        machine.shell(&page)
    })
    .map(drop)
}

/// The machine returns from a hypervisor's snapshot. Only the rows that its standby had not got may
/// be lost.
fn go_back_in_time(site: &mut Site, victim: usize) -> Result<()> {
    bring_the_database(site, victim)?;
    sql(
        site.server(),
        &format!("insert into rows values ($${ONLY_ON_OLDER_DISK}$$)"),
    )?;
    let snapshot = site.copy_disk(victim)?;
    site.clients.are_served()?;
    let (replicated, mark) = (
        Instant::now(),
        format!("replicated-{}", site.clients.acknowledged().len()),
    );
    sql(
        site.server(),
        &format!("update rows set id = $${mark}$$ where id = $${ONLY_ON_OLDER_DISK}$$"),
    )?;
    let standby = &site.machines[LEFT + RIGHT - victim];
    let search = format!(
        "grep -qzF {mark} {}/*/.standby/*/filesystem",
        images_of(standby)
    );
    eventually("the standby has the row", || standby.shell(&search))?;
    site.clients.announce_loss_from(replicated);
    pull_the_plug(site, victim)?;
    site.replace_disk(victim, &snapshot)?;
    boot(site, victim)
}

/// Types the command that `why` advises, unless the volume fails over by itself. The step's command
/// may have moved it back since.
fn take_the_newer_copy(site: &mut Site, _: usize) -> Result<()> {
    eventually("the database runs on the newer copy", || {
        if site.keelson("volumes")?.contains("newer than the volume") {
            site.keelson("volume failover db --yes")?;
        }
        require(
            !sql(site.server(), "select id from rows")?.contains(ONLY_ON_OLDER_DISK),
            "it has the older disk's row",
        )
    })
}

/// Nothing listens on that port of the nodes' loopback interfaces.
fn forward_to_nowhere(site: &mut Site, _: usize) -> Result<()> {
    let (server, rule) = (
        site.server(),
        "--from-literal=corp.override=forward corp.test 127.0.0.1:9",
    );
    let words = [
        "create",
        "configmap",
        "coredns-custom",
        "--namespace=kube-system",
        rule,
    ];
    server.within(|| server.cluster.kubectl()?.run_words(&words))?;
    create(site.server(), &application::lookups("db.corp.test.")).map(drop)
}
