//! One machine with the thread counts of eight cores, whose supervisor finds hangs sooner, and a
//! workload that notices second copies.

use std::collections::BTreeMap;
use std::path::PathBuf;

use keelson_harness::{
    Network, Result, Shape, catching, eventually, on_a_machine_of_its_own, run, with_flock,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::scenarios::World;

pub const IMAGE: &str = "keelson.test/flock:1";
/// Each container holds a lock that is named after its pod. The kernel frees it only when the
/// container's last process has ended.
const SCRIPT: &str = "exec 9>>/locks/$HOSTNAME; flock -n 9 || echo $HOSTNAME >>/locks/twice; trap exit TERM; sleep 1d & wait";

pub struct Site {
    pub world: World,
}

impl Site {
    /// The story begins before the cluster is [up](Self::up). Time passes `speed` times faster for
    /// the detection of hangs.
    pub fn run(members: u8, speed: u32, story: fn(&Site) -> Result<()>) -> Result<()> {
        on_a_machine_of_its_own(|| {
            let mut world = World::of(Shape {
                nodes: 1,
                members,
                network: Network::Host,
            })?;
            world.own_flags.push("apiserver=--workers=8".to_owned());
            let speed = format!("KEELSON_TEST_HANG_SPEED={speed}");
            world.cluster.environment = [&speed, "KEELSON_TEST_CORES=8", "GOMAXPROCS=8"]
                .map(str::to_owned)
                .into();
            let site = Site { world };
            catching(|| story(&site))
                .map_err(|error| format!("{error}\n{}", site.world.report()).into())
        })
    }

    /// Starts the cluster with the StatefulSet `db`.
    pub fn up(&self, replicas: u32) -> Result<()> {
        let cluster = &self.world.cluster;
        cluster.up(self.world.shape, &self.world.flags())?;
        let archive = cluster.root().join("image.tar");
        std::fs::write(&archive, with_flock()?.as_docker_saves_it(IMAGE)?)?;
        cluster.keelson(
            "images",
            &["load".to_owned(), archive.display().to_string()],
        )?;
        let container = json!({ "name": "db", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", SCRIPT],
            "volumeMounts": [{ "name": "locks", "mountPath": "/locks" }] });
        let pod = json!({ "terminationGracePeriodSeconds": 1, "containers": [container],
            "volumes": [{ "name": "locks", "hostPath": { "path": self.locks(), "type": "DirectoryOrCreate" } }] });
        let set = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": "db" }, "spec": {
            "replicas": replicas, "podManagementPolicy": "Parallel", "selector": { "matchLabels": { "app": "db" } },
            "template": { "metadata": { "labels": { "app": "db" } }, "spec": pod } } });
        self.world
            .kubectl()?
            .feed("apply --validate=false --filename=-", &set.to_string())?;
        self.until_healthy().map(drop)
    }

    pub fn locks(&self) -> PathBuf {
        self.world.cluster.root().join("locks")
    }

    /// Waits until exactly the wanted containers run, by the API and by the kernel. Returns what
    /// `keelson status` prints.
    pub fn until_healthy(&self) -> Result<String> {
        let healthy = eventually("the cluster and its workload are healthy", || {
            let set = self.world.kubectl()?.get("statefulset db")?;
            let (wanted, status, running) = (
                &set["spec"]["replicas"],
                &set["status"],
                self.containers()?.len(),
            );
            let is_rolled_out = status["observedGeneration"] == set["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "readyReplicas"]
                    .iter()
                    .all(|count| status[count] == *wanted);
            if !is_rolled_out || *wanted != running {
                return Err(format!("{running} of {wanted} containers run: {status}").into());
            }
            Ok(self.world.cluster.keelson("status", &[])?.stdout)
        });
        let twice = std::fs::read_to_string(self.locks().join("twice")).unwrap_or_default();
        assert_eq!(twice, "", "containers have run twice");
        healthy
    }

    /// The pids of the containers' `sleep`.
    pub fn containers(&self) -> Result<Vec<i32>> {
        let holds_lock = |pid: &i32| {
            std::fs::read_link(format!("/proc/{pid}/fd/9"))
                .is_ok_and(|file| file.starts_with("/locks"))
        };
        Ok(matching("^sleep 1d$")?
            .into_iter()
            .filter(holds_lock)
            .collect())
    }

    pub fn shims(&self) -> Result<Vec<i32>> {
        matching(&format!(
            "containerd-shim.* {}/",
            self.world.cluster.root().display()
        ))
    }

    pub fn pids(&self) -> Result<BTreeMap<String, i32>> {
        self.world.cluster.pids()
    }

    pub fn until_replaced(&self, process: &str, old: i32) -> Result<()> {
        eventually(&format!("{process} is replaced"), || {
            match self.world.cluster.pid_of(process)? {
                pid if pid == old || pid == 0 => Err("not yet".into()),
                _ => Ok(()),
            }
        })
    }

    /// Waits until a command prints the words, whether it succeeds or not.
    pub fn until_said(&self, action: &str, words: &str) -> Result<()> {
        eventually(&format!("keelson {action} says {words:?}"), || {
            let said = self
                .world
                .cluster
                .keelson(action, &[])
                .map_or_else(|error| error.to_string(), |it| it.stdout);
            if said.contains(words) {
                Ok(())
            } else {
                Err(said.into())
            }
        })
    }
}

pub fn matching(command: &str) -> Result<Vec<i32>> {
    Ok(run("pgrep", &["--full", command], None)?
        .stdout
        .lines()
        .flat_map(str::parse)
        .collect())
}

/// A process may have ended meanwhile, and one that is just being started is recorded with 0.
pub fn signal(pids: impl IntoIterator<Item = i32>, signal: Signal) {
    for pid in pids.into_iter().filter(|pid| *pid > 0) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}
