//! Three machines of the last release are upgraded under traffic, get the defaults of a new
//! cluster, and go back, and machines of both releases join each other. `LAST_RELEASE` names the
//! directory of that release's binaries.

use std::net::SocketAddr;
use std::time::Duration;

use keelson_harness::{Attempt, Fleet, Load, Machine, PROGRAMS, Result, eventually_within};

use super::{Release, own_keelson, run_own, shell};
use crate::scenarios::machines::{create, deployment, load_image, until};
use crate::scenarios::operations::path;

const NODE_PORT: u16 = 30080;
const READY: &str =
    r#"get nodes --output=jsonpath={.items[*].status.conditions[?(@.type=="Ready")].status}"#;
const TIMEOUT: Duration = Duration::from_secs(300);

fn install_last(machine: &Machine) -> Result<()> {
    let last = std::env::var("LAST_RELEASE").map_err(|_| "LAST_RELEASE names no directory")?;
    shell(&format!(
        "cd '{last}'; mkdir {0}; cp -t {0} {1}",
        path(machine, "bin"),
        PROGRAMS.join(" ")
    ))
}

/// Returns the command that the server's own `keelson` prints for the next machine, from `join` on.
fn invitation(server: &Machine, role: &str) -> Result<String> {
    let printed = server.shell(&own_keelson(server, &format!("token create --role={role}")))?;
    let join = printed
        .lines()
        .find_map(|line| line.trim().strip_prefix("sudo keelson "));
    Ok(join.ok_or("the command is printed")?.to_owned())
}

/// A worker of this release joins a server of the last one, and the other way round. `join` returns
/// when its node is Ready.
pub fn joins(_: &Fleet, machines: &mut [Machine; 4]) -> Result<()> {
    let [old_server, new_worker, new_server, old_worker] = &*machines;
    [old_server, old_worker]
        .into_iter()
        .try_for_each(install_last)?;
    run_own(old_server, "up")?;
    new_worker.start(&invitation(old_server, "worker")?)?;
    until(2, "True", || old_server.kubectl(READY))?;

    new_server.up()?;
    run_own(old_worker, &new_server.invitation("worker")?)?;
    until(2, "True", || new_server.kubectl(READY))
}

pub fn story(fleet: &Fleet, machines: &mut [Machine; 3]) -> Result<()> {
    let [first, second, worker] = &*machines;
    let keelson = |words: &str| first.shell(&own_keelson(first, words));
    [first, second, worker]
        .into_iter()
        .try_for_each(install_last)?;
    run_own(first, "up")?;
    for (machine, role) in [(second, "server"), (worker, "worker")] {
        run_own(machine, &invitation(first, role)?)?;
    }
    load_image(worker)?;
    let mut web = deployment(1);
    web["spec"]["template"]["spec"]["nodeName"] = worker.name.as_str().into();
    create(first, &web)?;
    first.kubectl(&format!(
        "create service nodeport web --tcp=80 --node-port={NODE_PORT}"
    ))?;
    let containers = || first.kubectl("get pods --output=jsonpath={..containerID}");
    let across = SocketAddr::new(second.address.parse()?, NODE_PORT);
    let under_traffic = |name: &str, change: &dyn Fn() -> Result<()>| -> Result<()> {
        let load = fleet.on_the_wire(|| Load::start(&[across], Attempt::Request))?;
        change()?;
        println!("{name}: {:?}", load.finish()?);
        Ok(())
    };
    until(1, "containerd://", containers)?;
    let (container, release) = (containers()?, Release::new()?);
    let package = release.pack(None)?;
    let upgrade = || {
        until(3, " healthy", || keelson("status --cluster"))
            .and_then(|()| keelson(&format!("upgrade --cluster {package}")))
    };

    // The way back is taken once before the network is encrypted, and once after that.
    worker
        .shell("nft 'add table inet test { chain in { type filter hook input priority 0; udp dport 4790 drop; }; }'")?;
    under_traffic("the upgrade", &|| upgrade().map(drop))?;
    until(1, "open UDP port 4790 of worker", || {
        Ok(keelson("status").unwrap_or_else(|error| error.to_string()))
    })?;
    under_traffic("the way back", &|| {
        keelson("upgrade --cluster --back").map(drop)
    })?;
    for machine in [first, second, worker] {
        assert!(
            !release.runs_on(machine)?
                && !machine
                    .shell("nft list tables")?
                    .contains("keelson-strangers")
        );
    }
    worker.shell("nft delete table inet test")?;
    under_traffic("the upgrade with the switch to encryption", &|| {
        upgrade()?;
        eventually_within(TIMEOUT, "the network is encrypted", || {
            match keelson("status")? {
                status if status.matches("direct to").count() == 2 => Ok(()),
                status => Err(status.into()),
            }
        })
    })?;
    [first, second, worker]
        .iter()
        .try_for_each(|machine| until(1, "true", || Ok(release.runs_on(machine)?.to_string())))?;
    under_traffic("the way back with encryption", &|| {
        keelson("upgrade --cluster --back").map(drop)
    })?;
    assert!(!release.runs_on(worker)?);
    until(2, "direct to", || keelson("status"))?;
    assert_eq!(containers()?, container, "the pod ran on through all of it");
    Ok(())
}
