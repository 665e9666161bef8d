//! Another machine joins by a token, runs pods, and leaves.

use keelson_harness::{
    Cluster, MACHINE, MINDS_NO_FULL_DISK, Network, Result, Scenario, Shape, catching, eventually,
    on_a_machine_of_its_own, on_the_machine_beside, run, scratch_directory,
};

use super::{World, life_cycle};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart("a-machine-joins", joining)];

fn joining() -> Result<()> {
    on_a_machine_of_its_own(|| {
        let mut world = World::of(Shape {
            nodes: 1,
            members: 1,
            network: Network::Host,
        })?;
        world.registry_host = Some(MACHINE);
        world.own_flags.push(insecure());
        catching(|| story(&mut world))
            .map_err(|error| format!("{error}\n{}", world.report()).into())
    })
}

fn insecure() -> String {
    format!("nodeagent=--insecure-registry={MACHINE}:5000")
}

fn story(world: &mut World) -> Result<()> {
    let flags = world.flags();
    world.cluster.up(world.shape, &flags)?;
    world.start_servers()?;
    let printed = world
        .cluster
        .keelson("token", &["create".to_owned()])?
        .stdout;
    let command = printed
        .lines()
        .find(|line| line.contains("keelson join"))
        .ok_or("the command is printed")?;
    let words: Vec<&str> = command.split_whitespace().collect();
    let [_, _, _, server, _, token] = words[..] else {
        return Err(format!("another command: {command}").into());
    };
    let kubectl = world.namespace("joined")?;
    let directory = scratch_directory()?;
    let mut second = Cluster::at(directory.path())?;
    on_the_machine_beside(|| {
        let for_disk = MINDS_NO_FULL_DISK.map(|flag| format!("--flag={flag}"));
        let join = |token: &str, name: &str| {
            let own = [
                server.to_owned(),
                format!("--token={token}"),
                format!("--name={name}"),
            ];
            second.keelson("join", &[&own[..], &for_disk].concat())
        };
        let rejections = [
            (
                token.replace(&token[..8], "00000000"),
                "second",
                "has expired",
            ),
            (
                token.replace(&token[token.len() - 8..], "00000000"),
                "second",
                "not the cluster",
            ),
            (token.to_owned(), "node-1", "has a node node-1 already"),
        ];
        for (token, name, why) in rejections {
            let refused = join(&token, name)
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            assert!(refused.contains(why), "{name}: {refused}");
        }
        join(token, "second")?;
        // These replace the agent's flags of the join.
        second.keelson(
            "up",
            &[&[format!("--flag={}", insecure())][..], &for_disk].concat(),
        )?;
        let agent = std::fs::read_to_string(format!(
            "/proc/{}/cmdline",
            second.pid_of("nodeagent-second")?
        ))?;
        assert!(
            agent.contains("nodefs.available<1Mi"),
            "a rather full disk would evict its pods: {agent}"
        );
        assert!(
            second
                .keelson("status", &[])?
                .stdout
                .contains("nodeagent-second")
        );
        Ok(())
    })?;

    // One pod on each machine, and each responds the other's machine.
    for node in ["node-1", "second"] {
        let overrides = format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#);
        let image = format!("--image={}", world.image("nginx:1")?);
        kubectl.run_words(&[
            "run",
            &format!("on-{node}"),
            &image,
            "--overrides",
            &overrides,
        ])?;
    }
    kubectl.run("wait pods --all --for=condition=Ready --timeout=180s")?;
    let address = kubectl.run("get pod on-second --output=jsonpath={.status.podIP}")?;
    eventually("the pod on the other machine responds", || {
        let page = run(
            "curl",
            &["--silent", "--max-time", "5", &format!("http://{address}/")],
            None,
        )?;
        if page.stdout.contains("hello from version 1") {
            Ok(())
        } else {
            Err(format!("{page:?}").into())
        }
    })?;
    eventually("its log can be read", || {
        let log = kubectl.run("logs on-second")?;
        if log.contains("GET /") {
            Ok(())
        } else {
            Err(log.into())
        }
    })?;
    second.purge_beside("nodeagent-second")?;
    life_cycle::purge(world)
}
