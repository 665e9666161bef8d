//! The backups that a server keeps for itself: when one is taken, how their failure shows, and the
//! way back to one.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use keelson_harness::{Disk, FileSystem, Fleet, Machine, Result, eventually, program};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::{MAPS, assert_refused, call, path};

const NODE_LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node-1";

/// Their paths, the oldest first.
pub fn local_backups(machine: &Machine) -> Result<Vec<String>> {
    let entries = fs::read_dir(path(machine, "var/lib/keelson/local-backups"))?;
    let mut all: Vec<String> = entries
        .flatten()
        .map(|entry| entry.path().display().to_string())
        .collect();
    all.retain(|file| file.ends_with(".backup"));
    all.sort();
    Ok(all)
}

pub fn local_backups_hold(machine: &Machine, words: &str) -> Result<bool> {
    let files = local_backups(machine)?.join(" ");
    Ok(machine
        .shell(&format!(
            "zcat {files} </dev/null | grep -caF -e '{words}' || true"
        ))?
        .trim()
        != "0")
}

fn until_saved(machine: &Machine, words: &str) -> Result<()> {
    eventually("a local backup has it", || {
        if local_backups_hold(machine, words)? {
            Ok(())
        } else {
            Err(words.into())
        }
    })
}

fn create_map(machine: &Machine, name: &str) -> Result<()> {
    call(
        machine,
        "POST",
        MAPS,
        Some(json!({ "metadata": { "name": name } })),
    )
    .map(drop)
}

fn until_metric(machine: &Machine, line: &str) -> Result<()> {
    eventually("the metric shows it", || {
        match machine.kubectl("get --raw /metrics")?.contains(line) {
            true => Ok(()),
            false => Err(line.into()),
        }
    })
}

pub fn taken_shown_and_restored() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let [policy, manifest] =
        ["policy.yaml", "var/lib/keelson/manifests/app.yaml"].map(|name| path(&machine, name));
    fs::write(
        &policy,
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None}]\n",
    )?;
    machine.start(&format!("up --flag=apiserver=--audit-policy-file={policy}"))?;
    until_saved(&machine, "audit.k8s.io/v1")?;

    fs::write(
        &manifest,
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: of-a-manifest, namespace: default}}",
    )?;
    std::os::unix::fs::symlink("nowhere", path(&machine, "etc/keelson/dangling"))?;
    machine.keelson("backup", &["--local=on", "--local-every=1s"])?;
    until_saved(&machine, "/registry/configmaps/default/of-a-manifest")?;
    none_is_taken_of_heartbeats(&machine)?;
    a_bad_one_is_shown_and_displaces_nothing(&machine)?;

    create_map(&machine, "saved")?;
    until_saved(&machine, "/registry/configmaps/default/saved")?;
    machine.keelson("backup", &["--local=on", "--local-every=1h"])?;
    machine.keelson("backup", &["--local=now"])?;
    machine.keelson("down", &[])?;
    let before = local_backups(&machine)?;
    let [.., good, newest] = &before[..] else {
        return Err(format!("{before:?}").into());
    };
    let verified = machine.keelson("backup", &["verify", good])?;
    assert!(
        verified.contains("Manifests: 1") && verified.contains("dangling (the link leads nowhere)"),
        "{verified}"
    );
    let mut damaged = fs::read(newest)?;
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs::write(newest, damaged)?;
    assert_refused(machine.keelson("backup", &["verify", newest]), "damaged");

    let advice = machine.keelson("backup", &["--newest"])?;
    let (_, command) = advice
        .split_once("To restore it: ")
        .filter(|_| advice.contains(good))
        .ok_or(advice.clone())?;
    [&policy, &manifest]
        .into_iter()
        .try_for_each(fs::remove_file)?;
    let disks = "etc/keelson etc/keelson/pki var/lib/keelson/store/member-1";
    let root = machine.cluster.root().display();
    machine.shell(&format!(
        "cd {root}; for disk in {disks}; do mkdir $disk/lost+found; mount --bind $disk $disk; done"
    ))?;
    machine.shell(&format!(
        "PATH={}:$PATH; {command}",
        program("keelson")?.with_file_name("").display()
    ))?;
    call(&machine, "GET", &format!("{MAPS}/saved"), None)?;
    machine.shell(&format!(
        "cd {root}; for disk in {disks}; do mountpoint $disk; ls $disk/lost+found; done"
    ))?;
    assert!(fs::exists(&policy)? && fs::exists(&manifest)?);
    for _ in 0..4 {
        machine.keelson("backup", &["--local=now"])?;
    }
    let after = local_backups(&machine)?;
    assert!(
        before.iter().all(|file| after.contains(file)) && after.len() == before.len() + 3,
        "{before:?} {after:?}"
    );
    Ok(())
}

