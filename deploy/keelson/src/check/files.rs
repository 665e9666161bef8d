//! Sections 1.1 and 4.1: modes and owners of files.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files::entries;

use super::Outcome;
use super::process::Processes;
use super::report::{Report, fail, not_applicable, pass};

pub fn control_plane(
    report: &mut Report,
    layout: &Layout,
    cluster: &Cluster,
    processes: &Processes,
) {
    // There are no static pods: the components' options are in cluster.json and in their own
    // configuration files.
    for (ids, kind, what) in [
        (
            ["1.1.1", "1.1.2"],
            "apiserver",
            "The API server's configuration",
        ),
        (
            ["1.1.3", "1.1.4"],
            "controllers",
            "The controllers' configuration",
        ),
        (
            ["1.1.5", "1.1.6"],
            "scheduler",
            "The scheduler's configuration",
        ),
        (["1.1.7", "1.1.8"], "raftstore", "The store's configuration"),
    ] {
        let own = processes
            .of(kind)
            .flat_map(|process| process.configuration_files());
        both(
            report,
            ids,
            what,
            &own.chain([layout.cluster_file()]).collect::<Vec<_>>(),
            0o600,
        );
    }
    let cni: Vec<PathBuf> = named(processes, "nodeagent", "cni-conf-dir")
        .iter()
        .flat_map(|directory| entries(directory))
        .collect();
    let is_closed = |directory: &Path| {
        directory
            .metadata()
            .is_ok_and(|it| it.uid() == 0 && it.mode() & 0o077 == 0)
    };
    let outcome = match cni.iter().all(|file| file.ancestors().any(is_closed)) {
        true => pass("it is in a directory that only root can enter"),
        false => mode(&cni, 0o600),
    };
    report.add("1.1.9", "Only root can read the CNI configuration", outcome);
    report.add(
        "1.1.10",
        "The CNI configuration belongs to root",
        owner(&cni),
    );
    let stores: Vec<PathBuf> = cluster
        .member_names()
        .iter()
        .map(|member| layout.store(member))
        .collect();
    both(
        report,
        ["1.1.11", "1.1.12"],
        "The store's data directory",
        &stores,
        0o700,
    );
    let kubeconfigs = |kind| named(processes, kind, "kubeconfig");
    let administrators = ["admin", "operator"].map(|name| layout.kubeconfig(name));
    both(
        report,
        ["1.1.13", "1.1.14"],
        "The administrator's kubeconfig",
        &administrators,
        0o600,
    );
    both(
        report,
        ["1.1.15", "1.1.16"],
        "The scheduler's kubeconfig",
        &kubeconfigs("scheduler"),
        0o600,
    );
    both(
        report,
        ["1.1.17", "1.1.18"],
        "The controllers' kubeconfig",
        &kubeconfigs("controllers"),
        0o600,
    );
    let mut pki = entries(&layout.pki());
    let ending = |extension: &str| -> Vec<PathBuf> {
        pki.iter()
            .filter(|file| file.extension().is_some_and(|own| own == extension))
            .cloned()
            .collect()
    };
    report.add(
        "1.1.20",
        "Certificates have mode 644 or stricter",
        mode(&ending("crt"), 0o644),
    );
    report.add(
        "1.1.21",
        "Private keys have mode 600 or stricter",
        mode(&ending("key"), 0o600),
    );
    pki.push(layout.pki());
    report.add(
        "1.1.19",
        "The PKI directory and its files belong to root",
        owner(&pki),
    );
}

pub fn node(report: &mut Report, layout: &Layout, processes: &Processes) {
    let agents = |flag| named(processes, "nodeagent", flag);
    // The systemd unit has no options of the agent.
    both(
        report,
        ["4.1.1", "4.1.2"],
        "The file with the node agent's options",
        &[layout.cluster_file()],
        0o600,
    );
    both(
        report,
        ["4.1.3", "4.1.4"],
        "The proxy's kubeconfig",
        &named(processes, "nodeproxy", "kubeconfig"),
        0o600,
    );
    both(
        report,
        ["4.1.5", "4.1.6"],
        "The node agent's kubeconfig",
        &agents("kubeconfig"),
        0o600,
    );
    both(
        report,
        ["4.1.7", "4.1.8"],
        "The node agent's client CA",
        &agents("client-ca-file"),
        0o644,
    );
    let own: Vec<PathBuf> = processes
        .of("nodeagent")
        .flat_map(|agent| agent.configuration_files())
        .collect();
    both(
        report,
        ["4.1.9", "4.1.10"],
        "The KubeletConfiguration",
        &own,
        0o600,
    );
}

fn named(processes: &Processes, kind: &'static str, flag: &str) -> Vec<PathBuf> {
    processes
        .of(kind)
        .filter_map(|process| process.path(flag))
        .collect()
}

fn both(
    report: &mut Report,
    [of_mode, of_owner]: [&'static str; 2],
    what: &str,
    paths: &[PathBuf],
    most: u32,
) {
    report.add(
        of_mode,
        &format!("{what} has mode {most:o} or stricter"),
        mode(paths, most),
    );
    report.add(of_owner, &format!("{what} belongs to root"), owner(paths));
}

fn mode(paths: &[PathBuf], most: u32) -> Outcome {
    each(paths, &format!("chmod {most:o}"), |found| {
        (found.mode() & 0o777 & !most != 0).then(|| format!("has mode {:o}", found.mode() & 0o777))
    })
}

fn owner(paths: &[PathBuf]) -> Outcome {
    each(paths, "chown root:root", |found| {
        (found.uid() != 0 || found.gid() != 0)
            .then(|| format!("belongs to {}:{}", found.uid(), found.gid()))
    })
}

fn each(
    paths: &[PathBuf],
    command: &str,
    fault: impl Fn(&std::fs::Metadata) -> Option<String>,
) -> Outcome {
    let found: Vec<_> = paths
        .iter()
        .filter_map(|path| Some((path.display().to_string(), path.metadata().ok()?)))
        .collect();
    let wrong: Vec<(&str, String)> = found
        .iter()
        .filter_map(|(path, found)| Some((path.as_str(), fault(found)?)))
        .collect();
    match (&wrong[..], &found[..]) {
        ([(path, fault), ..], _) => {
            let all: Vec<String> = wrong.iter().map(|(path, _)| quoted(path)).collect();
            fail(
                format!("{path} {fault}"),
                format!("{command} {}", all.join(" ")),
            )
        }
        (_, []) => not_applicable("there is no such file"),
        (_, [(path, _)]) => pass(path),
        (_, [(path, _), others @ ..]) => pass(format!("{path} and {} more", others.len())),
    }
}
