//! Certificates grow old and the CA is changed, on two servers and a worker, and nothing notices.

use std::fs;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_harness::{Fleet, Machine, Result, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use serde_json::json;

use super::{MAPS, SECRETS, assert_refused, call, load_image, path, pids, start_pod};

fn pki(machine: &Machine, file: &str) -> Result<String> {
    Ok(fs::read_to_string(
        machine.cluster.configuration().join("pki").join(file),
    )?)
}

/// Replaces a node's certificate by one that has most of its life behind it, and returns that.
fn age(server: &Machine, machine: &Machine, node: &str) -> Result<String> {
    let issuer = Issuer::from_ca_cert_pem(
        &pki(server, "ca.crt")?,
        KeyPair::from_pem(&pki(server, "ca.key")?)?,
    )?;
    let mut old = CertificateParams::new([machine.address.clone()])?;
    old.distinguished_name
        .push(DnType::CommonName, format!("system:node:{node}"));
    old.distinguished_name
        .push(DnType::OrganizationName, "system:nodes");
    old.not_after = rcgen::date_time_ymd(i32::from(jiff::Zoned::now().year()) + 2, 1, 1);
    let old = old
        .signed_by(
            &KeyPair::from_pem(&pki(machine, &format!("{node}.key"))?)?,
            &issuer,
        )?
        .pem();
    fs::write(path(machine, "old.crt"), &old)?;
    fs::rename(
        path(machine, "old.crt"),
        path(machine, &format!("etc/keelson/pki/{node}.crt")),
    )?;
    Ok(old)
}

/// A step returns when every object that holds a copy of the CA has what the files have. So has
/// each server's kubeconfig.
fn assert_copies_follow(servers: [&Machine; 2]) -> Result<()> {
    let (server, bundle) = (servers[0], pki(servers[0], "ca.crt")?);
    let encoded = BASE64_STANDARD.encode(&bundle);
    for (map, field, expected) in [
        ("default/configmaps/kube-root-ca.crt", "ca.crt", &bundle),
        (
            "kube-system/configmaps/extension-apiserver-authentication",
            "client-ca-file",
            &bundle,
        ),
        (
            "kube-system/configmaps/extension-apiserver-authentication",
            "requestheader-client-ca-file",
            &bundle,
        ),
        ("default/secrets/token", "ca.crt", &encoded),
    ] {
        assert_eq!(
            call(server, "GET", &format!("/api/v1/namespaces/{map}"), None)?["data"][field],
            **expected,
            "{map}"
        );
    }
    let info = call(
        server,
        "GET",
        "/api/v1/namespaces/kube-public/configmaps/cluster-info",
        None,
    )?;
    let line = format!("certificate-authority-data: {encoded}\n");
    assert!(
        info["data"]["kubeconfig"]
            .as_str()
            .is_some_and(|text| text.contains(&line)),
        "{info}"
    );
    for server in servers {
        assert!(
            fs::read_to_string(server.cluster.configuration().join("admin.kubeconfig"))?
                .contains(&line)
        );
    }
    Ok(())
}

/// Settings that do not work are taken back to copies of the files that flags name. The CA must not
/// be taken back with them.
fn a_failed_change_does_not_bring_the_old_ca_back(server: &Machine, flags: &str) -> Result<()> {
    let policy = path(server, "no-policy.yaml");
    fs::write(&policy, "kind: None")?;
    let refused = server.start(&format!(
        "up {flags} --flag=apiserver=--audit-policy-file={policy}"
    ));
    assert_refused(refused, "the previous settings are in force again");
    let published = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let settings = fs::read_to_string(server.cluster.configuration().join("cluster.json"))?;
    assert!(!settings.contains("last-good/"), "{settings}");
    assert_eq!(
        call(server, "GET", published, None)?["data"]["requestheader-client-ca-file"],
        pki(server, "ca.crt")?
    );
    Ok(())
}

pub fn renewed_and_of_another_ca() -> Result<()> {
    let fleet = Fleet::new()?;
    let (first, second, worker) = (
        fleet.machine("alpha")?,
        fleet.machine("beta")?,
        fleet.machine("gamma")?,
    );
    first.up()?;
    let own_ca = format!(
        "--requestheader-client-ca-file={}",
        path(&first, "etc/keelson/pki/ca.crt")
    );
    let flags = format!("--flag=apiserver=--enable-bootstrap-token-auth --flag=apiserver={own_ca}");
    first.start(&format!("up {flags}"))?;
    let annotations = json!({ "kubernetes.io/service-account.name": "default" });
    let token = json!({ "metadata": { "name": "token", "annotations": annotations }, "type": "kubernetes.io/service-account-token" });
    call(&first, "POST", SECRETS, Some(token))?;
    second.join(&first, "server")?;
    worker.join(&first, "worker")?;
    assert_eq!(
        pki(&second, "encryption.json")?,
        pki(&first, "encryption.json")?
    );
    assert!(
        ["keyring.json", "encryption.json"]
            .iter()
            .all(|file| pki(&worker, file).is_err()),
        "workers get no keys"
    );
    let kubectl = first.cluster.kubectl()?;
    let watch = first.within(|| kubectl.background("get configmaps --watch"))?;
    watch.until("kube-root-ca.crt")?;
    let before = [pids(&first)?, pids(&second)?, pids(&worker)?];

    let aged = [
        (&second, age(&first, &second, "beta")?),
        (&worker, age(&first, &worker, "gamma")?),
    ];
    for (machine, old) in aged {
        eventually("an old certificate is renewed", || {
            if pki(machine, &format!("{}.crt", machine.name))? == old {
                Err(machine.name.clone().into())
            } else {
                Ok(())
            }
        })?;
    }

    assert_refused(
        first.keelson("certs", &["ca", "retire"]),
        "keelson certs ca add",
    );
    assert_refused(worker.keelson("certs", &["ca", "add"]), "is a worker");
    let old_ca = pki(&first, "ca.crt")?;
    first.keelson("certs", &["ca", "add"])?;
    assert_copies_follow([&first, &second])?;
    // The first signing key goes on sealing the step that was just stored.
    second.keelson("keys", &["rotate", "signing"])?;
    // It trusts both, and its own certificate is of the old one.
    let between = path(&first, "between.kubeconfig");
    fs::write(&between, first.keelson("kubeconfig", &[])?)?;
    let by_the_old_ca =
        || first.within(|| kubectl.run(&format!("get --raw=/api/v1/nodes --kubeconfig={between}")));
    second.keelson("certs", &["ca", "switch"])?;
    assert_copies_follow([&second, &first])?;
    by_the_old_ca()?;
    first.keelson("certs", &["ca", "retire"])?;
    assert_copies_follow([&first, &second])?;
    assert!(by_the_old_ca().is_err(), "the old CA counts no more");
    let new_ca = pki(&first, "ca.crt")?;
    assert!(
        !new_ca.contains(&old_ca)
            && pki(&worker, "ca.crt")? == new_ca
            && pki(&second, "ca.crt")? == new_ca
    );
    assert!(!worker.keelson("certs", &[])?.contains("unknown"));

    call(
        &second,
        "POST",
        MAPS,
        Some(json!({ "metadata": { "name": "afterwards" } })),
    )?;
    watch.until("afterwards")?;
    assert_eq!(
        [pids(&first)?, pids(&second)?, pids(&worker)?],
        before,
        "no process was started anew"
    );

    // The processes that keep running have to make new connections now.
    for (machine, process) in [
        (&first, "apiserver"),
        (&second, "apiserver"),
        (&second, "raftstore-beta"),
    ] {
        kill(
            Pid::from_raw(machine.cluster.pid_of(process)?),
            Signal::SIGKILL,
        )?;
    }
    load_image(&worker)?;
    start_pod(&first, "gamma")?;
    eventually("pods know the new CA", || {
        let seen = first.within(|| {
            kubectl.run("exec steady -- cat /var/run/secrets/kubernetes.io/serviceaccount/ca.crt")
        })?;
        if seen.trim() == new_ca.trim() {
            Ok(())
        } else {
            Err(seen.into())
        }
    })?;
    eventually("every process is ready, the gateway too", || {
        worker.keelson("status", &[])
    })?;
    fleet.machine("delta")?.join(&second, "worker")?;
    a_failed_change_does_not_bring_the_old_ca_back(&first, &flags)
}