fn none_is_taken_of_heartbeats(machine: &Machine) -> Result<()> {
    // What the controllers do after a start may come late, and then there is one more.
    eventually("a heartbeat passes without a backup", || {
        let (before, heartbeat) = (
            local_backups(machine)?,
            call(machine, "GET", NODE_LEASE, None)?,
        );
        eventually("the node beats", || {
            match call(machine, "GET", NODE_LEASE, None)? == heartbeat {
                true => Err("not yet".into()),
                false => Ok(()),
            }
        })?;
        machine.keelson("backup", &["--local=due"])?;
        if local_backups(machine)? == before {
            Ok(())
        } else {
            Err("one was taken".into())
        }
    })?;
    machine.kubectl("label node node-1 is-no-heartbeat=true")?;
    until_saved(machine, "is-no-heartbeat")
}

fn a_bad_one_is_shown_and_displaces_nothing(machine: &Machine) -> Result<()> {
    let (key, by_hand) = (
        path(machine, "etc/keelson/pki/sa.pub"),
        path(machine, "by-hand.backup"),
    );
    let shelf = path(machine, "shelf");
    machine.keelson(
        "backup",
        &[&shelf, "--every=2s", "--keep=1", "--unencrypted"],
    )?;
    let right = fs::read(&key)?;
    fs::write(&key, rcgen::KeyPair::generate()?.public_key_pem())?;
    for kind in ["local", "scheduled"] {
        until_metric(
            machine,
            &format!("keelson_apiserver_backup_failing{{kind=\"{kind}\",node=\"node-1\"}} 1"),
        )?;
        assert_refused(
            machine.keelson("status", &[]),
            &format!("{kind} backups are failing"),
        );
        let why = machine.keelson("why", &[])?;
        assert!(
            why.contains(&format!(
                "the {kind} backups of node/node-1 (the last good one is"
            )),
            "{why}"
        );
    }
    assert_refused(
        machine.keelson("backup", &[&by_hand, "--unencrypted"]),
        "is saved, and does not verify: sa.pub",
    );
    assert_refused(machine.keelson("backup", &["verify", &by_hand]), "sa.pub");
    let scheduled = machine.shell(&format!("ls {shelf}/*.backup"))?;
    for file in scheduled
        .lines()
        .map(str::to_owned)
        .chain(local_backups(machine)?)
    {
        machine.keelson("backup", &["verify", &file])?;
    }
    fs::write(&key, right)?;
    machine.keelson("backup", &["--off"])?;
    until_metric(
        machine,
        "keelson_apiserver_backup_failing{kind=\"local\",node=\"node-1\"} 0",
    )?;
    eventually("all is well again", || machine.keelson("status", &[])).map(drop)
}

/// Locks one of the machine's directories until the returned file is dropped.
fn lock(machine: &Machine, directory: &str) -> Result<File> {
    let directory = File::open(path(machine, directory))?;
    directory.lock()?;
    Ok(directory)
}

