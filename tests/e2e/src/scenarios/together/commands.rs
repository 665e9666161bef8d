//! What the administrator types. To add a command, add an entry.
//!
//! During a fault a command may fail. One that succeeds returns its claim, which is checked when
//! everything runs again.

use std::time::Instant;

use keelson_harness::{Result, require};
use serde_json::json;

use super::application::{self, PAGE_PORT, sql};
use super::features::{Features, LEFT, NAMES, NODES, RIGHT};
use super::site::Site;
use crate::scenarios::machines::{get, until};

type Claim = Box<dyn FnOnce(&Site) -> Result<()>>;

pub struct Command {
    pub name: &'static str,
    /// The flag tells whether a fault is in force.
    pub is_possible: fn(&Features, bool) -> bool,
    /// The number is drawn anew for each step.
    pub run: fn(&mut Site, u16) -> Result<Claim>,
}

const ALWAYS: fn(&Features, bool) -> bool = |_, _| true;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "a move of the volume",
        is_possible: ALWAYS,
        run: move_volume,
    },
    Command {
        name: "a drain",
        is_possible: ALWAYS,
        run: drain,
    },
    Command {
        name: "a shutdown",
        is_possible: |_, has_fault| !has_fault,
        run: shut_down,
    },
    Command {
        name: "a rollback",
        is_possible: |features, _| features.standby,
        run: roll_back,
    },
    Command {
        name: "a growth of the volume",
        is_possible: |features, _| features.standby,
        run: grow,
    },
    Command {
        name: "a worker's replacement",
        is_possible: |_, has_fault| !has_fault,
        run: replace_worker,
    },
    Command {
        name: "a backup",
        is_possible: ALWAYS,
        run: back_up,
    },
    Command {
        name: "a new image",
        is_possible: ALWAYS,
        run: push_image,
    },
    Command {
        name: "a shared setting",
        is_possible: ALWAYS,
        run: apply_setting,
    },
    Command {
        name: "a shared setting with a typo",
        is_possible: |_, has_fault| !has_fault,
        run: apply_typo,
    },
    Command {
        name: "a renewal of certificates",
        is_possible: ALWAYS,
        run: renew_certificates,
    },
    Command {
        name: "a rotation of the Secrets' key",
        is_possible: ALWAYS,
        run: rotate_key,
    },
    Command {
        name: "a switch of the encryption",
        is_possible: |it, has_fault| !it.nat && !has_fault,
        run: switch_encryption,
    },
];

/// For what was observed as soon as the command had returned.
fn observed(outcome: Result<()>) -> Result<Claim> {
    Ok(Box::new(|_| outcome))
}

fn move_volume(site: &mut Site, _: u16) -> Result<Claim> {
    let target = if site.home()? == LEFT { RIGHT } else { LEFT };
    site.keelson(&format!("volume move db --to {}", NAMES[target]))?;
    observed(require(site.home()? == target, "the volume has not moved"))
}

fn drain(site: &mut Site, _: u16) -> Result<Claim> {
    let node = NAMES[site.home()?];
    site.keelson(&format!("node drain {node}"))?;
    let left = site.kubectl(&format!(
        "get pods --selector=app=db --field-selector=spec.nodeName={node} --output=name"
    ))?;
    observed(require(
        left.is_empty(),
        format!("{left} is still on {node}"),
    ))
}

/// A standby takes over before the machine is back. That no row is lost is checked after every
/// step.
fn shut_down(site: &mut Site, _: u16) -> Result<Claim> {
    let home = site.home()?;
    site.keelson_on(&site.machines[home], "down")?;
    site.cut_power(home)?;
    if site.features.standby {
        site.database_leaves(home)?;
    }
    site.restore_power(home)?;
    site.up(home).and(observed(Ok(())))
}

fn roll_back(site: &mut Site, number: u16) -> Result<Claim> {
    let before = Instant::now();
    site.keelson(&format!("volume snapshot db --name before-{number}"))?;
    let later = format!("later-{number}");
    sql(
        site.server(),
        &format!("insert into rows values ($${later}$$)"),
    )?;
    site.clients.announce_loss_from(before);
    site.keelson(&format!("volume rollback db --to before-{number} --yes"))?;
    Ok(Box::new(move |site| {
        require(
            !sql(site.server(), "select id from rows")?.contains(&later),
            "a row from after the snapshot is there",
        )?;
        site.insist(&format!(
            "delete volumesnapshot before-{number} --wait=false"
        ))
    }))
}

fn grow(site: &mut Site, _: u16) -> Result<Claim> {
    let size =
        get(site.server(), "persistentvolumeclaim db")?["spec"]["resources"]["requests"]["storage"]
            .take();
    let mebibytes: u32 = size
        .as_str()
        .and_then(|size| size.strip_suffix("Mi"))
        .ok_or("a size in Mi")?
        .parse()?;
    let size = format!("{}Mi", mebibytes + 20);
    let patch = json!({ "spec": { "resources": { "requests": { "storage": size } } } });
    site.kubectl(&format!("patch persistentvolumeclaim db --patch={patch}"))?;
    Ok(Box::new(move |site| {
        until(1, &size, || {
            site.kubectl("get persistentvolumeclaim db --output=jsonpath={.status.capacity}")
        })
    }))
}

