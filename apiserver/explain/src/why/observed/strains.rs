//! Containers and volumes at their limits.

use keelson_wire::observation::Strain;
use keelson_wire::observation::strain::Kind;
use serde_json::Value;

use crate::fields::Fields;
use crate::objects::{Ref, containers};
use crate::why::finding::Cause;
use crate::why::inquiry::Inquiry;

pub fn of_pod(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    let observed = inquiry.sources.nodes().of_pod(inquiry, pod);
    let causes = observed.into_iter().flat_map(|it| &it.strains).filter_map(|strain| {
        let (reason, message, next) = describe(pod, strain)?;
        Some(Cause::new(reason, Ref::of(pod), message, next).keyed(format!(
            "{} {}",
            inquiry.workload_of(pod),
            strain.name
        )))
    });
    causes.collect()
}

fn size(bytes: u64) -> String {
    if bytes >= 10 << 30 { format!("{} GiB", bytes >> 30) } else { format!("{} MiB", bytes >> 20) }
}

fn describe(pod: &Value, strain: &Strain) -> Option<(&'static str, String, &'static str)> {
    const MORE_MEMORY: &str = "raise resources.limits.memory, or make it use less";
    let (Strain { name, amount, total, .. }, this) = (strain, Ref::of(pod));
    let limits =
        containers(pod).find(|it| it.text("name") == name).map_or(&Value::Null, |it| it.at(&["resources", "limits"]));
    let (container, percent) = (format!("container {name} of {this}"), amount.saturating_mul(100) / total.max(&1));
    let volume = pod.sub("spec").items("volumes").iter().find(|it| it.text("name") == name).unwrap_or(&Value::Null);
    let (title, enlarge) = match volume.sub("persistentVolumeClaim").text("claimName") {
        _ if name == "/dev/shm" => (format!("/dev/shm of {this}"), "mount an emptyDir with medium: Memory at /dev/shm"),
        "" => (
            format!("the volume {name} of {this}"),
            "delete what it does not need, or enlarge it (an emptyDir by sizeLimit)",
        ),
        claim => (
            format!("the volume {name} (persistentvolumeclaim/{claim}) of {this}"),
            "delete what it does not need, or enlarge the claim or the disk that it lies on",
        ),
    };
    Some(match strain.kind() {
        Kind::Throttled => {
            let limit = limits.text("cpu");
            let message = format!(
                "{container} is throttled by its CPU limit of {limit} (observed in {amount} of {total} periods of 100 ms)"
            );
            ("CpuThrottled", message, "raise or remove resources.limits.cpu")
        }
        Kind::Memory => (
            "MemoryNearLimit",
            format!("{container} uses {}, {percent} % of its memory limit of {}", size(*amount), limits.text("memory")),
            MORE_MEMORY,
        ),
        Kind::Killed => {
            let bound = if *total == 0 {
                "as its node ran out of memory".to_owned()
            } else {
                format!("at its memory limit of {}", limits.text("memory"))
            };
            (
                "ProcessOOMKilled",
                format!(
                    "processes in {container} are killed {bound}, while the container goes on (observed {amount} since its start)"
                ),
                MORE_MEMORY,
            )
        }
        Kind::VolumeBytes => {
            ("VolumeFull", format!("{title} is full: {} of {} are used", size(*amount), size(*total)), enlarge)
        }
        Kind::VolumeInodes => {
            ("VolumeFull", format!("{title} has no inodes left: {amount} of {total} are used"), "delete files in it")
        }
        Kind::Unknown => return None,
    })
}
