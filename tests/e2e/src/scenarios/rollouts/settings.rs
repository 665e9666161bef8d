//! Settings are applied once, reach machines that join later, and can always be undone. An
//! administrator sees every machine.

use keelson_harness::{Fleet, Machine, Result, eventually, program};

use super::{pod_limits, write};
use crate::scenarios::machines::{create, deployment, load_image, refused, until};
use crate::scenarios::operations::{assert_refused, path};

const TOKEN: &str = "a-token-for-servers-only";
const SETTINGS: &str = "apiserver: {token-auth-file: tokens.csv}\nnodeagent: {max-pods: 50}\n";

fn apply(server: &Machine, config: &str, flags: &[&str]) -> Result<String> {
    write(server, "settings/config.yaml", config)?;
    wait_for_rest(server)?;
    server.keelson(
        "config",
        &[&["apply", &path(server, "settings")], flags].concat(),
    )
}

/// Waits until no machine is catching up.
fn wait_for_rest(server: &Machine) -> Result<()> {
    eventually("all machines rest", || {
        match server.keelson("status", &["--cluster"])? {
            status
                if ["changing", "under way", "passed over"]
                    .iter()
                    .any(|it| status.contains(it)) =>
            {
                Err(status.into())
            }
            _ => Ok(()),
        }
    })
}

pub fn story(_: &Fleet, [alpha, beta, worker]: &mut [Machine; 3]) -> Result<()> {
    alpha.start("up --node-name=alpha")?;
    write(alpha, "settings/tokens.csv", &format!("{TOKEN},ada,1\n"))?;
    write(
        alpha,
        "settings/manifests/shop.yaml",
        "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}",
    )?;
    apply(alpha, SETTINGS, &[])?;
    let shop =
        || alpha.kubectl("get namespace shop --output=jsonpath={.metadata.uid}{.status.phase}");
    let first_shop = eventually("the manifest is applied", shop)?;

    write(
        beta,
        "etc/keelson/config.yaml",
        "nodeagent: {max-pods: 70}\nscheduler: {v: 3}",
    )?;
    beta.join(alpha, "server")?;
    assert!(
        beta.keelson("config", &[])?
            .contains("cluster-settings/tokens.csv"),
        "a server starts with the settings"
    );
    worker.join(alpha, "worker")?;
    until(1, "alpha=50 beta=70 worker=50", || pod_limits(alpha))?;
    worker.shell(&format!(
        "! grep -r -e {TOKEN} -e shop {}",
        path(worker, "etc/keelson/cluster-settings")
    ))?;
    until(
        1,
        "scheduler.v differs: one value on beta; unset on alpha",
        || alpha.keelson("status", &[]),
    )?;
    wait_for_rest(alpha)?;
    from_a_kubeconfig(alpha)?;

    // The servers take these settings. The worker's own file has no flag that hides their mistake.
    for server in [&alpha, &beta] {
        write(
            server,
            "etc/keelson/config.yaml.d/own.yaml",
            "nodeproxy: {no-such-flag: null}",
        )?;
    }
    write(alpha, "settings/manifests/shop.yaml", "")?;
    refused(apply(alpha, SETTINGS, &[]), "Namespace shop");
    let mistake = "nodeagent: {max-pods: 40}\nnodeproxy: {no-such-flag: 1}";
    refused(
        apply(alpha, mistake, &["--prune"]),
        "gone back, because worker",
    );
    until(1, "alpha=50 beta=70 worker=50", || pod_limits(alpha))?;
    assert_eq!(
        shop()?,
        first_shop,
        "a rollout that goes back deletes nothing"
    );
    no_pod_pays_for_a_threshold(alpha, beta, worker)?;

    apply(alpha, &SETTINGS.replace("50", "60"), &["--prune"])?;
    until(0, "shop", || alpha.kubectl("get namespaces"))?;
    beta.keelson("config", &["export", &path(beta, "exported")])?;
    assert!(std::fs::read_to_string(path(beta, "exported/config.yaml"))?.contains("max-pods: 60"));
    refused(
        apply(alpha, "nodeagent: {max-pods: 0}", &[]),
        "the node alpha has no allocatable pods",
    );
    beta.keelson("config", &["undo"])?;
    until(1, "alpha=50 beta=70 worker=50", || pod_limits(alpha))?;
    refused(alpha.keelson("config", &["undo"]), "has gone back already");
    Ok(())
}

/// Only the worker takes the threshold, and the pod that it would evict.
fn no_pod_pays_for_a_threshold(alpha: &Machine, beta: &Machine, worker: &Machine) -> Result<()> {
    for server in [alpha, beta] {
        write(
            server,
            "etc/keelson/config.yaml.d/own.yaml",
            "nodeagent: {eviction-soft: null, eviction-soft-grace-period: null}",
        )?;
    }
    load_image(worker)?;
    let mut web = deployment(1);
    web["spec"]["template"]["spec"]["nodeName"] = "worker".into();
    create(alpha, &web)?;
    alpha.kubectl("rollout status deployment web --timeout=120s")?;
    let pods = || alpha.kubectl("get pods --output=jsonpath={..containerID}{..phase}");
    let before = pods()?;
    let typo = "nodeagent: {eviction-soft: memory.available<900000Gi, eviction-soft-grace-period: memory.available=0s}";
    refused(
        apply(alpha, typo, &["--prune"]),
        "the node worker has MemoryPressure",
    );
    assert_eq!(pods()?, before);
    Ok(())
}

fn from_a_kubeconfig(server: &Machine) -> Result<()> {
    write(server, "admin", &server.keelson("kubeconfig", &[])?)?;
    write(
        server,
        "tenant",
        &server.keelson("kubeconfig", &["--user=tenant"])?,
    )?;
    server.kubectl("create clusterrolebinding tenant --user=tenant --clusterrole=admin")?;
    let keelson = |user: &str, words: &str| {
        let (binary, nowhere, kubeconfig) = (
            program("keelson")?,
            path(server, "nowhere"),
            path(server, user),
        );
        server.shell(&format!(
            "KEELSON_ROOT={nowhere} '{}' {words} --kubeconfig={kubeconfig}",
            binary.display()
        ))
    };
    assert_refused(keelson("tenant", "logs --machine=worker"), "forbidden");
    until(
        1,
        "max-pods differs: one value on alpha, worker; one value on beta",
        || keelson("admin", "status --cluster"),
    )?;
    until(1, "nodeagent-worker", || {
        keelson("admin", "status --machine=worker")
    })?;
    let logs = keelson("admin", "logs nodeagent --tail=1 --cluster")?;
    assert_eq!(
        Vec::from_iter(logs.lines().filter_map(|line| line.split(" | ").next())),
        ["alpha", "beta", "worker"]
    );
    let archive = path(server, "support.tar.gz");
    keelson("admin", &format!("support {archive} --machine=worker"))?;
    assert!(
        server
            .shell(&format!(
                "tar -xzOf {archive} --wildcards '*/machines/worker/doctor.txt'"
            ))?
            .contains("cgroup")
    );
    Ok(())
}
