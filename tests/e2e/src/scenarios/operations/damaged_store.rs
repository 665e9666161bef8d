//! A server's store is damaged, missing or full: it is repaired from the others, or says what to
//! type.

use keelson_harness::{Machine, Result, eventually};

use super::{assert_refused, path};
use crate::scenarios::machines::{on_machines, until};

const STORE: &str = "var/lib/keelson/store";

fn stop(machine: &Machine) -> Result<String> {
    machine.keelson("down", &["--grace-period=0"])
}

pub fn on_the_only_server() -> Result<()> {
    on_machines(["alpha"], |_, [machine]| {
        let (store, aside) = (path(machine, STORE), path(machine, "its-disk"));
        machine.up()?;
        machine.kubectl("create configmap precious")?;
        eventually("a backup is taken", || {
            machine.keelson("backup", &["--local", "now"])
        })?;
        stop(machine)?;

        machine.shell(&format!("mv {store} {aside}; mkdir {store}"))?;
        for said in [
            machine.up(),
            machine.keelson("status", &[]),
            machine.keelson("why", &[]),
        ] {
            let said = said
                .err()
                .ok_or("a server without its data is well")?
                .to_string();
            assert!(
                said.contains("member-1 has no data") && said.contains("keelson restore"),
                "{said}"
            );
        }
        // The supervisor goes on trying.
        machine.shell(&format!("mount --bind {aside} {store}"))?;
        eventually("all is well", || machine.keelson("status", &[]))?;
        machine.kubectl("get configmap precious")?;
        stop(machine)?;

        // As on the first start after an upgrade from a release that kept no record.
        machine.shell(&format!(
            "umount {store}; rm -r {}",
            path(machine, "etc/keelson/members")
        ))?;
        assert_refused(machine.up(), "mount its disk");

        machine.shell(&format!(
            "rmdir {store}; mv {aside} {store}; truncate -s 9000 {store}/member-1/log/*.journal"
        ))?;
        assert_refused(machine.up(), ".journal is damaged");
        machine.keelson("down", &[])?;
        machine.keelson("store", &["recover", "--accept-loss"])?;
        machine.up()?;
        machine.kubectl("get configmap precious").map(drop)
    })
}

pub fn among_three_servers() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [alpha, beta, gamma]| {
        let small_disk = path(gamma, STORE);
        gamma.shell(&format!(
            "mkdir -p {small_disk}; mount -t tmpfs -o size=1g none {small_disk}"
        ))?;
        alpha.up()?;
        beta.join(alpha, "server")?;
        gamma.join(alpha, "server")?;
        alpha.kubectl("create configmap precious")?;

        // The first server's flags name no other member.
        stop(alpha)?;
        alpha.shell(&format!("rm -r {}", path(alpha, STORE)))?;
        until(1, "member-1 does not respond", || beta.keelson("why", &[]))?;
        alpha.up()?;
        alpha.kubectl("get configmap precious")?;
        until(3, "voter", || beta.keelson("store", &["member", "list"]))?;
        until(1, "member-1 repaired itself", || {
            alpha.keelson("status", &[])
        })?;
        until(1, "member-1 repaired itself", || alpha.keelson("why", &[]))?;

        gamma.shell(&format!("mount -o remount,size=64m {small_disk}"))?;
        until(1, "out of space", || alpha.keelson("why", &[]))?;
        assert_refused(alpha.kubectl("create configmap refused"), "space exceeded");
        gamma.power_cut()?;
        alpha.within(|| {
            alpha
                .cluster
                .kubectl()?
                .write_until_acknowledged("taken", "by-the-others")
        })?;

        beta.power_cut()?;
        for command in ["status", "why"] {
            until(1, "has lost its quorum", || {
                alpha
                    .keelson(command, &[])
                    .or_else(|error| Ok(error.to_string()))
            })?;
        }
        // A member that starts without a quorum responds to nobody.
        alpha.shell(&format!(
            "kill -9 {}",
            alpha.cluster.pid_of("raftstore-member-1")?
        ))?;
        let why = || {
            alpha
                .keelson("why", &[])
                .or_else(|error| Ok(error.to_string()))
        };
        until(1, "waits for a quorum", why).map(drop)
    })
}
