//! Certificates are revoked, and people log in.

use keelson_harness::{Background, Machine, Result, Scenario};

use crate::scenarios::World;
use crate::scenarios::machines::{on_machines, refused, until};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart(
    "revoked-certificates",
    revoked_certificates,
)];

/// On a cluster without anonymous requests, which `up` and `join` must not need.
fn revoked_certificates() -> Result<()> {
    on_machines(["alpha", "beta"], |_, [server, worker]| {
        server.start("up --flag=apiserver=--anonymous-auth=false --flag=apiserver=--enable-bootstrap-token-auth")?;
        let invitation = server.invitation("worker")?;
        worker.start(&invitation)?;
        let oidc = server.keelson(
            "kubeconfig",
            &[
                "--oidc-issuer-url=https://issuer.invalid",
                "--oidc-client-id=app",
            ],
        )?;
        assert!(
            oidc.contains("- --oidc-client-id=app") && !oidc.contains("client-key"),
            "{oidc}"
        );
        let anonymous = kubeconfig(server, "oidc", &oidc)?;
        let join_token = invitation.rsplit(' ').next().unwrap_or_default();
        is_shut_out(
            server,
            &format!("--kubeconfig={anonymous} --token={join_token}"),
        );
        of_users(server)?;
        of_a_node(server, worker)
    })
}

/// Returns its path.
fn kubeconfig(server: &Machine, name: &str, text: &str) -> Result<String> {
    let file = server.cluster.root().join(name);
    std::fs::write(&file, text)?;
    Ok(file.display().to_string())
}

#[track_caller]
fn is_shut_out(server: &Machine, flags: &str) {
    let said = format!(
        "{:?}",
        server.kubectl(&format!("get --raw=/api/v1/pods {flags}"))
    );
    assert!(said.contains("Unauthorized"), "{said}");
}

fn is_shut_out_of_the_agent(server: &Machine, kubeconfig: &str) -> Result<()> {
    let pods = format!("get --raw=/pods --server=https://{}:10250", server.address);
    server.kubectl(&pods)?;
    let said = format!(
        "{:?}",
        server.kubectl(&format!("{pods} --kubeconfig={kubeconfig}"))
    );
    assert!(said.contains("Forbidden (user=ada"), "{said}");
    Ok(())
}

fn of_users(server: &Machine) -> Result<()> {
    let issue = |name| {
        kubeconfig(
            server,
            name,
            &server.keelson("kubeconfig", &["--user=ada", "--group=system:masters"])?,
        )
    };
    let works = |file: &str| server.kubectl(&format!("get nodes --kubeconfig={file}"));
    let (laptop, desktop) = (issue("laptop")?, issue("desktop")?);
    let watch: Background = server.within(|| {
        server
            .cluster
            .kubectl()?
            .background(&format!("get nodes --watch --kubeconfig={laptop}"))
    })?;
    watch.until("beta")?;
    server.keelson("certs", &["revoke", "--file", &laptop])?;
    is_shut_out(server, &format!("--kubeconfig={laptop}"));
    let state = format!("/proc/{}/status", watch.pid());
    until(1, "zombie", || Ok(std::fs::read_to_string(&state)?))?;
    works(&desktop)?;
    is_shut_out_of_the_agent(server, &laptop)?;

    // Ada makes a token, and with that another one.
    server.kubectl("create clusterrolebinding robot --clusterrole=cluster-admin --serviceaccount=default:default")?;
    let token = |credentials: &str| -> Result<String> {
        let token = server.kubectl(&format!(
            "create token default --duration=87600h {credentials}"
        ))?;
        let ca = server.cluster.configuration().join("pki/ca.crt");
        let place = format!(
            "--server=https://{}:6443 --certificate-authority={}",
            server.address,
            ca.display()
        );
        Ok(format!(
            "--kubeconfig=/dev/null {place} --token={}",
            token.trim()
        ))
    };
    let (adas, administrators) = (token(&format!("--kubeconfig={desktop}"))?, token("")?);
    let inherited = token(&adas)?;
    server.kubectl(&format!("get nodes {inherited}"))?;

    refused(
        server.keelson("certs", &["revoke", "--user=Ada"]),
        r#"did you mean "ada""#,
    );
    refused(
        server.keelson("certs", &["revoke", "--node=betta"]),
        "nothing was revoked",
    );
    server.keelson("certs", &["revoke", "--user=ada"])?;
    for credentials in [&format!("--kubeconfig={desktop}"), &adas, &inherited] {
        is_shut_out(server, credentials);
    }
    for credentials in [
        administrators,
        token(&format!("--kubeconfig={}", issue("new")?))?,
    ] {
        server.kubectl(&format!("get nodes {credentials}"))?;
    }
    // At the start of a line: a key's hash may have these letters too.
    until(2, "\nada ", || {
        server.keelson("certs", &["revoke", "--list"])
    })?;
    server.keelson("certs", &["revoke", "--undo", "--user=ada"])?;
    works(&laptop)?;

    server.suspend("apiserver")?;
    let unconfirmed = server.keelson("certs", &["revoke", "--user=bob"]);
    server.resume()?;
    refused(unconfirmed, "its API server does not respond");

    refused(
        server.keelson(
            "certs",
            &["revoke", "--user=system:kube-scheduler", "--force"],
        ),
        "own component",
    );
    refused(
        server.keelson("certs", &["revoke", "--user=kubernetes-admin"]),
        "lock out",
    );
    let old = kubeconfig(server, "old", &server.keelson("kubeconfig", &[])?)?;
    server.keelson("certs", &["revoke", "--user=kubernetes-admin", "--force"])?;
    is_shut_out(server, &format!("--kubeconfig={old}"));
    server.kubectl("get nodes").map(drop)
}

fn of_a_node(server: &Machine, worker: &Machine) -> Result<()> {
    // What a thief would have copied from the machine.
    let pki = worker.cluster.configuration().join("pki");
    let copy = |file| kubeconfig(server, file, &std::fs::read_to_string(pki.join(file))?);
    let ca = server.cluster.configuration().join("pki/ca.crt");
    let stolen = format!(
        "--kubeconfig=/dev/null --server=https://{}:6443 --certificate-authority={} --client-certificate={} --client-key={}",
        server.address,
        ca.display(),
        copy("beta.crt")?,
        copy("beta.key")?
    );
    server.kubectl(&format!("get node beta {stolen}"))?;
    server.keelson("node", &["remove", "beta"])?;
    is_shut_out(server, &stolen);

    // The name joins again, and the old certificate still opens nothing, nor gets a new one.
    until(0, "nodeagent", || Ok(worker.cluster.processes()?.concat()))?;
    worker.keelson("down", &["--purge"])?;
    worker.join(server, "worker")?;
    is_shut_out(server, &stolen);
    worker.keelson("certs", &["renew"])?;
    for file in ["beta.crt", "beta.key"] {
        std::fs::copy(server.cluster.root().join(file), pki.join(file))?;
    }
    let said = format!("{:?}", worker.keelson("certs", &["renew"]));
    assert!(said.contains("has been revoked"), "{said}");

    // A machine that runs on after a revocation comes back by a join.
    server.keelson("certs", &["revoke", "--node=beta"])?;
    let renewed = || {
        server.kubectl(
            "get lease beta --namespace=kube-node-lease --output=jsonpath={.spec.renewTime}",
        )
    };
    let before = renewed()?;
    worker.join(server, "worker")?;
    until(0, &before, renewed)
}