/// The backups have a disk of their own, which loses power, is mounted late and runs full.
pub fn on_a_bad_disk() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let directory = path(&machine, "var/lib/keelson/local-backups");
    let disk = machine.within(|| Disk::format(FileSystem::Ext4, 200 << 20, directory.as_ref()))?;
    machine.within(|| disk.mount())?;
    machine.up()?;
    // The supervisor postpones its own backups while this is held. They would delete files that are
    // being checked here.
    let _no_automatic_ones = lock(&machine, "etc/keelson")?;
    let started = Instant::now();
    machine.keelson("backup", &["--local=now"])?;
    let (whole, mut random) = (started.elapsed(), StdRng::seed_from_u64(1));
    for round in 0..6 {
        let take = || machine.keelson("backup", &["--local=now"]).ok();
        let said = std::thread::scope(|scope| {
            let taking = scope.spawn(take);
            // The last part of the work is what writes to this disk.
            std::thread::sleep(whole.mul_f64(random.random_range(0.7..1.1)));
            while round % 3 == 0 && !taking.is_finished() {
                std::thread::yield_now();
            }
            machine.within(|| disk.write_back(|_| round % 2 == 0))?;
            // A file system that is shut down may report success for a sync that it has abandoned.
            let was_before_the_cut = taking.is_finished();
            machine.within(|| disk.cut())?;
            Result::Ok(
                taking
                    .join()
                    .expect("nothing in there panics")
                    .filter(|_| was_before_the_cut),
            )
        })?;
        machine.within(|| disk.unmount().and_then(|()| disk.mount()))?;
        let left = machine.within(|| local_backups(&machine))?;
        assert!(
            left.last()
                .is_some_and(|newest| said.is_none_or(|said| said.contains(newest))),
            "{round}: {left:?}"
        );
        left.iter()
            .try_for_each(|file| machine.keelson("backup", &["verify", file]).map(drop))?;
    }
    one_that_began_before_the_mount_is_the_newest(&machine, &disk)?;

    let before = machine.within(|| local_backups(&machine))?;
    machine.shell(&format!("fallocate -l 100M {directory}/ballast"))?;
    assert_refused(
        machine.keelson("backup", &["--local=now"]),
        "MiB are needed",
    );
    assert_eq!(machine.within(|| local_backups(&machine))?, before);
    what_is_wrong_inside_is_found(&machine, &before[0])?;

    let (shelf, extracted) = (
        format!("{directory}/scheduled"),
        path(&machine, "extracted"),
    );
    machine.keelson("backup", &["verify", &before[0], "--extract", &extracted])?;
    machine.shell(&format!(
        "cmp {extracted}/etc/keelson/pki/ca.key {}",
        path(&machine, "etc/keelson/pki/ca.key")
    ))?;
    machine.keelson("backup", &[&shelf, "--every=6h", "--unencrypted"])?;
    machine.within(|| {
        drop(disk);
        Ok(())
    })?;
    assert_refused(machine.keelson("backup", &["--now"]), "is not mounted");
    Ok(())
}

fn one_that_began_before_the_mount_is_the_newest(machine: &Machine, disk: &Disk) -> Result<()> {
    machine.within(|| disk.unmount())?;
    let said = std::thread::scope(|scope| {
        // A backup waits for the keys after it has seen the empty mount point, and before it
        // writes.
        let keys = lock(machine, "etc/keelson/pki")?;
        let inode = format!(":{} ", keys.metadata()?.ino());
        let taking = scope.spawn(|| machine.keelson("backup", &["--local=now"]));
        eventually("the backup waits for the keys", || {
            let locks = fs::read_to_string("/proc/locks")?;
            let is_waiting = locks
                .lines()
                .any(|line| line.contains("->") && line.contains(&inode));
            if is_waiting {
                Ok(())
            } else {
                Err(locks.into())
            }
        })?;
        machine.within(|| disk.mount())?;
        drop(keys);
        taking.join().expect("nothing in there panics")
    })?;
    let left = machine.within(|| local_backups(machine))?;
    assert!(
        left.last().is_some_and(|newest| said.contains(newest)),
        "{said}: {left:?}"
    );
    Ok(())
}

/// Each is a whole archive.
fn what_is_wrong_inside_is_found(machine: &Machine, good: &str) -> Result<()> {
    let (inside, file) = (path(machine, "inside"), path(machine, "changed.backup"));
    let verify = |change: &str| {
        machine.shell(&format!(
            "rm -rf {inside}; mkdir {inside}; cd {inside}; tar -xf {good}; {change}; tar -czf {file} *"
        ))?;
        machine.keelson("backup", &["verify", &file])
    };
    let other_secret = format!(
        r#"sed -i 's|"secret": ".*"|"secret": "{}="|' etc/keelson/pki/keyring.json"#,
        "A".repeat(43)
    );
    assert_refused(
        verify(&other_secret),
        "/registry/secrets/kube-system/keelson-history: the key for",
    );
    assert_refused(
        verify("cp etc/keelson/pki/admin.key etc/keelson/pki/ca.key"),
        "not the key of ca.crt",
    );
    assert_refused(
        verify("printf x | dd of=store.db bs=1 seek=999 conv=notrunc"),
        "snapshot is not whole",
    );
    assert_refused(
        verify(r#"sed -i 's/"format": 2/"format": 3/' backup.json"#),
        "a newer keelson",
    );
    let format_1 = verify("rm backup.json")?;
    assert!(
        format_1.contains("is good") && format_1.contains("saved only the configuration directory"),
        "{format_1}"
    );
    Ok(())
}
