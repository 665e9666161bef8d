//! Ends the old cluster's containers as its kubelet would: each with its `preStop` hook, its stop
//! signal and its pod's grace period, which the kubelet has noted in the container's annotations.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ContainerPort, HTTPGetAction, LifecycleHandler};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_machine::host::containers;
use keelson_process::BoxError;
use keelson_terminal::{Error, Result, output, retry};
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::cri::{Container, Runtime};
use crate::import::object::CONTROL_PLANE;

/// The cgroups of a kubelet's pods, with the drivers cgroupfs and systemd.
const POD_GROUPS: [&str; 2] = ["kubepods", "kubepods.slice"];
/// Seconds, as a pod has them by default.
pub const USUAL_GRACE: u32 = 30;
/// A container gets these seconds after its signal, even if its hook has used up the grace period.
const MIN_GRACE: u64 = 2;
/// containerd gets this long for a call, beside the time that the call gives to the container.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);
/// The largest pipe that Linux allows by default.
const PIPE_SIZE: i32 = 1 << 20;

/// Stops what containerd can stop, and leaves the others to [`end_the_rest`].
pub async fn stop_in_order(socket: &Path, grace: Option<u32>) {
    let listed = timeout(CALL_TIMEOUT, async {
        enlarge_log_pipe(socket).await;
        let runtime = Runtime::connect(socket).await?;
        Ok::<_, BoxError>((runtime.running_containers().await?, runtime))
    });
    let (mut all, runtime) = match listed.await.unwrap_or_else(|late| Err(late.into())) {
        Ok(listed) => listed,
        Err(error) => {
            return output::warn(format_args!(
                "Warning: no preStop hooks run, because containerd fails: {error}"
            ));
        }
    };
    // Hooks may still read from kubeadm's control plane.
    all.retain(|it| {
        label(it, "pod.namespace") != "kube-system"
            || !CONTROL_PLANE.contains(&label(it, "container.name"))
    });
    futures::future::join_all(all.iter().map(|it| stop(&runtime, it, grace))).await;
}

/// k3s copies containerd's log out of a pipe. While k3s is suspended, a full pipe would halt
/// containerd.
async fn enlarge_log_pipe(socket: &Path) {
    let stream = tokio::net::UnixStream::connect(socket).await.ok();
    let pid = stream.and_then(|stream| stream.peer_cred().ok()?.pid());
    let log = pid.map(|pid| format!("/proc/{pid}/fd/2"));
    if let Some(log) = log.and_then(|log| File::open(log).ok()) {
        // It fails if the log is no pipe.
        let _ = fcntl(&log, FcntlArg::F_SETPIPE_SZ(PIPE_SIZE));
    }
}

fn label<'a>(container: &'a Container, name: &str) -> &'a str {
    let value = container.labels.get(&format!("io.kubernetes.{name}"));
    value.map_or("", String::as_str)
}

fn annotation<T: DeserializeOwned>(container: &Container, name: &str) -> Option<T> {
    let json = container
        .annotations
        .get(&format!("io.kubernetes.{name}"))?;
    serde_json::from_str(json).ok()
}

async fn stop(runtime: &Runtime, container: &Container, grace: Option<u32>) {
    let grace = grace.or(annotation(container, "pod.terminationGracePeriod"));
    let (grace, began) = (
        Duration::from_secs(grace.unwrap_or(USUAL_GRACE).into()),
        Instant::now(),
    );
    if let Some(hook) = annotation(container, "container.preStopHandler") {
        let outcome = timeout(grace, run_hook(runtime, container, hook, grace)).await;
        if let Err(error) = outcome.unwrap_or_else(|late| Err(late.into())) {
            let (namespace, pod) = (
                label(container, "pod.namespace"),
                label(container, "pod.name"),
            );
            output::warn(format_args!(
                "Warning: a preStop hook of {namespace}/{pod} has failed: {error}"
            ));
        }
    }
    let left = grace
        .saturating_sub(began.elapsed())
        .as_secs()
        .max(MIN_GRACE);
    let stopped = runtime.stop(container.id.clone(), left.cast_signed());
    let _ = timeout(Duration::from_secs(left) + CALL_TIMEOUT, stopped).await;
}

async fn run_hook(
    runtime: &Runtime,
    container: &Container,
    hook: LifecycleHandler,
    grace: Duration,
) -> Result<(), BoxError> {
    if let Some(command) = hook.exec.and_then(|exec| exec.command) {
        runtime
            .exec(container.id.clone(), command, grace.as_secs().cast_signed())
            .await?;
    } else if let Some(sleep) = hook.sleep {
        tokio::time::sleep(Duration::from_secs(sleep.seconds.unsigned_abs())).await;
    } else if let Some(get) = hook.http_get {
        let address = runtime.address(container.sandbox_id.clone()).await?;
        // As the kubelet, it checks no certificate of a pod.
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_danger_accept_invalid_certs(true);
        let mut request = client.build()?.get(url(container, &get, &address)?);
        for header in get.http_headers.unwrap_or_default() {
            request = request.header(header.name, header.value);
        }
        request.send().await?;
    }
    Ok(())
}

fn url(container: &Container, get: &HTTPGetAction, address: &str) -> Result<String, BoxError> {
    let port = match &get.port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let ports: Vec<ContainerPort> =
                annotation(container, "container.ports").unwrap_or_default();
            let named = ports.iter().find(|port| port.name.as_ref() == Some(name));
            named
                .ok_or("the container has no port of that name")?
                .container_port
        }
    };
    let host = match get.host.as_deref().unwrap_or(address) {
        "" => "127.0.0.1".to_owned(),
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    let scheme = get.scheme.as_deref().unwrap_or("HTTP");
    let path = get
        .path
        .as_deref()
        .unwrap_or_default()
        .trim_start_matches('/');
    Ok(format!("{scheme}://{host}:{port}/{path}"))
}

/// Sends SIGTERM to the containers that still run, kills them after `grace` seconds, and fails if
/// a process stays.
pub async fn end_the_rest(grace: Option<u32>) -> Result<()> {
    for group in POD_GROUPS {
        terminate(group);
        let is_empty = async || {
            containers::processes_in(group)
                .is_empty()
                .then_some(())
                .ok_or(())
        };
        let grace = Duration::from_secs(grace.unwrap_or(USUAL_GRACE).into());
        let _ = retry(grace, POLL, is_empty).await;
        let left = containers::kill_all(group).await;
        if !left.is_empty() {
            return Err(
                Error::new(format!("the processes {left:?} of the old pods do not end"))
                    .hint("reboot the machine, and type the command again"),
            );
        }
    }
    Ok(())
}

fn terminate(group: &str) {
    let all = containers::processes_in(group);
    let parent_of = |pid: &i32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        parent.trim().parse::<i32>().ok()
    };
    // As with a kubelet, only a container's first process gets the signal. A script would take its
    // child's end for a finished step.
    let is_first =
        |pid: &&i32| **pid > 0 && parent_of(pid).is_some_and(|it| all.binary_search(&it).is_err());
    for pid in all.iter().filter(is_first) {
        // An API server has nothing to save, and would wait for its etcd, which ends beside it.
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let signal = match name.trim() {
            "kube-apiserver" => Signal::SIGKILL,
            _ => Signal::SIGTERM,
        };
        let _ = kill(Pid::from_raw(*pid), signal);
    }
}