/// The machine is removed, wiped, and joins again under its name.
fn replace_worker(site: &mut Site, _: u16) -> Result<Claim> {
    if site.features.standby {
        // Snapshots would keep the node: those of the schedule, and what failovers have set aside.
        site.kubectl("delete volumesnapshots --all")?;
    }
    site.keelson(&format!("node remove {} --move-volumes", NAMES[RIGHT]))?;
    let is_gone = site
        .kubectl(&format!("get node {} --ignore-not-found", NAMES[RIGHT]))?
        .is_empty();
    site.machines[RIGHT].keelson("down", &["--purge", "--yes"])?;
    site.join_worker(RIGHT)?;
    observed(require(is_gone, "the Node is still there"))
}

fn back_up(site: &mut Site, number: u16) -> Result<Claim> {
    let (directory, newest) = (
        tempfile::tempdir()?,
        site.clients
            .acknowledged()
            .pop()
            .ok_or("there is no row")?
            .id,
    );
    let path = directory.path().display().to_string();
    site.keelson(&format!(
        "backup {path}/{number}.backup --volumes --unencrypted"
    ))?;
    Ok(Box::new(move |site| {
        site.keelson(&format!(
            "restore {path}/{number}.backup --claim default/db --to {path}/files"
        ))?;
        let found = site
            .server()
            .shell(&format!("grep -rqaF {newest} {path}/files"));
        drop(directory);
        require(found.is_ok(), format!("the backup lacks the row {newest}"))
    }))
}

fn push_image(site: &mut Site, number: u16) -> Result<Claim> {
    application::push_page(site.server(), &number.to_string())?;
    site.kubectl("rollout restart daemonset/page")?;
    Ok(Box::new(move |site| {
        let page = format!("timeout 2 busybox wget -Y off -qO- http://127.0.0.1:{PAGE_PORT}/");
        NODES.iter().try_for_each(|node| {
            until(1, &format!(" {number}\n"), || {
                site.machines[*node].shell(&page)
            })
        })
    }))
}

fn apply(site: &Site, settings: &str) -> Result<String> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("config.yaml"), settings)?;
    site.keelson(&format!("config apply {}", directory.path().display()))
}

fn apply_typo(site: &mut Site, _: u16) -> Result<Claim> {
    let database = || Result::Ok(get(site.server(), "pod db-0")?["metadata"]["uid"].take());
    let before = database()?;
    require(
        apply(site, "nodeagent: {system-reserved: {memory: 900Gi}}").is_err(),
        "the rollout has taken the typo",
    )?;
    observed(require(database()? == before, "the database was evicted"))
}

fn apply_setting(site: &mut Site, number: u16) -> Result<Claim> {
    let pods = 50 + number % 50;
    apply(site, &format!("nodeagent: {{max-pods: {pods}}}"))?;
    Ok(Box::new(move |site| {
        until(NODES.len(), &format!("[{pods}]"), || {
            site.kubectl(
                "get nodes --output=go-template={{range.items}}[{{.status.capacity.pods}}]{{end}}",
            )
        })
    }))
}

fn renew_certificates(site: &mut Site, number: u16) -> Result<Claim> {
    let machine = &site.machines[NODES[usize::from(number) % NODES.len()]];
    let digest = || {
        machine.shell(&format!(
            "cat {}/pki/{}.crt | sha256sum",
            machine.cluster.configuration().display(),
            machine.name
        ))
    };
    let before = digest()?;
    site.keelson_on(machine, "certs renew")?;
    observed(require(digest()? != before, "the certificate is the same"))
}

fn rotate_key(site: &mut Site, number: u16) -> Result<Claim> {
    site.kubectl(&format!(
        "create secret generic before-{number} --from-literal=word=kept"
    ))?;
    site.keelson("keys rotate encryption")?;
    Ok(Box::new(move |site| {
        site.features.servers().into_iter().try_for_each(|server| {
            until(1, "a2VwdA==", || {
                site.machines[server].kubectl(&format!("get secret before-{number} --output=json"))
            })
        })
    }))
}

/// The next step's capture checks that nothing is plain any longer.
fn switch_encryption(site: &mut Site, _: u16) -> Result<Claim> {
    let is_on = !site.features.encryption;
    site.server().start(if is_on {
        "up --encrypt-network"
    } else {
        "up --no-encrypt-network"
    })?;
    site.features.encryption = is_on;
    Ok(Box::new(move |site| {
        NODES.iter().try_for_each(|node| {
            until(usize::from(is_on), "keelson-wg:", || {
                site.machines[*node].shell("ip link")
            })
        })
    }))
}
