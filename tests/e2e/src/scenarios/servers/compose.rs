//! The cluster of deploy/compose, while its containers are killed, paused and disconnected in an
//! order that follows from a seed.
//!
//! Runs in the checkout, after `deploy/package`, on the Docker that `docker` speaks to. SEED and
//! ROUNDS choose the faults.

use keelson_harness::{Kubectl, Result, busybox, eventually, run};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::writers::Writers;
use crate::scenarios::machines::{IMAGE, deployment, pods_respond, until};

const PROJECT: &str = "keelson-chaos";
const PORTS: [u16; 3] = [30443, 30444, 30445];
const PODS: usize = 10;
/// What `docker` is told to cause a fault, and to end it.
const FAULTS: [(&str, &str); 3] = [
    ("kill", "start"),
    ("pause", "unpause"),
    (
        "network disconnect keelson-chaos_default",
        "network connect keelson-chaos_default",
    ),
];

/// A copy of deploy/compose. What was made of it is removed when it is dropped.
struct Project(TempDir);

impl Project {
    fn shell(&self, line: &str) -> Result<String> {
        let [first, second, third] = PORTS;
        let script = format!(
            r#"checkout=$PWD; cd "$0"
            export COMPOSE_PROJECT_NAME={PROJECT} KEELSON_IMAGE={PROJECT} COMPOSE_HTTP_TIMEOUT=300
            export KEELSON_PORT={first} KEELSON_PORT_2={second} KEELSON_PORT_3={third}
            compose() {{ if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi; }}
            {line}"#
        );
        let output = run(
            "sh",
            &["-ec", &script, &self.0.path().display().to_string()],
            None,
        )?;
        if output.succeeded() {
            Ok(output.stdout)
        } else {
            Err(format!("{line}: {}{}", output.stdout, output.stderr).into())
        }
    }

    /// The servers first.
    fn containers(&self) -> Result<Vec<String>> {
        let filter = format!("--filter label=com.docker.compose.project={PROJECT}");
        Ok(self
            .shell(&format!(
                "docker ps {filter} --format '{{{{.Names}}}}' | sort"
            ))?
            .lines()
            .map(str::to_owned)
            .collect())
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        if let Err(error) = self.shell("compose down --volumes --timeout 1") {
            eprintln!("{error}");
        }
    }
}

pub fn chaos() -> Result<()> {
    let project = Project(tempfile::tempdir()?);
    story(&project).map_err(|error| {
        format!(
            "{error}\n{}",
            project.shell("compose logs --tail 20").unwrap_or_default()
        )
        .into()
    })
}

fn story(project: &Project) -> Result<()> {
    let number = |name, default: u32| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let (seed, rounds) = (number("SEED", 1)?, number("ROUNDS", 12)?);
    project.shell(r#"cp "$checkout"/deploy/compose/* .; cp "$checkout"/target/package/keelson_*.deb .; compose up --build --detach"#)?;
    let containers = project.containers()?;
    let first = &containers[0];
    eventually("the first server is up", || {
        project.shell(&format!("docker exec {first} ls /join/worker.server-1"))
    })?;
    project.shell(&format!(
        "docker cp {first}:/etc/keelson/pki .; compose exec -T server-1 keelson kubeconfig --server 127.0.0.1:$KEELSON_PORT >kubeconfig"
    ))?;
    let kubectl = Kubectl::find(&project.0.path().join("kubeconfig"))?;
    std::fs::write(
        project.0.path().join("image.tar"),
        busybox()?.as_docker_saves_it(IMAGE)?,
    )?;
    let status =
        |container: &str| project.shell(&format!("docker exec {container} keelson status"));
    for container in &containers {
        until(3, " answers", || status(container))?;
        project.shell(&format!(
            "docker cp image.tar {container}:/; docker cp -L /bin/busybox {container}:/usr/local/bin"
        ))?;
        until(5, " Ready ", || status(container))?;
        project.shell(&format!(
            "docker exec {container} keelson images load /image.tar"
        ))?;
    }
    kubectl.feed("create --filename=-", &deployment(PODS).to_string())?;
    let pods_run = || {
        pods_respond(
            PODS,
            |what| kubectl.get(what),
            |line| project.shell(&format!("docker exec {first} sh -c '{line}'")),
        )
    };
    pods_run()?;

    let writers = Writers::start(&kubectl.api, &PORTS.map(|port| format!("127.0.0.1:{port}")));
    for round in 1..=rounds {
        let chance = Sha256::digest(format!("{seed} {round}"));
        let (victim, (cause, end)) = (
            usize::from(chance[0]) % containers.len(),
            FAULTS[usize::from(chance[1]) % FAULTS.len()],
        );
        let container = &containers[victim];
        println!("seed {seed}, round {round}: docker {cause} {container}");
        project.shell(&format!("docker {cause} {container}"))?;
        let others: Vec<usize> = (0..PORTS.len())
            .filter(|server| *server != victim)
            .collect();
        // Some faults are over at once, and others outlast the leases of controllers and scheduler.
        (0..1 << (chance[2] % 6)).try_for_each(|_| writers.go_on(&others))?;
        // A server that is connected again has another address.
        project.shell(&format!("docker {end} {container}"))?;
        writers.go_on(&[0, 1, 2])?;
        until(0, "unreachable", || status(container))?;
        pods_run()?;
    }
    println!(
        "Of {} acknowledged writes none was lost.",
        writers.none_is_lost(|words| kubectl.run(words))?
    );

    project.shell("compose down; compose up --detach")?;
    until(5, " Ready ", || status(first))?;
    let names = kubectl.run("get nodes --output=jsonpath={.items[*].metadata.name}")?;
    assert_eq!(names.trim(), "server-1 server-2 server-3 worker-1 worker-2");
    project.shell(&format!("docker cp -L /bin/busybox {first}:/usr/local/bin"))?;
    pods_run()?;

    project.shell("compose up --detach --no-recreate --scale worker=3")?;
    until(6, " Ready ", || status(first))?;
    project.shell("compose down --volumes")?;
    until(0, PROJECT, || {
        project.shell("docker ps --all; docker volume ls; docker network ls")
    })
}
