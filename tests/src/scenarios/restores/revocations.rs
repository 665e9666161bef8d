//! Revocations that came after a backup outlive its restore, whichever store has them.

use nix::sys::signal::Signal;

use super::{Safe, assert_says};
use crate::harness::{Machine, Result};
use crate::scenarios::machines::{on_machines, until};

const USERS: [&str; 5] = ["ada", "bob", "cyd", "dan", "eve"];

pub fn of_every_surviving_store() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [first, second, third]| {
        let safe = Safe::new()?;
        let revoke = |server: &Machine, user: &str| safe.keelson(server, &format!("certs revoke --user {user}"));
        let forget_copy = |server: &Machine| {
            server.shell(&format!("rm {}/var/lib/keelson/revoked-certificates.json", server.cluster.root().display()))
        };
        first.up()?;
        for user in USERS {
            std::fs::write(safe.expand(&format!("$SAFE/{user}")), first.keelson("kubeconfig", &["--user", user])?)?;
        }
        safe.back_up(first, "all")?;

        // The stopped store has the revocations. The administrator's certificate in the backup is among them.
        revoke(first, "ada")?;
        revoke(first, "kubernetes-admin --force")?;
        first.keelson("down", &[])?;
        forget_copy(first)?;
        assert_says(&safe.restore(first, "all", "--replace")?, &["after the backup stay: ada, kubernetes-admin."]);
        assert_eq!(admitted(&safe, first)?, ["bob", "cyd", "dan", "eve"]);
        first.kubectl("get nodes")?;

        // The store is lost, and the machine has its copy of the list.
        revoke(first, "bob")?;
        first.keelson("down", &[])?;
        first.shell(&format!("rm -r {}/var/lib/keelson/store/*", first.cluster.root().display()))?;
        safe.restore(first, "all", "--replace")?;
        assert_eq!(admitted(&safe, first)?, ["cyd", "dan", "eve"]);

        // A server that runs is asked, although its store listens only on loopback.
        revoke(first, "cyd")?;
        safe.restore(second, "all", "--force --node-name=beta")?;
        assert_eq!(admitted(&safe, second)?, ["dan", "eve"]);
        until(1, "this server is superseded", || Ok(format!("{:?}", first.keelson("status", &[]))))?;

        // A server that was off during the restore brings its revocations when it joins.
        revoke(second, "dan")?;
        second.keelson("down", &[])?;
        forget_copy(second)?;
        first.keelson("down", &[])?;
        safe.restore(first, "all", "--replace")?;
        assert_eq!(admitted(&safe, first)?, ["dan", "eve"]);
        assert_says(&second.join(first, "server")?, &["and has them now: dan."]);
        assert_eq!(admitted(&safe, second)?, ["eve"]);
        until(0, "dan", || Ok(admitted(&safe, first)?.join(" ")))?;

        // Where no supervisor tells the list, as in an earlier release, the restore reads the store of several servers itself.
        safe.back_up(first, "later")?;
        revoke(first, "eve")?;
        let signal = |signal| [&*first, second].iter().try_for_each(|server| server.signal("supervisor", signal));
        signal(Signal::SIGSTOP)?;
        let restored = safe.restore(third, "later", "--force --node-name=gamma");
        signal(Signal::SIGCONT)?;
        assert_says(&restored?, &["stay: eve."]);
        assert_eq!(admitted(&safe, third)?, [""; 0]);
        Ok(())
    })
}

/// Returns the users whose certificates the server accepts.
fn admitted(safe: &Safe, server: &Machine) -> Result<Vec<&'static str>> {
    let mut admitted = Vec::new();
    for user in USERS {
        let line =
            format!("kubectl --kubeconfig=$SAFE/{user} --server=https://127.0.0.1:6443 auth whoami 2>&1 || true");
        let said = server.shell(&safe.expand(&line))?;
        if said.contains("system:authenticated") {
            admitted.push(user);
        } else {
            assert_says(&said, &["Unauthorized"]);
        }
    }
    Ok(admitted)
}
