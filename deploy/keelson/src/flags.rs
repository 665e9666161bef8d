//! Flags of one's own for single components.

use std::collections::BTreeMap;
use std::process::Command;

use clap::Args;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::plan::{self, Facts};

#[derive(Args, Default)]
pub struct ComponentFlags {
    /// A flag for one component, such as apiserver=--v=4 or nodeagent-node-2=--max-pods=20; may be given again
    #[arg(long = "flag", value_name = "COMPONENT=FLAG", value_parser = component_flag)]
    flags: Vec<(String, String)>,
}

fn component_flag(text: &str) -> std::result::Result<(String, String), String> {
    match text.split_once('=') {
        Some((component, flag)) if flag.starts_with("--") => Ok((component.to_owned(), flag.to_owned())),
        _ => Err("write COMPONENT=--flag=value".to_owned()),
    }
}

impl ComponentFlags {
    /// They replace all that were given before, unless there are none.
    pub fn give(&self, cluster: &mut Cluster, layout: &Layout, facts: &Facts) -> Result<()> {
        // `--binaries` may name an earlier release.
        let help = Command::new(crate::layout::program(&cluster.binaries, "apiserver")).arg("--help").output();
        cluster.writes_audit_log =
            help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--audit-log-path"));
        if self.flags.is_empty() {
            return Ok(());
        }
        let mut flags = BTreeMap::<String, Vec<String>>::new();
        for (component, flag) in &self.flags {
            flags.entry(component.clone()).or_default().push(flag.clone());
        }
        cluster.extra_flags = flags;
        check(cluster, layout, facts)
    }
}

/// Flags of one's own are stored with the cluster, so a wrong one would come back each time.
pub fn check(cluster: &Cluster, layout: &Layout, facts: &Facts) -> Result<()> {
    let processes = plan::processes(cluster, layout, facts);
    for component in cluster.extra_flags.keys() {
        let mut meant = processes.iter().filter(|process| process.is(component)).peekable();
        if meant.peek().is_none() {
            let names: Vec<&str> = processes.iter().map(|process| process.name.as_str()).collect();
            return Err(Error::new(format!("--flag names {component}, which is no component of this cluster"))
                .hint(format!("name one of {}, or all of a kind, such as nodeagent", names.join(", "))));
        }
        for process in meant {
            // Arguments are read in their order, and what is wrong with one is said before the help that ends them.
            let answer = Command::new(&process.program).args(&process.arguments).arg("--help").output();
            let answer = answer.map_err(|error| Error::file("run", &process.program, error))?;
            if !answer.status.success() {
                let why = String::from_utf8_lossy(&answer.stderr);
                return Err(Error::new(format!("{} refuses its flags", process.name)).quoting(&why));
            }
        }
    }
    Ok(())
}
