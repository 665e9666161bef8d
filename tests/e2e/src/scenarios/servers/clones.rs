//! Copies of a server and of a worker start at other addresses. The one that runs keeps the
//! identity.

use keelson_harness::{Background, Machine, Result};
use nix::sys::signal::Signal;

use crate::scenarios::machines::{on_machines, refused, until};

const STOPPED: &str = "has the identity of another one";

fn copy(original: &Machine, clone: &Machine) -> Result<()> {
    let (from, root) = (
        original.cluster.configuration(),
        clone.cluster.root().display(),
    );
    clone
        .shell(&format!(
            "mkdir -p {root}/etc; cp -a {} {root}/etc",
            from.display()
        ))
        .map(drop)
}

fn is_stopped(clone: &Machine) -> Result<()> {
    ["status", "why"]
        .iter()
        .for_each(|action| refused(clone.keelson(action, &[]), STOPPED));
    until(0, "supervisor", || {
        Ok(clone.cluster.processes().unwrap_or_default().concat())
    })
}

fn is_ready(server: &Machine, node: &str, at: &Machine) -> Result<()> {
    until(1, &format!(" {} ", at.address), || {
        server.kubectl(&format!("get node {node} --output=wide"))
    })?;
    until(1, " Ready ", || server.kubectl(&format!("get node {node}")))
}

pub fn stop() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [server, worker, clone]| {
        server.up()?;
        worker.join(server, "worker")?;
        // A copy that has never started bears no mark.
        copy(server, clone)?;
        clone.shell(&format!(
            "mkdir -p {}/var/lib/keelson/store/member-1",
            clone.cluster.root().display()
        ))?;
        refused(
            clone.keelson("store", &["recover"]),
            &format!("still runs at {}", server.address),
        );
        clone.keelson("down", &["--purge", "--yes"])?;
        for original in [&*server, worker] {
            copy(original, clone)?;
            refused(clone.start(&server.invitation("server")?), STOPPED);
            refused(
                clone.start("up --moved"),
                &format!("runs at {}", original.address),
            );
            refused(
                clone.keelson("store", &["recover", "--others-are-gone"]),
                STOPPED,
            );
            is_stopped(clone)?;
            clone.keelson("down", &["--purge", "--yes"])?;
        }
        clone.join(server, "worker")?;
        [("node-1", &*server), ("beta", worker), ("gamma", clone)]
            .into_iter()
            .try_for_each(|(node, machine)| is_ready(server, node, machine))
    })
}

pub fn take_over() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [server, worker, clone]| {
        server.up()?;
        worker.join(server, "worker")?;

        // Behind a firewall, only the Lease shows the original.
        let wall = |machine: &Machine, against: &Machine| {
            let rule = format!(
                "type filter hook input priority 0; ip saddr {} reject;",
                against.address
            );
            machine.shell(&format!("nft 'table ip wall {{ chain in {{ {rule} }}; }}'"))
        };
        wall(worker, clone)?;
        copy(worker, clone)?;
        refused(clone.up(), &format!("runs at {}", worker.address));
        worker.shell("nft delete table ip wall")?;
        worker.keelson("down", &[])?;
        refused(clone.up(), STOPPED);

        // While the original is off, only the machine's own ID shows that this is another one.
        clone.keelson("down", &["--purge", "--yes"])?;
        copy(worker, clone)?;
        clone.shell(&format!(
            r#"echo '{{"machineId":"other","systemUuid":"other"}}' | install -m 600 /dev/stdin {}/machine.json"#,
            clone.cluster.configuration().display()
        ))?;
        refused(clone.up(), "another machine ID");
        clone.start("up --moved")?;
        is_ready(server, "beta", clone)?;
        refused(worker.up(), &format!("runs at {}", clone.address));
        is_stopped(worker)?;

        // The original starts while it reaches nobody. Then one of the two stops by itself.
        wall(server, worker)?;
        let starting =
            worker.within(|| Background::start("sh", &["-c", &worker.starting("up")?]))?;
        starting.until("Reaching the API server")?;
        server.shell("nft delete table ip wall")?;
        until(1, STOPPED, || {
            Ok([&*worker, clone]
                .map(|it| format!("{:?}", it.keelson("why", &[])))
                .concat())
        })
    })
}

pub fn among_servers() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [first, second, clone]| {
        first.up()?;
        second.join(first, "server")?;

        // Only its member of the store shows that the original runs.
        copy(second, clone)?;
        let (from, to) = (
            second.cluster.root().display(),
            clone.cluster.root().display(),
        );
        let member = "var/lib/keelson/store/beta/member.json";
        clone.shell(&format!("install -D {from}/{member} {to}/{member}"))?;
        second.signal("nodeagent", Signal::SIGSTOP)?;
        let started = clone.up();
        second.signal("nodeagent", Signal::SIGCONT)?;
        refused(started, &format!("runs at {}", second.address));
        clone.keelson("down", &["--purge", "--yes"])?;

        // A restored server is no clone of the one whose name it has.
        let backup = second
            .cluster
            .root()
            .join("all.backup")
            .display()
            .to_string();
        second.keelson("backup", &[&backup, "--unencrypted"])?;
        clone.keelson("restore", &[&backup, "--force"])?;
        is_ready(clone, "beta", clone)
    })
}
