//! Writes the status as lines for a person.

use keelson_formats::durations::human_duration;
use keelson_machine::processes::supervisor;
use keelson_process::version;

use super::{Actor, ApiServer, Member, NodeSummary, Process, Status};
use crate::{store, wireguard};

impl Status {
    pub(super) fn lines(&self) -> Vec<String> {
        let mebibytes = |bytes: f64| format!("{:.1} MiB", bytes / f64::from(1 << 20));
        let supervisor = if self.supervisor_running {
            "running"
        } else {
            "not running"
        };
        let mut lines = vec![format!(
            "keelson {}   supervisor: {supervisor}",
            version::text()
        )];
        lines.extend(self.standing.lines.iter().cloned().chain([String::new()]));
        lines.push(format!(
            "{:<24} {:>8} {:>10} {:>9} {:>9}",
            "PROCESS", "PID", "MEMORY", "RESTARTS", "AGE"
        ));
        for Process {
            name,
            pid,
            memory_bytes,
            restarts,
            age_seconds,
            ..
        } in &self.processes
        {
            let memory =
                memory_bytes.map_or_else(|| "?".to_owned(), |bytes| mebibytes(bytes as f64));
            lines.push(match pid {
                Some(pid) => {
                    format!(
                        "{name:<24} {pid:>8} {memory:>10} {restarts:>9} {:>9}",
                        human_duration(*age_seconds)
                    )
                }
                None => format!("{name:<24} not running"),
            });
        }
        let mut restarted = vec![(supervisor::NAME, &self.supervisor_restarted_actors)];
        restarted.extend(
            self.processes
                .iter()
                .map(|process| (process.name.as_str(), &process.restarted_actors)),
        );
        if restarted.iter().any(|(_, actors)| !actors.is_empty()) {
            lines.extend([
                String::new(),
                format!("{:<56} {:>9}  LAST CAUSE", "RESTARTED ACTOR", "RESTARTS"),
            ]);
        }
        for (process, actors) in restarted {
            for Actor {
                name,
                restarts,
                last_cause,
            } in actors
            {
                // A panic's message may quote an object.
                let (name, cause) = (
                    format!("{process}/{name}"),
                    last_cause.replace(char::is_control, " "),
                );
                lines.push(format!("{name:<56} {restarts:>9}  {cause}"));
            }
        }
        if !self.store_members.is_empty() {
            lines.push(String::new());
            lines.push(format!(
                "{:<24} {:<10} {:>10} {:>12} {:>10}",
                "STORE MEMBER", "ROLE", "RAFT TERM", "RAFT INDEX", "SIZE"
            ));
        }
        for Member {
            name,
            role,
            witness,
            raft_term,
            raft_index,
            size_bytes,
            error,
        } in &self.store_members
        {
            let name = if *witness {
                format!("{name} (witness)")
            } else {
                name.clone()
            };
            lines.push(match error {
                Some(error) if *raft_term == 0 => format!("{name:<24} unreachable: {error}"),
                _ => format!(
                    "{name:<24} {role:<10} {raft_term:>10} {raft_index:>12} {:>10}",
                    mebibytes(*size_bytes as f64)
                ),
            });
        }
        let voters = self
            .store_members
            .iter()
            .filter(|member| member.role != "learner")
            .count();
        lines.extend(store::advice(
            voters,
            self.store_members.iter().any(|member| member.witness),
        ));
        lines.extend(self.notes.iter().cloned());
        if self.api_servers.is_empty() {
            return lines;
        }
        lines.extend([String::new(), format!("{:<32} STATUS", "API SERVER")]);
        lines.extend(
            self.api_servers
                .iter()
                .map(|ApiServer { url, error }| match error {
                    None => format!("{url:<32} answers"),
                    Some(error) => format!("{url:<32} unreachable: {error}"),
                }),
        );
        lines.extend([
            String::new(),
            format!(
                "{:<24} {:<10} {:<18} {:<18} VERSION",
                "NODE", "STATUS", "ADDRESS", "POD CIDR"
            ),
        ]);
        for NodeSummary {
            name,
            ready,
            address,
            pod_cidr,
            version,
        } in &self.nodes
        {
            let state = if *ready { "Ready" } else { "NotReady" };
            lines.push(format!(
                "{name:<24} {state:<10} {address:<18} {pod_cidr:<18} {version}"
            ));
        }
        lines.extend(wireguard::lines(&self.wireguard));
        lines
    }
}
