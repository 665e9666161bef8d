//! Sections 1.3, 1.4 and 2: the controllers, the scheduler and the store.

use std::net::{Ipv4Addr, SocketAddr};

use keelson_machine::cluster::Layout;
use keelson_machine::processes::arguments::Process;

use super::Outcome;
use super::node::is_renewed;
use super::probe::Listener;
use super::process::{FlagChecks, Processes};
use super::report::{Report, fail, not_applicable, pass, warn, worst};

pub async fn evaluate(report: &mut Report, layout: &Layout, processes: &Processes) {
    for (kind, of_profiling, of_address) in [
        ("controllers", "1.3.2", "1.3.7"),
        ("scheduler", "1.4.1", "1.4.2"),
    ] {
        let process = processes.one(kind);
        let listener = Listener {
            layout,
            address: process.address("bind-address", "secure-port"),
            name: "localhost",
        };
        let outcome = if listener.address.port() == 0 {
            pass("it has no listener")
        } else {
            listener.has_no_profiling().await
        };
        report.add(
            of_profiling,
            &format!("The {kind} process serves no profiles"),
            outcome,
        );
        let outcome = process.is_on_loopback("bind-address");
        report.add(
            of_address,
            &format!("The {kind} process cannot be reached from other machines"),
            outcome,
        );
    }
    let controllers = processes.one("controllers");
    let flag = "terminated-pod-gc-threshold";
    let outcome = match controllers.get(flag).as_deref().unwrap_or("12500") {
        "0" => fail("all of them are kept", controllers.set(flag, "12500")),
        threshold => pass(format!("at most {threshold} are kept")),
    };
    report.add("1.3.1", "Terminated pods are garbage collected", outcome);
    let outcome = warn(
        "all controllers run in one process, under the identity system:kube-controller-manager",
        "there is no option for it; keep controllers.kubeconfig and its key private (1.1.17, 1.1.21)",
    );
    report.add(
        "1.3.3",
        "Each controller has a service account of its own",
        outcome,
    );
    let outcome = not_applicable(
        "the controllers hold no signing key; the API server signs all tokens (1.2.22)",
    );
    report.add(
        "1.3.4",
        "The controllers sign tokens with a key of their own",
        outcome,
    );
    report.add(
        "1.3.5",
        "Pods get the CA of the API server",
        controllers.names_files(&["root-ca-file"]),
    );
    report.add(
        "1.3.6",
        "Nodes' serving certificates are renewed",
        is_renewed(layout, processes),
    );
    store(report, layout, processes).await;
}

async fn store(report: &mut Report, layout: &Layout, processes: &Processes) {
    let members = || processes.of("raftstore");
    for (ids, whom, prefix, urls) in [
        (["2.1", "2.2", "2.3"], "clients", "", "listen-client-urls"),
        (["2.4", "2.5", "2.6"], "peers", "peer-", "listen-peer-urls"),
    ] {
        let [certificate, key, ca] =
            ["cert-file", "key-file", "trusted-ca-file"].map(|flag| format!("{prefix}{flag}"));
        let serves_tls =
            |member: &Process| match member.get(urls).filter(|urls| urls.contains("http://")) {
                Some(plain) => fail(
                    format!("{} listens on {plain}", member.name),
                    member.unset(urls),
                ),
                None => member.names_files(&[&certificate, &key]),
            };
        report.add(
            ids[0],
            &format!("The store serves TLS to {whom}"),
            worst(members().map(serves_tls)),
        );
        let mut outcomes = Vec::new();
        for member in members() {
            for address in member
                .get(urls)
                .iter()
                .flat_map(|urls| urls.split(','))
                .filter_map(address_of)
            {
                let listener = Listener {
                    layout,
                    address,
                    name: "localhost",
                };
                outcomes.push(listener.requires_certificate(member.set(&ca, "FILE")).await);
            }
        }
        report.add(
            ids[1],
            &format!("The store requires certificates of {whom}"),
            worst(outcomes),
        );
        let outcome = not_applicable("the store cannot make a certificate for itself");
        report.add(
            ids[2],
            &format!("The store shows {whom} no self-signed certificate"),
            outcome,
        );
    }
    let cluster_ca = processes.one("apiserver").get("client-ca-file");
    report.add(
        "2.7",
        "The store has a CA of its own",
        worst(members().map(|member| own_ca(member, &cluster_ca))),
    );
}

fn own_ca(member: &Process, cluster_ca: &Option<String>) -> Outcome {
    if member.get("trusted-ca-file") != *cluster_ca {
        return pass("it differs from the API server's client CA");
    }
    match member.get("client-cert-allowed-cn") {
        Some(names) => warn(
            format!(
                "the cluster has one CA; in its place the store accepts only the common names {names}"
            ),
            "there is no option for it; approve no CertificateSigningRequest for these names",
        ),
        None => fail(
            "it accepts every certificate of the cluster's CA",
            member.unset("client-cert-allowed-cn"),
        ),
    }
}

fn address_of(url: &str) -> Option<SocketAddr> {
    let address: SocketAddr = url.strip_prefix("https://")?.parse().ok()?;
    Some(if address.ip().is_unspecified() {
        (Ipv4Addr::LOCALHOST, address.port()).into()
    } else {
        address
    })
}
