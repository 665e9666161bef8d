//! Containers that start or end while containerd restarts, alone or together with the agent. Needs
//! what `runtime.rs` needs.

use std::fs;

use keelson_wait::eventually;
use nodeagent_runtime::{Container, ContainerFilter, ContainerState, Event, Runtime, Sandbox};

use crate::support::{
    Holder, Node, TIMEOUT, container_spec, create_sandbox, exited, log_text, run, shims,
};

/// Starts the killed containerd, and returns a runtime that has read its state: the same one, or a
/// new one.
async fn recover(node: &mut Node, survivor: Option<Runtime>) -> Runtime {
    let events = survivor.as_ref().map(Runtime::events);
    node.start_containerd();
    let (Some(runtime), Some(mut events)) = (survivor, events) else {
        return node.connect().await;
    };
    let resync = async { while events.recv().await != Some(Event::Resync) {} };
    tokio::time::timeout(TIMEOUT, resync)
        .await
        .expect("a resync");
    runtime
}

async fn remove_all(node: &Node, runtime: &Runtime) {
    for sandbox in runtime.sandboxes().await.expect("sandboxes") {
        runtime.remove_sandbox(&sandbox.id).await.expect("removed");
    }
    let address = node.options().endpoint.display().to_string();
    eventually("no shim is left", async || shims(&address).is_empty()).await;
    assert_eq!(sandbox_records(node), [""; 0]);
}

