//! Revocations that came after a backup outlive its restore, whichever store has them.

use keelson_harness::{Machine, Result, eventually};
use nix::sys::signal::Signal;

use super::{Safe, assert_says};
use crate::scenarios::machines::{on_machines, until};

const WIREGUARD_KEY: &str = "keelson.dev/wireguard";
const USERS: [&str; 5] = ["ada", "bob", "cyd", "dan", "eve"];

pub fn of_every_surviving_store() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [first, second, third]| {
        let safe = Safe::new()?;
        let revoke = |server: &Machine, user: &str| {
            safe.keelson(server, &format!("certs revoke --user {user}"))
        };
        first.up()?;
        issue_certificates(&safe, first)?;
        safe.back_up(first, "all")?;

        // The stopped store has the revocations. The administrator's certificate in the backup is
        // among them.
        revoke(first, "ada")?;
        revoke(first, "kubernetes-admin --force")?;
        first.keelson("down", &[])?;
        forget_copy(first)?;
        assert_says(
            &safe.restore(first, "all", "--replace")?,
            &["after the backup stay: ada, kubernetes-admin."],
        );
        assert_eq!(admitted(&safe, first)?, ["bob", "cyd", "dan", "eve"]);
        first.kubectl("get nodes")?;

        // The store is lost, and the machine has its copy of the list.
        revoke(first, "bob")?;
        first.keelson("down", &[])?;
        first.shell(&format!(
            "rm -r {}/var/lib/keelson/store/*",
            first.cluster.root().display()
        ))?;
        safe.restore(first, "all", "--replace")?;
        assert_eq!(admitted(&safe, first)?, ["cyd", "dan", "eve"]);

        // A server that runs is asked, although its store listens only on loopback.
        revoke(first, "cyd")?;
        safe.restore(second, "all", "--force --node-name=beta")?;
        assert_eq!(admitted(&safe, second)?, ["dan", "eve"]);
        until(1, "this server is superseded", || {
            Ok(format!("{:?}", first.keelson("status", &[])))
        })?;

        // A server that was off during the restore brings its revocations when it joins.
        revoke(second, "dan --force")?;
        second.keelson("down", &[])?;
        forget_copy(second)?;
        first.keelson("down", &[])?;
        safe.restore(first, "all", "--replace")?;
        assert_eq!(admitted(&safe, first)?, ["dan", "eve"]);
        assert_says(&second.join(first, "server")?, &["and has them now: dan."]);
        assert_eq!(admitted(&safe, second)?, ["eve"]);
        until(0, "dan", || Ok(admitted(&safe, first)?.join(" ")))?;

        // Where no supervisor tells the list, as in an earlier release, the restore reads the store
        // of several servers itself.
        safe.back_up(first, "later")?;
        revoke(first, "eve")?;
        let signal = |signal| {
            [&*first, second]
                .iter()
                .try_for_each(|server| server.signal("supervisor", signal))
        };
        signal(Signal::SIGSTOP)?;
        let restored = safe.restore(third, "later", "--force --node-name=gamma");
        signal(Signal::SIGCONT)?;
        assert_says(&restored?, &["stay: eve."]);
        assert_eq!(admitted(&safe, third)?, [""; 0]);
        Ok(())
    })
}

