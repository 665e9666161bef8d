//! Standby copies of a pod's two volumes. The test itself fences the machines that it has switched
//! off.

use std::time::Instant;

use keelson_harness::{Disk, FileSystem, Machine, Result, eventually};
use keelson_objects::fencing::FENCE;
use keelson_volumes::retired::{Fate, Kind, Retired};
use keelson_volumes::standby::{Freshness, MAX_DATA_LOSS, REQUEST, SET_ASIDE};
use keelson_volumes::{Volume, common_pair};
use serde_json::json;

use super::super::operations::call;
use super::backups::{assert_fails, assert_says, counting_pod, in_safe, keelson};
use super::volume_moves::{FIRST, create_stateful_set, wait_until_empty};
use super::{
    Site, agent_metrics, claim, create, get, images_of, in_pod, mount, new_disk, pod, prepare,
    retired_copies, sized, start, warnings,
};

const NODES: [&str; 2] = ["left", "right"];
pub const LEFT: usize = 0;
pub const RIGHT: usize = 1;
/// Notes by how much the first volume is ahead when the pod starts, and levels the two.
const SKEW: &str = "touch /data/count /log/count; echo $(($(wc -c </data/count) - $(wc -c </log/count))) >/skew; \
    cp /data/count /log/count";

/// A cordoned server and two workers. The pod begins on the left one.
pub(super) struct Cluster {
    pub server: Machine,
    pub workers: [(Machine, Disk); 2],
    pub image: String,
    site: Site,
}

impl Cluster {
    pub fn start() -> Result<Cluster> {
        Cluster::start_after(None)
    }

    /// The command of `keelson` runs before the claims are created.
    pub fn start_after(command: Option<&str>) -> Result<Cluster> {
        let site = Site::new()?;
        let (server, image) = (site.fleet.machine("server")?, site.push("1")?);
        start(&server, "up")?;
        server.kubectl("cordon node-1")?;
        let worker = |index: usize, file_system| {
            let machine = site.fleet.machine(NODES[index])?;
            let disk = new_disk(&machine, file_system, true)?;
            start(&machine, &server.invitation("worker")?).map(|_| (machine, disk))
        };
        let workers = [
            worker(LEFT, FileSystem::Ext4)?,
            worker(RIGHT, FileSystem::Xfs)?,
        ];
        prepare(&server)?;
        command
            .map(|words| keelson(&site, &server, words))
            .transpose()?;
        for (name, size) in [("db", "512Mi"), ("log", "250Mi")] {
            let mut claim = claim(name);
            claim["metadata"]["annotations"] =
                json!({ REQUEST: "true", "volume.kubernetes.io/selected-node": "left" });
            claim["spec"]["storageClassName"] = "sized".into();
            claim["spec"]["resources"]["requests"]["storage"] = size.into();
            create(&server, "persistentvolumeclaims", &claim)?;
        }
        let mut pod = counting_pod(&image, &format!("{FIRST}; {SKEW}"));
        pod["spec"]["terminationGracePeriodSeconds"] = 300.into();
        create_stateful_set(&server, &pod)?;
        let cluster = Cluster {
            server,
            workers,
            image,
            site,
        };
        cluster.run_on(LEFT, "test -s /log/count")?;
        cluster.wait_for_standby("right").map(|()| cluster)
    }

    pub fn keelson(&self, words: &str) -> Result<String> {
        keelson(&self.site, &self.server, words)
    }

    pub fn wait_until_all(&self, what: &str, holds: impl Fn(&Volume) -> bool) -> Result<()> {
        eventually(what, || {
            let path = format!(
                "/api/v1/persistentvolumes?labelSelector={}",
                keelson_volumes::standby::NODE
            );
            let listed = call(&self.server, "GET", &path, None)?;
            let group = [0, 1].map(|index| Volume::of_value(&listed["items"][index]));
            if common_pair(&group).is_some() && group.iter().all(&holds) {
                return Ok(());
            }
            Err(format!("{group:?} {:?}", warnings(&self.server)?).into())
        })
    }

