//! Nobody asks for encryption. A new cluster has it from its first join, and an older one as soon
//! as all of its nodes can.

use keelson_harness::{Fleet, Machine, Result, eventually};

use super::super::machines::{refused, until};
use super::super::operations::upgrades::lay_oldest_data;
use super::super::operations::{MARKED, create_marked_secret, store_holds};
use super::{Capture, field, filter, push_image, reaches, shows_path, start, web_server};

const NO_UDP: &str = "iifname eth0 udp dport 4790 drop";

pub fn of_a_new_cluster(fleet: &Fleet, [server, worker]: &mut [Machine; 2]) -> Result<()> {
    server.up()?;
    assert!(
        !server.shell("ip link")?.contains("keelson-wg"),
        "one machine needs no tunnel"
    );
    filter(server, "input", &format!("{NO_UDP}; tcp dport 6447 drop"))?;
    filter(worker, "input", NO_UDP)?;
    let invitation = server.invitation("worker")?;
    refused(worker.start(&invitation), "open UDP port 4790");
    server.shell("nft delete table inet test")?;
    filter(server, "input", NO_UDP)?;
    assert!(
        worker.start(&invitation)?.contains("Open UDP port 4790"),
        "the relay's path gets no warning"
    );
    [&server, &worker]
        .iter()
        .try_for_each(|machine| machine.shell("nft delete table inet test").map(drop))?;
    shows_path(worker, "node-1", "direct")?;
    assert!(!worker.start(&invitation)?.contains("Warning: the traffic"));
    is_unreadable(fleet, server)
}

pub fn of_an_upgraded_cluster(fleet: &Fleet, [server, worker]: &mut [Machine; 2]) -> Result<()> {
    let config = server.cluster.configuration().join("config.yaml");
    lay_oldest_data(server)?;
    std::fs::write(&config, "encrypt-network: false")?;
    server.up()?;
    create_marked_secret(server, "plain")?;
    worker.join(server, "worker")?;
    until(1, "Encryption at rest: on", || server.keelson("keys", &[]))?;
    assert!(!store_holds(server, MARKED)?, "a plain Secret is left");
    assert!(
        server
            .keelson("backup", &[])?
            .contains("Local backups: every")
    );
    assert!(
        !server.shell("ip link")?.contains("keelson-wg"),
        "the configuration declines it"
    );

    filter(worker, "input", NO_UDP)?;
    std::fs::remove_file(config)?;
    server.up()?;
    let obstacle = format!(
        "not encrypted yet: open UDP port 4790 of worker to {}",
        server.address
    );
    let said = |outcome: Result<String>| Ok(outcome.unwrap_or_else(|error| error.to_string()));
    until(1, &obstacle, || said(server.keelson("status", &[])))?;
    eventually("`why` has the finding", || {
        match said(server.keelson("why", &["node/node-1"]))? {
            why if why.contains(&obstacle) => Ok(()),
            why => Err(why.into()),
        }
    })?;
    worker.shell("nft delete table inet test")?;
    shows_path(server, "worker", "direct")?;
    is_unreadable(fleet, server)?;
    until(0, "keelson-strangers", || worker.shell("nft list tables"))
}

fn is_unreadable(fleet: &Fleet, server: &Machine) -> Result<()> {
    push_image(server)?;
    start(
        server,
        &[web_server("near", "node-1"), web_server("far", "worker")],
    )?;
    let capture = Capture::start(fleet, server)?;
    reaches(
        server,
        "near",
        &[format!(
            "{}:8080",
            field(server, "pod far", "/status/podIP")?
        )],
    )?;
    assert!(
        !capture.has_the_word(fleet, server)?,
        "the wire has carried plain text"
    );
    Ok(())
}
