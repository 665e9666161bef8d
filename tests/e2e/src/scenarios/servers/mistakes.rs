//! Whatever goes wrong when a machine joins gets a sentence that says what to do, and doing that
//! helps.

use keelson_harness::{Background, Fleet, Machine, Result};

use crate::scenarios::machines::{on_machines, refused, until};

pub fn joining() -> Result<()> {
    on_machines(
        ["alpha", "beta", "gamma"],
        |fleet, [first, second, third]| {
            // Two networks, and no default route.
            first.shell("ip route delete default; ip link add eth1 up type veth; ip addr add 198.19.0.2/24 dev eth1")?;
            refused(
                first.up(),
                "--node-ip 198.18.0.2 (eth0) or --node-ip 198.19.0.2 (eth1)",
            );
            refused(
                first.start("up --node-ip 198.18.0.99"),
                "does not have the address",
            );
            first.start("up --node-ip 198.18.0.2 --tls-san api.example")?;
            refused(
                first.keelson("node", &["remove", "node-1"]),
                "the last voter",
            );

            rejections(first, second)?;
            power_cuts(fleet, first, second)?;
            second.kubectl("get nodes --tls-server-name=api.example")?;

            // The invitation comes from the second machine, which is a server like the first.
            let join = second.invitation("server")?;
            third.shell("ip addr add 198.18.0.44/24 dev eth0")?;
            let said = third.start(&format!("{join} --advertise-address 198.18.0.44"))?;
            assert!(!said.contains("voting members"), "{said}");
            until(1, "198.18.0.44:6443", || {
                first.kubectl("get endpoints kubernetes")
            })?;
            first.kubectl("get nodes --server=https://198.18.0.44:6443")?;
            refused(
                third.start(&of_another_cluster(&join)),
                "node gamma of another cluster",
            );
            refused(first.start(&join), "was used by another machine");
            refused(
                first.start(&second.invitation("server")?),
                "a cluster of this machine's own",
            );

            third.keelson("down", &["--purge"])?;
            refused(third.start(&join), "keelson node remove gamma");
            refused(
                first.keelson("node", &["remove", "beta"]),
                "would lose its quorum",
            );
            refused(
                first.keelson("node", &["remove", "nobody"]),
                "has no node nobody",
            );
            first.keelson("node", &["remove", "gamma"])?;
            third.start(&join)?;
            until(3, " voter ", || first.keelson("store", &["member", "list"]))?;

            // One that runs stops by itself.
            third.keelson("node", &["remove", "node-1"])?;
            until(0, "apiserver", || Ok(first.cluster.processes()?.concat()))?;
            refused(first.up(), "has been removed");
            until(2, "node/", || third.kubectl("get nodes --output=name"))
        },
    )
}

fn of_another_cluster(join: &str) -> String {
    format!("{}00000000", &join[..join.len() - 8])
}

fn rejections(server: &Machine, machine: &Machine) -> Result<()> {
    let revoked = server.invitation("worker")?;
    server.keelson(
        "token",
        &["revoke", revoked.rsplit(' ').next().unwrap_or_default()],
    )?;
    let printed = server.keelson("token", &["create", "--ttl", "1s"])?;
    let expired = printed
        .lines()
        .find_map(|line| line.trim().strip_prefix("sudo keelson "))
        .ok_or("a command")?;
    until(0, "worker", || server.keelson("token", &["list"]))?;
    until(1, "is closed", || {
        Ok(format!("{:?}", machine.start(expired)))
    })?;

    let join = server.invitation("server")?;
    let table = [
        (revoked, "was revoked"),
        (expired.to_owned(), "has expired"),
        (
            of_another_cluster(&join),
            "not the cluster that the token is for",
        ),
        (format!("{join} --name node-1"), "has a node node-1 already"),
        (
            format!("{join} --name api.example"),
            "a name of the API server",
        ),
        (
            join.replace(&server.address, "'[::1]'"),
            "[::1]:6445 is closed",
        ),
    ];
    for (words, why) in table {
        refused(machine.start(&words), why);
    }
    for (shift, why) in [
        ("+1h", "clocks of the two machines differ"),
        ("-30d", "by this machine's clock"),
    ] {
        let clock = "LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) FAKETIME_DONT_FAKE_MONOTONIC=1";
        refused(
            machine.shell(&format!(
                "{clock} FAKETIME={shift} {}",
                machine.starting(&join)?
            )),
            why,
        );
    }
    for closed in [machine, server] {
        closed
            .shell("nft 'table ip wall { chain in { type filter hook input priority 0; tcp dport 2479 reject; }; }'")?;
        refused(
            machine.start(&join),
            &format!("{} at TCP port 2479", closed.address),
        );
        closed.shell("nft delete table ip wall")?;
    }
    // That ends it when the cluster's keys are there, and nothing else.
    refused(
        machine.start(&format!("{join} --flag nobody=--v=4")),
        "no component",
    );
    refused(machine.up(), "was cut short");
    machine.keelson("down", &["--purge"])?;
    assert!(!machine.cluster.configuration().exists());
    Ok(())
}

/// The same command goes on after each. From the moment that the second server votes, the cluster
/// stands still without it.
fn power_cuts(fleet: &Fleet, server: &Machine, machine: &mut Machine) -> Result<()> {
    let join = machine.starting(&server.invitation("server")?)?;
    for step in [
        "Asking the cluster",
        "Waiting for the store",
        "Waiting for the API",
    ] {
        let joining = machine.within(|| Background::start("sh", &["-c", &join]))?;
        joining.until(step)?;
        machine.power_cut()?;
        fleet.boot(machine)?;
    }
    let said = machine.shell(&join)?;
    assert!(
        said.contains("2 voting members: none of them may fail"),
        "{said}"
    );
    Ok(())
}
