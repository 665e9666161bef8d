//! Whether an autonomous node could start from its offline cache now.

use std::path::Path;

use keelson_client::offline::{self, Fault};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{host, plan};

/// For `keelson status`: a line for each process whose cache is of no use, or would fall behind.
pub fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for process in plan::processes(cluster, layout, &host::facts()) {
        let directory = process
            .arguments
            .iter()
            .find_map(|argument| argument.strip_prefix("--offline-cache-dir="));
        if let Some(Err(fault)) = directory.map(|directory| offline::inspect(Path::new(directory)))
        {
            lines.push(describe(process.kind(), &fault));
        }
    }
    lines
}

fn describe(component: &str, fault: &Fault) -> String {
    let remedy = match fault {
        Fault::Unwritable { .. } => "free space on that disk, or make it writable".to_owned(),
        Fault::Damaged { .. } | Fault::Missing(_) => {
            format!("while a server responds, `keelson restart {component}` writes it again")
        }
    };
    format!(
        "pods may not start after a boot without a server, because in the offline cache {fault}; {remedy}"
    )
}
