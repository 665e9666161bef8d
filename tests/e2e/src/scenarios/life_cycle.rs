//! The two commands: up from nothing, up again, down, and no trace after a purge.

use keelson_harness::{Network, Result, Shape, eventually, run};

use super::{World, test_flags};

pub fn up(world: &mut World) -> Result<()> {
    let flags = world.flags();
    let output = world.cluster.up(world.shape, &flags)?;
    assert!(
        output.stdout.contains("kubectl create deployment"),
        "up names the next command: {}",
        output.stdout
    );
    world.start_servers()?;
    // Run again, it takes up the same cluster and starts nothing anew.
    let before: Vec<_> = pids(world)?;
    world.cluster.up(world.shape, &flags)?;
    assert_eq!(pids(world)?, before);
    let status = world.cluster.keelson("status", &[])?.stdout;
    let (member, node) = (
        format!("raftstore-member-{}", world.shape.members),
        format!("nodeagent-node-{}", world.shape.nodes),
    );
    for part in [
        member.as_str(),
        "apiserver",
        "controllers",
        "scheduler",
        node.as_str(),
        "leader",
    ] {
        assert!(status.contains(part), "status shows {part}:\n{status}");
    }
    // A wrong flag is refused before it does harm.
    for (flag, why) in [
        ("apiserver=--bogus", "--bogus"),
        ("nobody=--v=4", "no component"),
    ] {
        let refused = world.cluster.keelson("up", &[format!("--flag={flag}")]);
        assert!(
            refused.is_err_and(|error| error.to_string().contains(why)),
            "{flag} was taken"
        );
    }
    let nodes = world.kubectl()?.run("get nodes")?;
    assert_eq!(
        nodes.matches(" Ready ").count(),
        usize::from(world.shape.nodes),
        "{nodes}"
    );
    Ok(())
}

fn pids(world: &World) -> Result<Vec<(String, i32)>> {
    world
        .cluster
        .processes()?
        .into_iter()
        .map(|name| Ok((name.clone(), world.cluster.pid_of(&name)?)))
        .collect()
}

/// Stopped and started, the cluster has its objects and runs its pods again.
pub fn down_and_up_again(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("survivor")?;
    kubectl.run(&format!(
        "create deployment web --image={} --replicas=2",
        world.image("nginx:1")?
    ))?;
    kubectl.run("rollout status deployment/web --timeout=180s")?;
    world
        .cluster
        .keelson("down", &["--grace-period=3".to_owned()])?;
    assert!(kubectl.refused("get pods", None)?.contains("refused"));
    world.cluster.up(world.shape, &world.flags())?;
    eventually("both replicas are ready again", || {
        let deployment = kubectl.get("deployment web")?;
        match deployment["status"]["readyReplicas"].as_i64() {
            Some(2) => Ok(()),
            other => Err(format!("ready replicas: {other:?}").into()),
        }
    })?;
    eventually("each of them responds", || {
        for pod in kubectl.get("pods --selector=app=web")?["items"]
            .as_array()
            .ok_or("a list has items")?
        {
            let name = pod["metadata"]["name"].as_str().ok_or("a pod has a name")?;
            kubectl.run(&format!("exec {name} -- wget -q -O - http://127.0.0.1/"))?;
        }
        Ok(())
    })
}

pub fn purge(world: &mut World) -> Result<()> {
    let slot = world.cluster.slot()?;
    let root = world.cluster.root().display().to_string();
    world.stop_servers();
    world.cluster.purge()?;
    for directory in ["etc", "run", "var"] {
        assert_eq!(
            run("find", &[world.cluster.root().join(directory)], None)?.stdout,
            "",
            "it is left"
        );
    }
    let links = run("ip", &["-o", "link"], None)?.stdout;
    if world.shape.network == Network::Host {
        assert!(!links.contains("cnio0"), "{links}");
    }
    assert!(
        !links.contains(&format!("keelson{slot}:")) && !links.contains(&format!("kl{slot}-")),
        "{links}"
    );
    let namespaces = run("ip", &["netns", "list"], None)?.stdout;
    assert!(
        !namespaces.contains(&format!("keelson{slot}-")),
        "{namespaces}"
    );
    let tables = run("nft", &["list", "tables"], None)?.stdout;
    assert!(!tables.contains(&format!("keelson{slot}-")), "{tables}");
    if world.shape.network == Network::Host {
        assert!(!tables.contains("keelson"), "{tables}");
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    assert!(!mounts.contains(&root), "mounts below {root} are left");
    let processes = run("ps", &["-eo", "args"], None)?.stdout;
    let left: Vec<_> = processes
        .lines()
        .filter(|line| line.contains(&root) && !line.contains("end-to-end"))
        .collect();
    assert!(left.is_empty(), "processes are left: {left:?}");
    for hierarchy in std::fs::read_dir("/sys/fs/cgroup")? {
        let group = hierarchy?.path().join(format!("keelson{slot}"));
        assert!(!group.exists(), "{} is left", group.display());
    }
    Ok(())
}

/// Clusters that are made on one machine at the same time do not get in each other's way, nor do
/// two who make the same one.
pub fn two_at_once() -> Result<()> {
    let shape = Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    };
    let mut worlds = [World::of(shape)?, World::of(shape)?];
    std::thread::scope(|scope| {
        let making: Vec<_> = worlds
            .iter()
            .chain(&worlds)
            .map(|world| &world.cluster)
            .map(|cluster| {
                scope.spawn(move || {
                    cluster
                        .up(shape, &test_flags())
                        .map_err(|error| error.to_string())
                })
            })
            .collect();
        making
            .into_iter()
            .try_for_each(|made| made.join().map_err(|_| "panicked")?.map(drop))
    })?;
    assert_ne!(worlds[0].cluster.slot()?, worlds[1].cluster.slot()?);
    worlds.iter_mut().try_for_each(purge)
}
