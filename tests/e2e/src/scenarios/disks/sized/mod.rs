//! Volumes of the class `sized`, and their snapshots.

pub mod classes;
pub mod damage;
pub mod losses;
pub mod room;

use keelson_harness::{Disk, FileSystem, Machine, Result, eventually};
use serde_json::{Value, json};

use super::backups::{assert_fails, assert_says, counting_pod, in_safe, keelson};
use super::volume_moves::create_stateful_set;
use super::{Site, claim, create, get, in_pod, new_disk, pod, prepare, start, starting, warnings};

/// A server on a disk of its own, whose file system and size the test knows.
struct Server {
    machine: Machine,
    image: String,
    _disk: Disk,
    site: Site,
}

impl Server {
    fn start(file_system: FileSystem) -> Result<Server> {
        let site = Site::new()?;
        let machine = site.fleet.machine("server")?;
        let disk = new_disk(&machine, file_system, true)?;
        // On this disk, the node can have the default threshold.
        machine.shell(
            &starting(&machine, "up")?.replace("nodefs.available<1Mi", "nodefs.available<10%"),
        )?;
        prepare(&machine)?;
        Ok(Server {
            machine,
            image: site.push("1")?,
            _disk: disk,
            site,
        })
    }

    fn keelson(&self, words: &str) -> Result<String> {
        keelson(&self.site, &self.machine, words)
    }

    /// Creates a claim of the class `sized`, with these further fields in its spec.
    fn claim(&self, name: &str, size: &str, more: Value) -> Result<()> {
        let mut claim = claim(name);
        for patch in [
            json!({ "storageClassName": "sized", "resources": { "requests": { "storage": size } } }),
            more,
        ] {
            keelson_objects::value::merge_patch(&mut claim["spec"], &patch);
        }
        create(&self.machine, "persistentvolumeclaims", &claim)
    }

    /// Creates a pod that has the claim of its own name at /data.
    fn pod(&self, name: &str) -> Result<()> {
        create(&self.machine, "pods", &pod(name, &self.image, "node-1"))
    }

    /// Runs a line of shell in a pod until it succeeds.
    fn run(&self, pod: &str, line: &str) -> Result<String> {
        eventually(&format!("{pod} runs `{line}`"), || {
            in_pod(&self.machine, pod, line)
        })
    }

    fn wait_for_warning(&self, text: &str) -> Result<()> {
        eventually(&format!("an event says {text:?}"), || {
            let all = warnings(&self.machine)?.join("\n");
            if all.contains(text) {
                Ok(())
            } else {
                Err(all.into())
            }
        })
    }
}