    pub fn wait_for_standby(&self, node: &str) -> Result<()> {
        self.wait_until_all("the standby is current", |it| {
            it.standby() == Some(node) && it.freshness() == Freshness::Current
        })
    }

    pub fn wait_for_warning(&self, text: &str) -> Result<()> {
        eventually(&format!("an event says {text:?}"), || {
            let all = warnings(&self.server)?.join("\n");
            if all.contains(text) {
                Ok(())
            } else {
                Err(all.into())
            }
        })
    }

    pub fn wait_until_says(&self, words: &str, text: &str) -> Result<()> {
        eventually(&format!("`{words}` says {text:?}"), || {
            let said = self
                .keelson(words)
                .unwrap_or_else(|error| error.to_string());
            if said.contains(text) {
                Ok(())
            } else {
                Err(said.into())
            }
        })
    }

    fn wait_for_pod(&self, node: usize) -> Result<()> {
        eventually(&format!("the pod is on {}", NODES[node]), || {
            let pod = get(&self.server, "pods/db-0")?;
            if pod["spec"]["nodeName"] == NODES[node] {
                Ok(())
            } else {
                Err(format!("{:?}", warnings(&self.server)?).into())
            }
        })
    }

    pub fn run_on(&self, node: usize, line: &str) -> Result<String> {
        self.wait_for_pod(node)?;
        eventually(&format!("the pod runs `{line}`"), || {
            in_pod(&self.server, "db-0", line)
        })
    }

    /// Writes a word on the primary, and waits until it is in the standby's image.
    pub fn replicate(&self, primary: usize, word: &str) -> Result<()> {
        self.run_on(primary, &format!("echo {word} >/data/mark"))?;
        self.wait_for_copy(1 - primary, word)
    }

    fn wait_for_copy(&self, standby: usize, word: &str) -> Result<()> {
        let standby = &self.workers[standby].0;
        let copies = format!("{}/*/.standby", images_of(standby));
        eventually("the standby has the word", || {
            standby.shell(&format!("grep -qzF {word} {copies}/*/filesystem"))
        })
        .map(drop)
    }

    fn assert_one_instant(&self, node: usize, word: &str) -> Result<()> {
        let skew = self.run_on(node, "grep . /skew")?;
        assert!(["0", "1"].contains(&skew.as_str()), "{skew}");
        assert_eq!(self.run_on(node, "cat /data/mark")?, word);
        Ok(())
    }

    /// The pod notes its count when it is told to end.
    fn assert_last_write(&self, node: usize) -> Result<()> {
        let found = self.run_on(node, "grep . /found")?;
        assert!(
            found
                .split_once(' ')
                .is_some_and(|(last, count)| last == count),
            "{found}"
        );
        Ok(())
    }

    pub fn switch_off(&mut self, node: usize) -> Result<()> {
        let (machine, disk) = &mut self.workers[node];
        machine.within(|| disk.cut())?;
        machine.power_cut()
    }

    fn fence(&self, node: usize) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { FENCE: r#"{"stopped":true}"# } }, "spec": { "unschedulable": true } });
        call(
            &self.server,
            "PATCH",
            &format!("/api/v1/nodes/{}", NODES[node]),
            Some(patch),
        )
        .map(drop)
    }

    pub fn delete_pod(&self) -> Result<()> {
        call(
            &self.server,
            "DELETE",
            "/api/v1/namespaces/default/pods/db-0?gracePeriodSeconds=0",
            None,
        )
        .map(drop)
    }

    pub fn switch_on(&mut self, node: usize) -> Result<()> {
        let (machine, disk) = &mut self.workers[node];
        self.site.fleet.boot(machine)?;
        mount(machine, disk, true)?;
        start(machine, "up")?;
        let patch = json!({ "metadata": { "annotations": { FENCE: null } }, "spec": { "unschedulable": null } });
        call(
            &self.server,
            "PATCH",
            &format!("/api/v1/nodes/{}", NODES[node]),
            Some(patch),
        )
        .map(drop)
    }

    fn allow_loss(&self, limit: &str) -> Result<()> {
        self.server
            .kubectl(&format!(
                "annotate pvc db log --overwrite {MAX_DATA_LOSS}={limit}"
            ))
            .map(drop)
    }
}