/// Returns the IDs in containerd's store of sandboxes, which 1.6 does not have.
fn sandbox_records(node: &Node) -> Vec<String> {
    let table = node.ctr(&["sandboxes", "list"]).unwrap_or_default();
    table
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

async fn run_until_told(runtime: &Runtime, sandbox: &Sandbox, code: i32) -> Container {
    let script = format!("until [ -e /dev/shm/go ]; do sleep 0.05; done; echo done; exit {code}");
    run(
        runtime,
        sandbox,
        &container_spec(&format!("exit-{code}"), &script),
    )
    .await
}

async fn end(node: &Node, container: &Container) {
    fs::write(
        node.path("run/shm").join(&container.sandbox_id).join("go"),
        "",
    )
    .expect("told to end");
    eventually("it has ended", async || {
        !fs::exists(format!("/proc/{}", container.pid)).expect("/proc")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_ends_while_containerd_is_down_keeps_its_exit_code() {
    let mut node = Node::start();
    let mut runtime = node.connect().await;
    for agent_survives in [true, false] {
        let mut containers = Vec::new();
        for (holder, code) in [(Holder::Mounts, 0), (Holder::Pause, 7)] {
            let spec = node.sandbox_spec(&format!("job-{code}-{agent_survives}"));
            let sandbox = create_sandbox(&runtime, &spec, holder).await;
            containers.push((run_until_told(&runtime, &sandbox, code).await, code));
        }
        let survivor = agent_survives.then_some(runtime);
        node.kill_containerd();
        for (container, _) in &containers {
            end(&node, container).await;
        }
        runtime = recover(&mut node, survivor).await;
        for (container, code) in containers {
            let ended = exited(&runtime, &container.id).await;
            assert_eq!(
                ended.exit().map(|exit| exit.exit_code),
                Some(code),
                "{ended:?}"
            );
            assert_eq!(log_text(&ended), "done\n");
        }
    }
    remove_all(&node, &runtime).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_of_an_earlier_release_keeps_its_exit_code_once_it_is_taken_over() {
    let mut node = Node::start();
    let runtime = node.connect().await;
    let sandbox = create_sandbox(&runtime, &node.sandbox_spec("job"), Holder::Mounts).await;
    let (container, removed) = (
        run_until_told(&runtime, &sandbox, 7).await,
        container_spec("removed", "true"),
    );
    let removed = exited(&runtime, &run(&runtime, &sandbox, &removed).await.id).await;
    drop(runtime);
    // An earlier release neither makes nor removes records of sandboxes.
    let containerd =
        nodeagent_containerd::Containerd::connect(&node.options().endpoint, "k8s.io").await;
    containerd
        .expect("connected")
        .release_shim(&container.id)
        .await
        .expect("released");
    node.ctr(&["containers", "delete", &removed.id])
        .expect("deleted");

    drop(node.connect().await);
    node.kill_containerd();
    end(&node, &container).await;
    let runtime = recover(&mut node, None).await;
    assert_eq!(
        exited(&runtime, &container.id)
            .await
            .exit()
            .map(|exit| exit.exit_code),
        Some(7)
    );
    remove_all(&node, &runtime).await;
}

/// A step of a container's start: a binary, and the command of it that has just succeeded.
type Step = (&'static str, &'static str);
const SHIM_STARTED: Step = ("containerd-shim-runc-v2", "start");
const CREATED: Step = ("runc", "create");
const STARTED: Step = ("runc", "start");

/// Kills containerd when `work` has got as far as the step, and waits for the end of the work.
async fn interrupt<T>(
    node: &mut Node,
    (binary, command): Step,
    work: impl Future<Output = T>,
) -> T {
    let (hold, reached) = (
        node.path(&format!("hold-{binary}-{command}")),
        node.path("reached"),
    );
    fs::write(&hold, "").expect("written");
    let (outcome, ()) = tokio::join!(work, async {
        eventually("the step is reached", async || {
            fs::remove_file(&reached).is_ok()
        })
        .await;
        node.kill_containerd();
    });
    // The shim kills runc when it has lost containerd. Nobody kills a shim's own command.
    if binary == "runc" {
        let wrapper = format!(
            "/proc/{}",
            fs::read_to_string(&hold).expect("its pid").trim()
        );
        eventually("runc is killed", async || {
            !fs::exists(&wrapper).expect("/proc")
        })
        .await;
    }
    fs::remove_file(&hold).expect("removed");
    outcome
}

/// Returns a node whose shim and runc wait after a command for as long as the file
/// `hold-BINARY-COMMAND` exists.
fn node_with_holds() -> Node {
    let mut node = Node::start();
    let script = r#"#!/bin/sh
node=${0%/bin/*} binary=${0##*/}
real=$(PATH=${PATH#*"$node/bin:"} && command -v "$binary")
for word; do
    hold=$node/hold-$binary-$word
    [ -e "$hold" ] || continue
    "$real" "$@" || exit
    echo $$ >"$hold" && : >"$node/reached"
    while [ -e "$hold" ]; do sleep 0.05 >/dev/null 2>&1; done
    exit
done
exec "$real" "$@"
"#;
    fs::create_dir(node.path("bin")).expect("a directory");
    for binary in ["containerd-shim-runc-v2", "runc"] {
        keelson_files::Volatile
            .write(&node.path("bin").join(binary), script.as_bytes(), 0o755)
            .expect("written");
    }
    // containerd remembers where it has found a shim.
    node.kill_containerd();
    node.start_containerd();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_a_restart_of_containerd_interrupts_leaves_no_shim() {
    let mut node = node_with_holds();
    let mut runtime = node.connect().await;
    for (step, agent_survives) in [
        (SHIM_STARTED, true),
        (SHIM_STARTED, false),
        (CREATED, true),
        (CREATED, false),
    ] {
        let sandbox = create_sandbox(&runtime, &node.sandbox_spec("job"), Holder::Mounts).await;
        let container = runtime
            .create_container(&sandbox, &container_spec("job", "true"), Default::default())
            .await
            .expect("created");
        interrupt(
            &mut node,
            step,
            runtime.start_container(&container.id, Default::default(), Box::new(|| Ok(()))),
        )
        .await
        .expect_err("it is interrupted");
        runtime = recover(&mut node, agent_survives.then_some(runtime)).await;
        let found = runtime
            .containers(&ContainerFilter::default())
            .await
            .expect("containers");
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|it| it.state)),
            [ContainerState::Created],
            "{step:?}"
        );
        remove_all(&node, &runtime).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_runs_on_if_only_the_response_to_its_start_is_lost() {
    let mut node = node_with_holds();
    let mut runtime = node.connect().await;
    for agent_survives in [true, false] {
        let sandbox = create_sandbox(
            &runtime,
            &node.sandbox_spec(&format!("job-{agent_survives}")),
            Holder::Mounts,
        )
        .await;
        let spec = container_spec(
            "job",
            "echo up; until [ -e /dev/shm/go ]; do sleep 0.05; done; exit 7",
        );
        let container = runtime
            .create_container(&sandbox, &spec, Default::default())
            .await
            .expect("created");
        interrupt(
            &mut node,
            STARTED,
            runtime.start_container(&container.id, Default::default(), Box::new(|| Ok(()))),
        )
        .await
        .expect("it may be running");
        eventually("it runs", async || log_text(&container) == "up\n").await;
        runtime = recover(&mut node, agent_survives.then_some(runtime)).await;
        let found = runtime
            .container(&container.id)
            .await
            .expect("state")
            .expect("known");
        assert!(found.is_running(), "{found:?}");
        end(&node, &found).await;
        assert_eq!(
            exited(&runtime, &container.id)
                .await
                .exit()
                .map(|exit| exit.exit_code),
            Some(7)
        );
        remove_all(&node, &runtime).await;
    }
}