fn from_snapshot(name: &str) -> Value {
    json!({ "dataSource": { "apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name } })
}

pub(super) fn request(server: &Machine, claim: &str, size: &str) -> Result<()> {
    let patch = json!({ "spec": { "resources": { "requests": { "storage": size } } } });
    server
        .kubectl(&format!("patch pvc {claim} --patch={patch}"))
        .map(drop)
}

/// Raises a claim's request, and waits until it has that capacity.
pub(super) fn grow(server: &Machine, claim: &str, size: &str) -> Result<()> {
    request(server, claim, size)?;
    eventually("the claim has grown", || {
        let status = get(server, &format!("persistentvolumeclaims/{claim}"))?["status"].take();
        if status["capacity"]["storage"] == size {
            Ok(())
        } else {
            Err(format!("{status} {:?}", warnings(server)?).into())
        }
    })
}

pub fn grow_and_have_snapshots() -> Result<()> {
    let server = Server::start(FileSystem::Ext4)?;
    ["db", "log"]
        .iter()
        .try_for_each(|name| server.claim(name, "250Mi", json!({})))?;
    create_stateful_set(&server.machine, &counting_pod(&server.image, "true"))?;
    server.run("db-0", "test -s /log/count; echo before >/data/mark")?;
    let available = || {
        Result::Ok(
            server
                .run("db-0", "df -Pm /data | awk 'NR == 2 { print $4 }'")?
                .parse::<u32>()?,
        )
    };
    assert!((248..275).contains(&available()?));
    grow(&server.machine, "db", "300Mi")?;
    assert!((298..325).contains(&available()?));

    server.keelson("volume snapshot pod/db-0 --name=s")?;
    server.run("db-0", "echo after >/data/mark")?;
    for name in ["s-db", "s-log"] {
        server.claim(name, "300Mi", from_snapshot(name))?;
        server.pod(name)?;
    }
    let count = |pod| Result::Ok(server.run(pod, "wc -c </data/count")?.parse::<i64>()?);
    assert!(
        matches!(count("s-db")? - count("s-log")?, 0 | 1),
        "the snapshots are not of one instant"
    );

    // A snapshot that is taken while a budget holds a rollback up has the writes that the rollback
    // discards.
    server
        .machine
        .kubectl("create poddisruptionbudget db --selector=app=db --min-available=1")?;
    server
        .machine
        .kubectl("annotate pvc db keelson.dev/roll-back-to=s-db")?;
    server.wait_for_warning("VolumeOperationWaits")?;
    server.keelson("volume snapshot db --name=safe")?;
    server.machine.kubectl("delete poddisruptionbudget db")?;
    server.run("db-0", "grep before /data/mark")?;
    server.keelson("volume rollback db --to=safe --yes")?;
    assert_eq!(server.run("db-0", "cat /data/mark")?, "after");
    server.machine.kubectl("delete volumesnapshots --all")?;
    let none_is_left = format!("! ls {}/pool/.snapshots | grep .", home(&server.machine));
    eventually("the snapshots' data is removed", || {
        server.machine.shell(&none_is_left)
    })
    .map(drop)
}

/// Returns a pattern for the directory that has all of a machine's sized volumes.
fn home(machine: &Machine) -> String {
    format!(
        "{}/var/lib/keelson/nodes/*/agent/volumes/.sized",
        machine.cluster.root().display()
    )
}

pub fn are_converted_moved_and_restored() -> Result<()> {
    let server = Server::start(FileSystem::Xfs)?;
    server.claim("db", "1Mi", json!({ "storageClassName": "standard" }))?;
    server.claim("log", "1Mi", json!({}))?;
    create_stateful_set(&server.machine, &counting_pod(&server.image, "true"))?;
    let facts = "cd /data; md5sum large; stat -c %u.%a.%h large";
    let before = server.run(
        "db-0",
        &format!("cd /data; head -c 9000000 /dev/urandom >large; chown 7 large; ln -f large link; {facts}"),
    )?;
    server.wait_for_warning("The volume holds 9 MiB, more than its claim asks for")?;
    assert_fails(
        server.keelson("volume snapshot db"),
        "keelson volume convert",
    );
    server.keelson("volume convert db")?;
    assert_eq!(
        get(&server.machine, "persistentvolumeclaims/db")?["spec"]["storageClassName"],
        "sized"
    );
    assert_eq!(
        server.run(
            "db-0",
            &format!("df -Pm /data | grep -q ' 2[0-9][0-9] '; {facts}")
        )?,
        before
    );

    server.claim(
        "clone",
        "300Mi",
        json!({ "dataSource": { "kind": "PersistentVolumeClaim", "name": "db" } }),
    )?;
    server.pod("clone")?;
    assert_eq!(server.run("clone", facts)?, before);

    server
        .machine
        .shell(&in_safe(&server.site, "mkdir $SAFE"))?;
    assert_says(
        &server.keelson("backup $SAFE/one --volumes --max-pause=5m --unencrypted")?,
        "of one instant, with a pause",
    );
    server.keelson("restore $SAFE/one --claim=default/db --as=restored")?;
    server.pod("restored")?;
    assert_eq!(server.run("restored", facts)?, before);

    let worker = server.site.fleet.machine("worker")?;
    let _disk = new_disk(&worker, FileSystem::Ext4, true)?;
    start(&worker, &server.machine.invitation("worker")?)?;
    eventually("the volumes move", || {
        server.keelson("volume move db --to=worker")
    })?;
    assert_eq!(
        server.run("db-0", &format!("echo newer >/data/mark; {facts}"))?,
        before
    );

    // The backup has the objects and the data from before the move, and knows no worker. The newer
    // data must win.
    server.keelson("down")?;
    server.keelson("restore $SAFE/one --replace")?;
    assert_eq!(server.run("db-0", "cat /data/mark")?, "newer");
    assert_eq!(server.run("clone", facts)?, before);
    Ok(())
}

pub fn are_block_devices() -> Result<()> {
    let server = Server::start(FileSystem::Ext4)?;
    let outcome =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| use_block_devices(&server)));
    // The devices of block volumes would outlive the machine's namespaces.
    server.keelson("down")?;
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let is_free = format!(
        "! losetup --associated {}/pool.xfs | grep .",
        home(&server.machine)
    );
    eventually("the pool has no device", || server.machine.shell(&is_free)).map(drop)
}

fn use_block_devices(server: &Server) -> Result<()> {
    let create_pod = |name: &str| {
        let mut pod = pod(name, &server.image, "node-1");
        let container = &mut pod["spec"]["containers"][0];
        container["volumeMounts"] = json!([container["volumeMounts"][1]]);
        container["volumeDevices"] = json!([{ "name": "data", "devicePath": "/dev/data" }]);
        create(&server.machine, "pods", &pod)
    };
    let read = |pod| {
        server.run(
            pod,
            "echo $(head -c 3 /dev/data) $(($(blockdev --getsize64 /dev/data) >> 20))",
        )
    };
    server.claim("raw", "8Mi", json!({ "volumeMode": "Block" }))?;
    create_pod("raw")?;
    server.run("raw", "echo one >/dev/data")?;
    server.keelson("volume snapshot raw --name=s")?;
    grow(&server.machine, "raw", "16Mi")?;
    server.run("raw", "echo two >/dev/data")?;

    server.claim("mounted", "300Mi", from_snapshot("s"))?;
    server.pod("mounted")?;
    server.wait_for_warning("volumeMode")?;
    server.claim(
        "copy",
        "8Mi",
        json!({ "volumeMode": "Block", "dataSource": from_snapshot("s")["dataSource"] }),
    )?;
    create_pod("copy")?;
    assert_eq!([read("raw")?, read("copy")?], ["two 16", "one 8"]);

    server
        .machine
        .shell(&in_safe(&server.site, "mkdir $SAFE"))?;
    server.keelson("backup $SAFE/one --volumes --max-pause=5m --unencrypted")?;
    server.keelson("restore $SAFE/one --claim=default/raw --as=restored")?;
    create_pod("restored")?;
    server.keelson("down")?;
    start(&server.machine, "up")?;
    assert_eq!(
        [read("raw")?, read("copy")?, read("restored")?],
        ["two 16", "one 8", "two 16"]
    );
    Ok(())
}