pub fn shorten_drains() -> Result<()> {
    let cluster = Cluster::start()?;
    for words in ["volumes", "status", "why pvc/db", "plan lose left"] {
        cluster.wait_until_says(words, "right (<15s behind)")?;
    }
    assert_says(
        &agent_metrics(&cluster.server, "right")?,
        "keelson_volume_standby_lag_seconds{",
    );
    assert_fails(
        cluster.keelson("volume failover db --machine-is-off --yes"),
        "left is healthy",
    );

    cluster.replicate(LEFT, "in-the-snapshot")?;
    cluster.keelson("volume snapshot db --name=s")?;
    sized::grow(&cluster.server, "log", "300Mi")?;
    cluster.replicate(LEFT, "after-the-growth")?;
    cluster.keelson("volume rollback db --to=s --yes")?;
    cluster.run_on(LEFT, "grep in-the-snapshot /data/mark")?;

    for (words, to) in [("node drain left", RIGHT), ("volume move db", LEFT)] {
        cluster.keelson(words)?;
        cluster.server.kubectl("uncordon left")?;
        cluster.assert_last_write(to)?;
        assert_eq!(cluster.run_on(to, "cat /data/mark")?, "in-the-snapshot");
        let source = &cluster.workers[1 - to].0;
        source.shell(&format!(
            "grep -r 'sent the last changes' {}/var/log/keelson",
            source.cluster.root().display()
        ))?;
        cluster.wait_for_standby(NODES[1 - to])?;
    }

    cluster
        .server
        .kubectl(&format!("annotate pvc log {REQUEST}-"))?;
    cluster.server.kubectl("delete statefulset,pvc db")?;
    wait_until_empty(&cluster.workers[RIGHT].0)?;
    let retired = retired_copies(&cluster.server)?;
    let standbys = Vec::from_iter(
        retired
            .iter()
            .filter(|copy| copy.kind == Kind::Standby)
            .map(|copy| copy.fate),
    );
    assert_eq!(standbys, [Fate::Released; 2], "{retired:?}");
    assert!(retired.iter().all(Retired::gives_way), "{retired:?}");
    Ok(())
}

