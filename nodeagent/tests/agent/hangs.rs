//! The runtime while a shim or containerd is stopped or dies. Needs what `runtime.rs` needs.

use std::fs;
use std::time::Duration;

use keelson_wait::eventually;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use nodeagent_runtime::{Container, Runtime, Sandbox};

use crate::support::{
    Holder, Node, TIMEOUT, container_spec, create_sandbox, exited, log_text, run,
};

/// A pod whose container exits with 3 on SIGTERM.
async fn running_pod(holder: Holder) -> (Node, Runtime, Sandbox, Container) {
    let node = Node::start();
    let runtime = node.connect().await;
    let sandbox = create_sandbox(&runtime, &node.sandbox_spec("db"), holder).await;
    let spec = container_spec("db", "trap 'exit 3' TERM; echo up; sleep 1000 & wait");
    let container = run(&runtime, &sandbox, &spec).await;
    eventually("it has set its trap", async || {
        log_text(&container) == "up\n"
    })
    .await;
    (node, runtime, sandbox, container)
}

fn shims(node: &Node) -> Vec<i32> {
    crate::support::shims(&node.options().endpoint.display().to_string())
}

fn signal_shim(node: &Node, signal: Signal) {
    for shim in shims(node) {
        kill(Pid::from_raw(shim), signal).expect("the shim is there");
    }
}

fn has_process(container: &Container) -> bool {
    fs::read_link(format!("/proc/{}/root", container.pid)).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_containers_of_a_silent_shim_count_as_running_and_end_in_order() {
    tokio::join!(
        stop_under_a_silent_shim(Holder::Mounts),
        stop_under_a_silent_shim(Holder::Pause)
    );
}

async fn stop_under_a_silent_shim(holder: Holder) {
    let (node, runtime, sandbox, container) = running_pod(holder).await;
    drop(runtime);
    signal_shim(&node, Signal::SIGSTOP);

    let runtime = node.connect().await;
    let found = runtime
        .sandbox(&sandbox.id)
        .await
        .expect("state")
        .expect("known");
    assert_eq!((found.ready, found.pid), (true, sandbox.pid));
    let found = runtime
        .container(&container.id)
        .await
        .expect("state")
        .expect("known");
    assert_eq!((found.is_running(), found.pid), (true, container.pid));

    let (stopped, ()) = tokio::join!(runtime.stop_container(&container.id, TIMEOUT), async {
        eventually("it ends without its shim", async || {
            !has_process(&container)
        })
        .await;
        signal_shim(&node, Signal::SIGCONT);
    });
    assert_eq!(
        stopped.expect("stopped").exit().map(|exit| exit.exit_code),
        Some(3)
    );
    runtime.remove_sandbox(&sandbox.id).await.expect("removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_outlives_its_shim_is_killed_before_it_counts_as_ended() {
    let (node, runtime, sandbox, container) = running_pod(Holder::Mounts).await;
    // Without runc's state, containerd's clean-up kills nothing, and reports an exit all the same.
    fs::remove_file(
        node.path("runc/k8s.io")
            .join(&container.id)
            .join("state.json"),
    )
    .expect("runc's state");
    signal_shim(&node, Signal::SIGKILL);
    exited(&runtime, &container.id).await;
    assert!(!has_process(&container));
    eventually("it is removed", async || {
        runtime.remove_sandbox(&sandbox.id).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_that_containerd_has_given_up_goes_with_its_sandbox() {
    tokio::join!(
        remove_with_a_lost_shim(Holder::Mounts),
        remove_with_a_lost_shim(Holder::Pause)
    );
}

async fn remove_with_a_lost_shim(holder: Holder) {
    let (mut node, runtime, sandbox, container) = running_pod(holder).await;
    drop(runtime);
    signal_shim(&node, Signal::SIGSTOP);
    node.kill_containerd();
    node.start_containerd();
    // A missing log does not show that the container never ran.
    fs::remove_file(&container.log_path).expect("its log");
    let runtime = node.connect().await;
    exited(&runtime, &container.id).await;
    assert!(!has_process(&container));
    runtime.remove_sandbox(&sandbox.id).await.expect("removed");
    eventually("no shim is left", async || shims(&node).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_fails_neither_for_a_silent_shim_nor_for_a_restart_of_containerd() {
    const LIMIT: Duration = Duration::from_secs(3);
    let (mut node, runtime, sandbox, container) = running_pod(Holder::Mounts).await;
    signal_shim(&node, Signal::SIGSTOP);
    let command = ["true".to_owned()];
    let mut probe = std::pin::pin!(runtime.exec_sync(&container.id, &command, LIMIT));
    tokio::time::timeout(LIMIT * 4 / 3, &mut probe)
        .await
        .expect_err("a command that has not begun has no outcome");
    signal_shim(&node, Signal::SIGCONT);
    assert_eq!(probe.await.expect("it ran").exit_code, 0);

    let command = [
        "sh",
        "-c",
        "until [ -e /dev/shm/go ]; do sleep 0.1; done; exit 5",
    ]
    .map(str::to_owned)
    .into();
    let spec = nodeagent_runtime::ExecSpec {
        container_id: container.id.clone(),
        command,
        ..Default::default()
    };
    let mut session = runtime.exec(spec).await.expect("started");
    let waiting = tokio::spawn(async move { session.wait().await });
    node.kill_containerd();
    node.start_containerd();
    fs::write(node.path("run/shm").join(&sandbox.id).join("go"), "").expect("told to end");
    assert_eq!(waiting.await.expect("no panic").expect("it ended"), 5);
    runtime.remove_sandbox(&sandbox.id).await.expect("removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_whose_sandbox_dies_before_its_start_has_not_failed() {
    let (node, runtime, sandbox, _) = running_pod(Holder::Pause).await;
    let late = runtime
        .create_container(
            &sandbox,
            &container_spec("late", "true"),
            Default::default(),
        )
        .await
        .expect("created");
    kill(Pid::from_raw(sandbox.pid as i32), Signal::SIGKILL).expect("the pause process");
    eventually("the sandbox has died", async || {
        runtime.sandboxes().await.is_ok_and(|all| !all[0].ready)
    })
    .await;
    runtime
        .start_container(&late.id, Default::default(), Box::new(|| Ok(())))
        .await
        .expect_err("it has no namespaces to join");
    assert_eq!(runtime.container(&late.id).await.expect("state"), None);
    assert_eq!(
        fs::read_dir(node.path("pods/db/containers/late"))
            .expect("its directory")
            .count(),
        0
    );
    runtime.remove_sandbox(&sandbox.id).await.expect("removed");
}
