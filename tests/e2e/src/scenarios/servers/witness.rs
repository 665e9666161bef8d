//! Two servers and a distant witness, from its join to its removal.

use std::time::Duration;

use keelson_harness::{Fleet, Installed, Machine, Result, SlowLink, eventually};

use super::writers::Writers;
use crate::scenarios::machines::{on_machines, refused, until};

pub fn behind_a_slow_link() -> Result<()> {
    on_machines(
        ["alpha", "beta", "gamma"],
        |fleet, [first, second, witness]| {
            let _link = SlowLink::to(fleet, witness, Duration::from_millis(150), 4)?;
            first.up()?;
            assert!(second.join(first, "server")?.contains("or a witness"));
            joins_without_keys(first, witness)?;
            stands_in_for_either_server(fleet, first, second)?;
            is_maintained(first, witness)?;
            leaves_and_returns(first, second, witness)
        },
    )
}

fn is_healthy(machine: &Machine) -> Result<()> {
    until(1, "gamma (witness)", || machine.keelson("status", &[]))
}

fn status_fails(machine: &Machine, words: &str) -> Result<()> {
    until(1, words, || {
        machine
            .keelson("status", &[])
            .or_else(|error| Ok(error.to_string()))
    })
}

fn joins_without_keys(server: &Machine, witness: &Machine) -> Result<()> {
    refused(
        witness.start(&server.invitation("witness")?.replace(" --witness", "")),
        "the token is a witness's",
    );
    refused(
        witness.start(&format!("{} --witness", server.invitation("server")?)),
        "the token is a server's",
    );
    // Only this machine sees these mounts.
    witness.shell(
        "for binary in containerd runc nft; do mount --bind /dev/null $(command -v $binary); done",
    )?;
    witness.join_as_witness(server)?;
    [server, witness].into_iter().try_for_each(is_healthy)?;
    until(2, "node/", || server.kubectl("get nodes --output=name"))?;

    let pki = witness
        .cluster
        .root()
        .join("etc/keelson/pki")
        .display()
        .to_string();
    assert_eq!(
        witness.shell(&format!("ls {pki}"))?,
        "ca.crt\nraftstore.crt\nraftstore.key\n"
    );
    let credentials = "--cacert ca.crt --cert raftstore.crt --key raftstore.key";
    let response = witness.shell(&format!(
        "cd {pki}; curl -sS --noproxy '*' {credentials} https://{}:6443/api",
        server.address
    ))?;
    assert!(
        response.contains("Unauthorized") || response.contains("system:anonymous"),
        "{response}"
    );

    for command in ["doctor", "config", "certs", "up"] {
        witness.keelson(command, &[])?;
    }
    for words in [
        &["check"][..],
        &["keys"],
        &["backup", "--newest"],
        &["token", "list"],
        &["store", "recover"],
        &["store", "status"],
    ] {
        refused(witness.keelson(words[0], &words[1..]), "is a witness");
    }
    refused(
        server.keelson("store", &["move-leader", "gamma"]),
        "is a witness",
    );
    Ok(())
}

/// The second server fails while it leads. When it returns, the first has failed, and only the
/// witness has the latest writes.
fn stands_in_for_either_server(
    fleet: &Fleet,
    first: &mut Machine,
    second: &mut Machine,
) -> Result<()> {
    let servers = [&first, &second].map(|server| format!("{}:6443", server.address));
    let writers =
        fleet.on_the_wire(|| Ok(Writers::start(&first.cluster.kubectl()?.api, &servers)))?;
    eventually("the second leads", || {
        first.keelson("store", &["move-leader", "beta"])
    })?;
    second.power_cut()?;
    writers.go_on(&[0])?;
    first.power_cut()?;
    fleet.boot(second)?;
    second.up()?;
    writers.go_on(&[1])?;
    eventually("the witness has handed over", || {
        let status = second.keelson("store", &["status"])?;
        let leads = status
            .lines()
            .any(|line| line.contains(&second.address) && line.contains(" leader "));
        if leads { Ok(()) } else { Err(status.into()) }
    })?;
    refused(
        second.keelson("node", &["remove", "gamma"]),
        "would lose its quorum",
    );
    fleet.boot(first)?;
    first.up()?;
    writers.none_is_lost(|words| first.kubectl(words)).map(drop)
}

fn is_maintained(server: &Machine, witness: &mut Machine) -> Result<()> {
    server.keelson("keys", &["rotate", "encryption"])?;
    for step in ["add", "switch", "retire"] {
        server.keelson("certs", &["ca", step])?;
    }
    until(1, "gamma", || server.keelson("certs", &[]))?;
    witness.keelson("certs", &["renew"])?;

    witness.move_to("198.18.0.44")?;
    until(2, "198.18.0.44", || {
        server.keelson("store", &["member", "list"])
    })?;
    is_healthy(server)?;

    let binaries = Installed::new()?;
    assert!(
        binaries
            .keelson(witness, "upgrade")?
            .contains("Replacing raftstore-gamma")
    );

    witness.keelson("down", &[])?;
    std::fs::remove_dir_all(witness.cluster.root().join("var/lib/keelson/store/gamma"))?;
    witness.keelson("up", &[])?;
    until(1, "repaired itself", || witness.keelson("status", &[]))?;
    witness.join_as_witness(server)?;
    is_healthy(server)
}

fn leaves_and_returns(first: &Machine, second: &mut Machine, witness: &Machine) -> Result<()> {
    first.keelson("node", &["remove", "gamma"])?;
    status_fails(witness, "supervisor is not running")?;
    eventually("the witness has stopped", || {
        match witness.cluster.processes()? {
            left if left.is_empty() => Ok(()),
            left => Err(left.join(", ").into()),
        }
    })?;
    refused(witness.keelson("up", &[]), "has been removed");
    witness.join_as_witness(second)?;
    is_healthy(first)?;

    second.power_cut()?;
    first.keelson("down", &[])?;
    witness.keelson("down", &[])?;
    first.keelson("store", &["recover", "--others-are-gone"])?;
    first.up()?;
    refused(witness.keelson("up", &[]), "this witness is superseded");
    assert!(
        witness
            .join_as_witness(first)?
            .contains("Let one more server join")
    );
    refused(
        first.keelson("store", &["member", "remove", "member-1"]),
        "only witnesses would vote",
    );
    first.keelson("node", &["remove", "gamma"])?;
    witness.keelson("down", &["--purge"]).map(drop)
}