/// `FAILOVERS` is the number of automatic ones at the end.
pub fn take_over() -> Result<()> {
    let mut cluster = Cluster::start()?;
    cluster.allow_loss("60")?;
    cluster.wait_for_warning("InvalidStandby")?;

    // The standby loses its power, and with it the knowledge of its copy's age.
    cluster.allow_loss("1h")?;
    cluster.replicate(LEFT, "on-both-nodes")?;
    cluster.switch_off(RIGHT)?;
    cluster.run_on(LEFT, "echo only-on-the-left >/data/mark; sync /data/mark")?;
    cluster.switch_off(LEFT)?;
    cluster.switch_on(RIGHT)?;
    cluster.fence(LEFT)?;
    assert_fails(
        cluster.keelson("volume failover db --yes"),
        "may still run on left",
    );
    cluster.delete_pod()?;
    cluster.wait_for_warning("does not know how old")?;
    assert_says(
        &cluster.keelson("volume failover db --yes")?,
        "volume default/log: failed over to right",
    );
    cluster.assert_one_instant(RIGHT, "on-both-nodes")?;
    cluster.wait_for_warning("Its data is from 2")?;

    cluster.switch_on(LEFT)?;
    cluster.wait_for_standby("left")?;
    let name = cluster.server.kubectl(&format!(
        "get volumesnapshots -l {SET_ASIDE} -o jsonpath={{.items[0].metadata.name}}"
    ))?;
    let mut old = claim("old");
    old["metadata"]["annotations"] = json!({ "keelson.dev/keep-deleted": "0" });
    old["spec"]["storageClassName"] = "sized".into();
    old["spec"]["resources"]["requests"]["storage"] = "512Mi".into();
    old["spec"]["dataSource"] =
        json!({ "apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name });
    create(&cluster.server, "persistentvolumeclaims", &old)?;
    create(&cluster.server, "pods", &pod("old", &cluster.image, "left"))?;
    assert_eq!(
        eventually("the old data is read", || in_pod(
            &cluster.server,
            "old",
            "cat /data/mark"
        ))?,
        "only-on-the-left"
    );
    cluster.server.kubectl("delete pod,pvc old")?;

    for round in 0..std::env::var("FAILOVERS").map_or(Ok(2), |count| count.parse())? {
        let (from, to, word) = (1 - round % 2, round % 2, format!("round-{round}-is-copied"));
        cluster.allow_loss(if round == 0 { "1ms" } else { "1h" })?;
        cluster.replicate(from, &word)?;
        cluster.switch_off(from)?;
        let fenced_at = Instant::now();
        cluster.fence(from)?;
        cluster.delete_pod()?;
        if round == 0 {
            cluster.wait_for_warning("the limit is 1ms")?;
            cluster.allow_loss("1h")?;
        }
        cluster.wait_for_pod(to)?;
        println!(
            "round {round}: the pod was scheduled {:.1?} after the fence",
            fenced_at.elapsed()
        );
        cluster.assert_one_instant(to, &word)?;
        cluster.switch_on(from)?;
        cluster.wait_for_standby(NODES[from])?;
    }
    Ok(())
}

/// The backup names the left node as the primary. It is restored while that is down, and again when
/// it has returned.
pub fn outlast_a_restore() -> Result<()> {
    let mut cluster = Cluster::start()?;
    cluster
        .server
        .shell(&in_safe(&cluster.site, "mkdir $SAFE"))?;
    cluster.keelson("backup $SAFE/before --no-volumes --unencrypted")?;
    let restore = |cluster: &Cluster| {
        cluster
            .keelson("down")
            .and_then(|_| cluster.keelson("restore $SAFE/before --replace"))
    };
    let fail_over = |cluster: &Cluster| {
        cluster
            .fence(LEFT)
            .and_then(|()| cluster.keelson("volume failover db --machine-is-off --yes"))
    };
    cluster.switch_off(LEFT)?;
    fail_over(&cluster)?;
    cluster.run_on(RIGHT, "echo newer >/data/mark")?;

    restore(&cluster)?;
    cluster.wait_until_all("the standby is ahead", |volume| {
        volume.freshness() == Freshness::Ahead
    })?;
    fail_over(&cluster)?;
    cluster.assert_one_instant(RIGHT, "newer")?;
    cluster.switch_on(LEFT)?;
    cluster.wait_for_standby("left")?;

    restore(&cluster)?;
    cluster.assert_one_instant(RIGHT, "newer")?;
    cluster.wait_for_standby("left")
}

/// The old agent wakes with its session, its caches, and a pod that has gone on writing.
pub fn refuse_an_old_writer() -> Result<()> {
    let cluster = Cluster::start()?;
    let left = &cluster.workers[LEFT].0;
    cluster.allow_loss("1h")?;
    cluster.replicate(LEFT, "before-the-pause")?;
    left.within(|| left.suspend("nodeagent"))?;
    cluster.fence(LEFT)?;
    cluster.delete_pod()?;
    cluster.assert_one_instant(RIGHT, "before-the-pause")?;
    cluster.run_on(RIGHT, "echo newer >/data/mark")?;
    left.within(|| left.resume())?;
    cluster.wait_for_standby("left")?;
    cluster.assert_one_instant(RIGHT, "newer")?;
    left.shell(&format!("test -z \"$(ls {}/mounts)\"", images_of(left)))?;

    // The volumes stay mounted without their pod. A copy would count as behind after less time than
    // this.
    cluster
        .server
        .kubectl("scale statefulset db --replicas=0")?;
    let is_quiet = format!(
        "! find {}/pool/.standby -newerct '20 seconds ago' | grep .",
        images_of(left)
    );
    eventually("idle copies are current without a write", || {
        cluster.wait_for_standby("left")?;
        left.shell(&is_quiet).map(drop)
    })
}

/// The primary returns without its images, and is lost for good when it has become the standby.
pub fn are_replaced() -> Result<()> {
    let mut cluster = Cluster::start()?;
    cluster.replicate(LEFT, "outlasts-the-disk")?;
    let left = &cluster.workers[LEFT].0;
    left.keelson("down", &["--grace-period=0"])?;
    left.shell(&format!("rm -r {}", images_of(left)))?;
    start(left, "up")?;
    eventually("the node is known to have lost the data", || {
        cluster.keelson("volume failover db --yes")
    })?;
    cluster.assert_one_instant(RIGHT, "outlasts-the-disk")?;
    cluster.wait_for_standby("left")?;

    cluster.switch_off(LEFT)?;
    cluster.server.kubectl("delete node left")?;
    cluster.wait_for_warning("NoStandby")?;
    cluster.server.kubectl("uncordon node-1")?;
    cluster.wait_for_standby("node-1")
}

/// The right node's disk goes back in time while it is the primary, and once more when it has
/// become the standby.
pub fn outlast_an_older_disk() -> Result<()> {
    let cluster = Cluster::start()?;
    // A worker hands over by its own identity.
    let [left, right] = [LEFT, RIGHT].map(|node| &cluster.workers[node].0);
    assert_says(&left.keelson("down", &[])?, "moved to right");
    start(left, "up")?;
    let while_stopped = |line: &str| {
        right.keelson("down", &["--grace-period=0"])?;
        right.shell(&format!("cd {} && {line}", images_of(right)))?;
        start(right, "up")
    };
    cluster.run_on(RIGHT, "echo earlier >/data/mark")?;
    while_stopped("cp -a images earlier")?;
    cluster.replicate(RIGHT, "after-the-copy")?;
    while_stopped("rm -r images && cp -a earlier images")?;
    cluster.wait_until_says("why pvc/db", "older than its standby")?;
    assert_fails(cluster.keelson("volume move db"), "older than its standby");
    cluster.keelson("volume failover db --yes")?;
    cluster.assert_one_instant(LEFT, "after-the-copy")?;
    cluster.wait_for_standby("right")?;

    while_stopped("rm -r images && mv earlier images")?;
    cluster.replicate(LEFT, "copied-again")?;

    // A move to a third node takes the version along, and so does not pass for an older disk.
    cluster.server.kubectl("uncordon node-1")?;
    cluster.keelson("volume move db --to node-1")?;
    eventually("the pod writes on the third node", || {
        in_pod(&cluster.server, "db-0", "echo from-the-third >/data/mark")
    })?;
    cluster.wait_for_copy(RIGHT, "from-the-third")
}

pub fn take_over_only_what_they_can_run() -> Result<()> {
    let mut cluster = Cluster::start()?;
    cluster.allow_loss("1h")?;
    // Without its Secret, only the left node has the image.
    cluster.server.kubectl("delete secret pull")?;
    assert_says(&cluster.keelson("volume move db")?, "moved to right");
    cluster.wait_for_pod(LEFT)?;
    prepare(&cluster.server)?;

    cluster.replicate(LEFT, "on-both-nodes")?;
    cluster
        .server
        .kubectl("taint node right closed:NoSchedule")?;
    for words in ["volumes", "status", "why pvc/db", "plan lose left"] {
        cluster.wait_until_says(words, "right cannot take pod default/db-0")?;
    }
    cluster.switch_off(LEFT)?;
    cluster.fence(LEFT)?;
    cluster.delete_pod()?;
    cluster.wait_for_warning("right cannot take pod")?;
    cluster.wait_until_says("why pod/db-0", "keelson volume failover")?;
    cluster.server.kubectl("taint node right closed-")?;
    cluster.assert_one_instant(RIGHT, "on-both-nodes")
}

/// A cordoned standby takes no volume over, and yet gets all that the pod has written when its
/// machine stops.
pub fn get_the_last_writes() -> Result<()> {
    let cluster = Cluster::start()?;
    cluster.allow_loss("1h")?;
    cluster.server.kubectl("cordon right")?;
    let said = cluster.workers[LEFT].0.keelson("down", &[])?;
    cluster.fence(LEFT)?;
    cluster.delete_pod()?;
    cluster.server.kubectl("uncordon right")?;
    cluster.assert_last_write(RIGHT)?;
    assert_says(&said, "standbys have all writes");
    Ok(())
}
