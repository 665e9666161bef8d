//! Pods without limits stay out of the memory that is reserved, and a new reservation kills none
//! that runs.

use keelson_harness::{Fleet, Result};

use super::{run, shows, status};
use crate::scenarios::operations::{IMAGE, call, load_image};

/// A script that holds so many MiB: `dd` fills its buffer, and then waits for a reader.
fn holding(mebibytes: u32) -> String {
    format!(
        "dd if=/dev/zero bs={mebibytes}M count=1 | (head -c 1 >/dev/null; echo holding; sleep 1d)"
    )
}

pub fn of_all_pods_together() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    machine.up()?;
    load_image(&machine)?;
    let node = call(&machine, "GET", "/api/v1/nodes/node-1", None)?["status"].take();
    let mebibytes = |field: &str| -> Result<u64> {
        Ok(node[field]["memory"]
            .as_str()
            .unwrap_or_default()
            .trim_end_matches("Ki")
            .parse::<u64>()?
            / 1024)
    };
    let capacity = mebibytes("capacity")?;
    assert!(
        capacity - mebibytes("allocatable")? > 100,
        "a new node reserves nothing: {node}"
    );
    run(&machine, "steady", IMAGE, "sleep 1d")?;
    run(&machine, "earlier", IMAGE, &holding(250))?;
    shows("holding", || machine.kubectl("logs earlier"))?;

    machine.start(&format!(
        "up --flag=nodeagent=--system-reserved=memory={}Mi",
        capacity - 200
    ))?;
    shows("FailedNodeAllocatableEnforcement", || {
        machine.kubectl("get events")
    })?;
    machine.kubectl("exec earlier -- pidof dd")?;
    machine.kubectl("delete pod earlier")?;
    shows("NodeAllocatableEnforced", || machine.kubectl("get events"))?;

    run(
        &machine,
        "sudden",
        IMAGE,
        "until test -e /go; do echo waiting; sleep 0.2; done; exec dd if=/dev/zero of=/dev/null bs=250M count=1",
    )?;
    shows("waiting", || machine.kubectl("logs sudden"))?;
    run(&machine, "greedy", IMAGE, &holding(150))?;
    shows("low on resource: memory", || status(&machine, "greedy"))?;
    // The command may end with its container.
    let _ = machine.kubectl("exec sudden -- touch /go");
    shows("Failed", || Ok(status(&machine, "sudden")?["phase"].take()))?;
    assert_eq!(status(&machine, "steady")?["phase"], "Running");
    Ok(())
}