/// A snapshot's restore and a recovery keep revocations too, a witness counts as a surviving store,
/// and a node stays out of the mesh.
pub fn of_nodes_and_from_witnesses() -> Result<()> {
    on_machines(
        ["alpha", "beta", "gamma"],
        |_, [server, worker, witness]| {
            let safe = Safe::new()?;
            let store = server.cluster.root().join("var/lib/keelson/store");
            let annotations =
                || server.kubectl("get node beta --output=jsonpath={.metadata.annotations}");
            let assert_is_shut_out = || -> Result<()> {
                assert!(!annotations()?.contains(WIREGUARD_KEY));
                let pki = worker
                    .cluster
                    .root()
                    .join("etc/keelson/pki")
                    .display()
                    .to_string();
                let request = format!(
                    "--cacert ca.crt --cert beta.crt --key beta.key https://{}:6443/api",
                    server.address
                );
                assert_says(
                    &worker.shell(&format!("cd {pki}; curl -sS --noproxy '*' {request}"))?,
                    &["Unauthorized"],
                );
                Ok(())
            };
            let lose_store = || -> Result<()> {
                server.keelson("down", &[])?;
                server
                    .shell(&format!("rm -r {}/*", store.display()))
                    .map(drop)
            };
            server.start("up --encrypt-network")?;
            worker.join(server, "worker")?;
            until(1, WIREGUARD_KEY, annotations)?;
            issue_certificates(&safe, server)?;
            safe.back_up(server, "alone")?;
            safe.keelson(server, "store snapshot save $SAFE/snapshot")?;

            // The store is moved away before a snapshot is restored, so only the machine's copy has
            // the list.
            safe.keelson(server, "certs revoke --user ada")?;
            safe.keelson(server, "certs revoke --node beta")?;
            lose_store()?;
            let member = format!("--name=member-1 --data-dir={}/member-1", store.display());
            let members = "--initial-cluster=member-1=https://127.0.0.1:2479";
            safe.keelson(
                server,
                &format!("store snapshot restore $SAFE/snapshot {member} {members}"),
            )?;
            server.up()?;
            assert_eq!(admitted(&safe, server)?, ["bob", "cyd", "dan", "eve"]);
            assert_is_shut_out()?;

            // The member that is recovered lacks the last revocation.
            server.keelson("down", &[])?;
            server.shell(&safe.expand(&format!("cp -a {} $SAFE/lagging", store.display())))?;
            server.up()?;
            safe.keelson(server, "certs revoke --user bob")?;
            lose_store()?;
            server.shell(&safe.expand(&format!("cp -a $SAFE/lagging/* {}", store.display())))?;
            server.keelson("store", &["recover", "--others-are-gone"])?;
            server.up()?;
            assert_eq!(admitted(&safe, server)?, ["cyd", "dan", "eve"]);

            // Only the witness has the list, and it runs.
            witness.join_as_witness(server)?;
            safe.back_up(server, "with-witness")?;
            safe.keelson(server, "certs revoke --user cyd")?;
            lose_store()?;
            forget_copy(server)?;
            assert_says(
                &safe.restore(server, "with-witness", "--replace")?,
                &["stay: cyd."],
            );
            assert_eq!(admitted(&safe, server)?, ["dan", "eve"]);

            // The witness is off during the restore. The revoked node renews its certificate before
            // the witness brings the list.
            witness.join_as_witness(server)?;
            witness.keelson("down", &[])?;
            lose_store()?;
            forget_copy(server)?;
            safe.restore(server, "alone", "--replace")?;
            assert_eq!(admitted(&safe, server)?, USERS);
            eventually("the node has a new certificate", || {
                worker.keelson("certs", &["renew"])
            })?;
            until(1, WIREGUARD_KEY, annotations)?;
            witness.join_as_witness(server)?;
            assert_eq!(admitted(&safe, server)?, ["dan", "eve"]);
            assert_is_shut_out()
        },
    )
}

fn issue_certificates(safe: &Safe, server: &Machine) -> Result<()> {
    for user in USERS {
        std::fs::write(
            safe.expand(&format!("$SAFE/{user}")),
            server.keelson("kubeconfig", &["--user", user])?,
        )?;
    }
    Ok(())
}

fn forget_copy(server: &Machine) -> Result<String> {
    server.shell(&format!(
        "rm -f {}/var/lib/keelson/revoked-certificates.json",
        server.cluster.root().display()
    ))
}

/// Returns the users whose certificates the server accepts.
fn admitted(safe: &Safe, server: &Machine) -> Result<Vec<&'static str>> {
    let mut admitted = Vec::new();
    for user in USERS {
        let line = format!(
            "kubectl --kubeconfig=$SAFE/{user} --server=https://127.0.0.1:6443 auth whoami 2>&1 || true"
        );
        let said = server.shell(&safe.expand(&line))?;
        if said.contains("system:authenticated") {
            admitted.push(user);
        } else {
            assert_says(&said, &["Unauthorized"]);
        }
    }
    Ok(admitted)
}
