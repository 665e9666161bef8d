//! containerd and the logs each have a disk of their own, which fills up.

use keelson_harness::{Fleet, Result, self_checking};

use super::{run, shows, status, until};
use crate::scenarios::operations::{IMAGE, load_image, path};

pub fn of_containerd_and_of_logs() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    let [images, logs, archive] = [
        "var/lib/keelson/nodes/node-1/containerd",
        "var/log/pods",
        "job.tar",
    ]
    .map(|below| path(&machine, below));
    machine.shell(&format!(
        "for disk in {images} {logs}; do mkdir -p $disk; mount -t tmpfs -o size=64m none $disk; done"
    ))?;
    let up = machine.starting("up")?;
    machine.shell(&up.replace("nodefs.available<1Mi", "imagefs.available<32Mi"))?;
    load_image(&machine)?;
    // An image that `keelson images load` brings is never removed.
    std::fs::write(&archive, self_checking("job")?.as_docker_saves_it("job:1")?)?;
    let ctr = format!(
        "ctr --address {} --namespace k8s.io",
        path(&machine, "run/keelson/node-1/containerd.sock")
    );
    machine.shell(&format!("{ctr} images import {archive}"))?;
    run(&machine, "job", "job:1", "echo finished")?;
    shows("Succeeded", || status(&machine, "job"))?;
    run(&machine, "greedy", IMAGE, "echo waiting; sleep 1d")?;
    shows("waiting", || machine.kubectl("logs greedy"))?;

    run(
        &machine,
        "steady",
        IMAGE,
        "yes $(seq -s, 999) | head -c 36000000; echo; echo written; sleep 1d",
    )?;
    shows("written", || machine.kubectl("logs steady --tail=1"))?;
    shows("Attempting to reclaim ephemeral-storage", || {
        machine.kubectl("get events")
    })?;
    shows("relieved", || {
        machine.shell(&format!(
            "test $(du -sm {logs} | cut -f1) -lt 32 && echo relieved"
        ))
    })?;

    // The disk lacks less than the job's image takes.
    machine.shell(&format!(
        "fallocate -l $(($(df -k --output=avail {images} | tail -1) - 32 * 1024 + 500))K {images}/filler"
    ))?;
    until("the job's image is gone", || {
        Ok(!machine
            .shell(&format!("{ctr} images list -q"))?
            .contains("job"))
    })?;
    assert_eq!(machine.kubectl("logs job")?, "finished\n");
    assert_eq!(status(&machine, "job")?["phase"], "Succeeded");

    machine.kubectl("exec greedy -- dd if=/dev/zero of=/big bs=1M count=16")?;
    shows("low on resource: ephemeral-storage", || {
        status(&machine, "greedy")
    })?;
    assert_eq!(status(&machine, "steady")?["phase"], "Running");
    Ok(())
}
