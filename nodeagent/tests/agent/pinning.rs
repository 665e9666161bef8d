//! Sandboxes without a pause container. Needs what `runtime.rs` needs.

use std::fs;

use keelson_wait::eventually;
use nodeagent_runtime::{PodDetails, Runtime, Sandbox, SandboxSpec};

use crate::support::{Holder, Node, container_spec, create_sandbox, exited, log_text, run};

const NAMESPACES: &str = "for kind in ipc uts net; do readlink /proc/self/ns/$kind; done";

async fn output(runtime: &Runtime, sandbox: &Sandbox, name: &str, script: &str) -> String {
    let container = run(runtime, sandbox, &container_spec(name, script)).await;
    log_text(&exited(runtime, &container.id).await)
}

fn of_node(kind: &str) -> String {
    format!(
        "{}\n",
        fs::read_link(format!("/proc/self/ns/{kind}"))
            .expect("a namespace")
            .display()
    )
}

async fn assert_nothing_is_left(node: &Node) {
    assert_eq!(node.ctr(&["containers", "list", "-q"]).expect("list"), "");
    for directory in ["run/namespaces", "run/netns", "run/shm", "cni-cache"] {
        assert_eq!(
            fs::read_dir(node.path(directory)).map_or(0, Iterator::count),
            0,
            "{directory}"
        );
    }
    let socket = node.options().endpoint.display().to_string();
    eventually("no shim is left", async || {
        crate::support::shims(&socket).is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_outlive_containers_and_the_agent_but_not_a_reboot() {
    let node = Node::start();
    let runtime = node.connect().await;
    let sysctls = [("net.ipv4.tcp_fin_timeout".to_owned(), "17".to_owned())].into();
    let sandbox = create_sandbox(
        &runtime,
        &SandboxSpec {
            sysctls,
            ..node.sandbox_spec("web")
        },
        Holder::Mounts,
    )
    .await;
    assert_eq!(node.ctr(&["tasks", "list", "-q"]).expect("list"), "");
    assert!(runtime.usage(&sandbox.cgroup_parent).is_some());

    let script =
        format!("echo $$ $(hostname) $(cat /proc/sys/net/ipv4/tcp_fin_timeout); {NAMESPACES}");
    let first = output(&runtime, &sandbox, "first", &script).await;
    assert!(first.starts_with("1 web 17\nipc:"), "{first}");
    assert!(
        !["ipc", "uts", "net"]
            .iter()
            .any(|kind| first.contains(&of_node(kind))),
        "{first}"
    );

    drop(runtime);
    let runtime = node.connect().await;
    assert_eq!(
        runtime.sandbox(&sandbox.id).await.expect("state").as_ref(),
        Some(&sandbox)
    );
    assert_eq!(output(&runtime, &sandbox, "second", &script).await, first);

    drop(runtime);
    nix::mount::umount(&node.path("run/namespaces").join(&sandbox.id).join("uts"))
        .expect("unmounted");
    let runtime = node.connect().await;
    assert!(
        !runtime
            .sandbox(&sandbox.id)
            .await
            .expect("state")
            .expect("known")
            .ready
    );
    runtime.remove_sandbox(&sandbox.id).await.expect("removed");
    assert_nothing_is_left(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_can_have_the_namespaces_of_the_node() {
    let node = Node::start();
    let runtime = node.connect().await;
    let spec = SandboxSpec {
        host_network: true,
        host_ipc: true,
        host_pid: true,
        ..node.sandbox_spec("host")
    };
    let sandbox = create_sandbox(&runtime, &spec, Holder::Mounts).await;
    let seen = output(
        &runtime,
        &sandbox,
        "main",
        &format!("{NAMESPACES}; readlink /proc/self/ns/pid"),
    )
    .await;
    assert_eq!(seen, ["ipc", "uts", "net", "pid"].map(of_node).concat());

    runtime.stop_sandbox(&sandbox.id).await.expect("stopped");
    assert!(
        !node
            .connect()
            .await
            .sandbox(&sandbox.id)
            .await
            .expect("state")
            .expect("known")
            .ready
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_sysctl_and_a_closed_gate_leave_nothing() {
    let node = Node::start();
    let runtime = node.connect().await;
    let sysctls = [("net.ipv4.tcp_fin_timeout".to_owned(), "soon".to_owned())].into();
    let details = PodDetails {
        may_omit_pause: true,
        ..PodDetails::default()
    };
    let created = runtime
        .create_sandbox(
            &SandboxSpec {
                sysctls,
                ..node.sandbox_spec("web")
            },
            details,
        )
        .await;
    assert!(
        created
            .expect_err("the kernel wants a number")
            .to_string()
            .contains("net.ipv4.tcp_fin_timeout")
    );

    let sandbox = create_sandbox(&runtime, &node.sandbox_spec("web"), Holder::Mounts).await;
    let container = runtime
        .create_container(
            &sandbox,
            &container_spec("main", "echo ran"),
            Default::default(),
        )
        .await
        .expect("created");
    let (inside, cgroup) = (runtime.clone(), sandbox.cgroup_parent.clone());
    let gate = move || {
        Err(format!(
            "in its cgroup: {}",
            inside.usage(&cgroup).is_some_and(|usage| usage.pids > 0)
        ))
    };
    let error = runtime
        .start_container(&container.id, Default::default(), Box::new(gate))
        .await
        .expect_err("it is closed");
    assert_eq!(error.to_string(), "in its cgroup: true");
    assert_eq!(runtime.container(&container.id).await.expect("state"), None);
    assert_eq!(log_text(&container), "");
    runtime.remove_sandbox(&sandbox.id).await.expect("removed");
    assert_nothing_is_left(&node).await;
}
