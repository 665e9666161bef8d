//! Any server can hang, move or be lost, the first one too, and nothing that was acknowledged goes
//! with it.

use keelson_harness::{Fleet, Installed, Machine, Result, eventually};
use nix::sys::signal::Signal;

use super::writers::Writers;
use crate::scenarios::machines::{
    IMAGE, create, deployment, get, load_image, on_machines, pods_respond, refused, until,
};
use crate::scenarios::operations::upgrades::{has_oldest_data, lay_oldest_data};

/// Three servers, then workers, all through the first; returns when each knows all servers.
fn assemble(fleet: &Fleet, machines: &[Machine]) -> Result<Writers> {
    machines[0].up()?;
    for (number, machine) in machines.iter().enumerate().skip(1) {
        machine.join(&machines[0], if number < 3 { "server" } else { "worker" })?;
    }
    for machine in machines {
        load_image(machine)?;
        until(3, " answers", || machine.keelson("status", &[]))?;
    }
    let servers: Vec<String> = machines[..3]
        .iter()
        .map(|server| format!("{}:6443", server.address))
        .collect();
    fleet.on_the_wire(|| {
        Ok(Writers::start(
            &machines[0].cluster.kubectl()?.api,
            &servers,
        ))
    })
}

fn pods_run(server: &Machine, replicas: usize) -> Result<()> {
    pods_respond(
        replicas,
        |what| get(server, what),
        |line| server.shell(line),
    )
}

pub fn hang_move_and_leave() -> Result<()> {
    on_machines(["alpha", "beta", "gamma", "delta"], |fleet, machines| {
        let writers = assemble(fleet, machines)?;
        let [first, second, third, worker] = machines;
        create(first, &deployment(4))?;
        pods_run(first, 4)?;
        let kubeconfig = first.cluster.root().join("carried");
        std::fs::write(&kubeconfig, first.keelson("kubeconfig", &[])?)?;

        // The leading member hangs; its own machine's API server goes on without it.
        eventually("the first leads", || {
            first.keelson("store", &["move-leader", "member-1"])
        })?;
        first.suspend("raftstore")?;
        writers.go_on(&[0, 1, 2])?;
        let commands = [&["status"][..], &["member", "list"]];
        side_by_side(&commands, |words| {
            until(1, "unreachable", || first.keelson("store", words))
        })?;
        refused(
            first.keelson("status", &[]),
            "store member member-1: cannot reach",
        );
        first.resume()?;

        // Two API servers hang: controllers, scheduler and every agent find the third.
        [&*first, third]
            .iter()
            .try_for_each(|server| server.signal("apiserver", Signal::SIGSTOP))?;
        create(second, &deployment(8))?;
        pods_run(second, 8)?;
        [&*first, third]
            .iter()
            .try_for_each(|server| server.signal("apiserver", Signal::SIGCONT))?;

        // Nobody types anything.
        third.move_to("198.18.0.33")?;
        worker.move_to("198.18.0.44")?;
        until(2, "198.18.0.33", || {
            second.keelson("store", &["member", "list"])
        })?;
        pods_run(third, 8)?;
        second.kubectl(&format!(
            r#"run lone --image={IMAGE} --overrides={{"spec":{{"nodeName":"delta"}}}} -- httpd -f"#
        ))?;
        eventually("the worker has a certificate for its address", || {
            second.kubectl("exec lone -- true")
        })?;
        refused(
            second.keelson("node", &["remove", "delta"]),
            "pod default/lone",
        );
        second.kubectl("delete pod lone --grace-period=1 --wait=false")?;
        second.kubectl("create poddisruptionbudget web --selector=app=web --min-available=8")?;
        refused(
            second.keelson("node", &["remove", "delta", "--timeout=0"]),
            "disruption budget",
        );
        second.kubectl("delete poddisruptionbudget web")?;
        second.keelson("node", &["remove", "delta"])?;
        pods_run(second, 8)?;

        first.power_cut()?;
        writers.go_on(&[1])?;
        third.keelson("node", &["remove", "node-1"])?;
        let carried = format!(
            "get nodes --output=name --kubeconfig={} --context=admin@keelson-2",
            kubeconfig.display()
        );
        until(2, "node/", || third.kubectl(&carried))?;
        until(0, "\"198.18.0.2\"", || {
            Ok(get(second, "endpointslice kubernetes")?["endpoints"].to_string())
        })?;
        writers.none_is_lost(|words| third.kubectl(words)).map(drop)
    })
}

/// Three servers, two workers and 30 pods, on the data of the first release. The first server is
/// destroyed and replaced, all lose their power at once, and each gets new binaries.
pub fn five_machines() -> Result<()> {
    on_machines(
        ["alpha", "beta", "gamma", "delta", "epsilon", "zeta"],
        |fleet, machines| {
            lay_oldest_data(&machines[0])?;
            let writers = assemble(fleet, &machines[..5])?;
            let [first, second, .., new] = machines;
            create(first, &deployment(30))?;
            pods_run(first, 30)?;

            first.power_cut()?;
            writers.go_on(&[1, 2])?;
            second.keelson("node", &["remove", "node-1"])?;
            pods_run(second, 30)?;
            new.join(second, "server")?;
            load_image(new)?;

            let [first, rest @ ..] = machines;
            rest.iter_mut().try_for_each(Machine::power_cut)?;
            rest.iter_mut()
                .try_for_each(|machine| fleet.boot(machine))?;
            side_by_side(rest, |machine| machine.up().map(drop))?;
            writers.go_on(&[1, 2])?;
            let [second, third, fourth, fifth, new] = &*rest;
            pods_run(new, 30)?;

            let programs = Installed::new()?;
            for machine in [second, third, new, fourth, fifth] {
                programs.keelson(machine, "upgrade")?;
                writers.go_on(&[1, 2])?;
            }
            pods_run(new, 30)?;
            has_oldest_data(new)?;
            until(5, " Ready ", || new.kubectl("get nodes"))?;

            // Its disk turns up again.
            fleet.boot(first)?;
            refused(first.up(), "has been removed");
            until(3, " voter ", || new.keelson("store", &["member", "list"]))?;
            println!(
                "Of {} acknowledged writes none was lost.",
                writers.none_is_lost(|words| new.kubectl(words))?
            );
            Ok(())
        },
    )
}

fn side_by_side<Each: Sync>(all: &[Each], work: impl Fn(&Each) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = all.iter().map(|each| scope.spawn(|| work(each))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| "it panicked")?)
    })
}
