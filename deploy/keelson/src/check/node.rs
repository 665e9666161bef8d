//! Sections 4.2 and 4.3: the node agents and proxies of this machine.

use jiff::Timestamp;
use keelson_machine::cluster::Layout;
use keelson_machine::pki::Certificate;
use keelson_machine::processes::arguments::Process;
use keelson_machine::processes::supervisor;

use super::Outcome;
use super::probe::Listener;
use super::process::{FlagChecks, Processes};
use super::report::{Report, fail, not_applicable, pass, warn, worst};

pub async fn evaluate(report: &mut Report, layout: &Layout, processes: &Processes) {
    let (mut anonymous, mut authorized, mut ciphers) = (Vec::new(), Vec::new(), Vec::new());
    for agent in processes.of("nodeagent") {
        let node = node_name(agent);
        let is_bound = agent
            .get("address")
            .is_some_and(|address| !["0.0.0.0", "::"].contains(&address.as_str()));
        let address = agent.address(if is_bound { "address" } else { "node-ip" }, "port");
        let listener = Listener {
            layout,
            address,
            name: &node,
        };
        let expect = |wanted: u16,
                      whose: &str,
                      response: std::io::Result<u16>,
                      remediation: &str| match response {
            Ok(code) if code == wanted => pass(format!("GET /pods {whose} gets {code}")),
            Ok(code) => fail(
                format!("GET /pods on {node} {whose} gets {code}"),
                remediation,
            ),
            Err(error) => listener.unreachable(&error),
        };
        anonymous.push(expect(
            401,
            "without credentials",
            listener.get(None, "/pods").await,
            "keelson upgrade",
        ));
        // A certificate that every machine has, and that no role gives access to an agent.
        let response = listener.get(Some(&node), "/pods").await;
        authorized.push(expect(
            403,
            "with a node's certificate",
            response,
            "see 1.2.6 and 5.1.10 on a server",
        ));
        ciphers.push(listener.has_only_strong_ciphers().await);
    }
    report.add(
        "4.2.1",
        "The node agent rejects anonymous requests",
        worst(anonymous),
    );
    report.add(
        "4.2.2",
        "The node agent authorizes requests",
        worst(authorized),
    );
    report.add(
        "4.2.12",
        "The node agent uses only strong cipher suites",
        worst(ciphers),
    );

    let agents =
        |evaluate: &dyn Fn(&Process) -> Outcome| worst(processes.of("nodeagent").map(evaluate));
    let outcome = agents(&|agent| agent.names_files(&["client-ca-file"]));
    report.add(
        "4.2.3",
        "The node agent verifies client certificates",
        outcome,
    );
    let outcome = agents(&|agent| agent.is_on_loopback("healthz-bind-address"));
    report.add(
        "4.2.4",
        "The node agent's only port without authentication (health and metrics) is local",
        outcome,
    );
    let outcome =
        not_applicable("the agent has no such option; it accepts streams only from the API server");
    report.add("4.2.5", "Idle streams are closed", outcome);
    let outcome =
        not_applicable("the node uses nftables tables of its own, and always manages them");
    report.add(
        "4.2.6",
        "The node agent manages its iptables chains",
        outcome,
    );
    let outcome = not_applicable("the agent has no such option; it combines repeated events");
    report.add(
        "4.2.8",
        "The rate of events loses none that matter",
        outcome,
    );
    let outcome = agents(&|agent| is_named_by_certificate(layout, agent));
    report.add(
        "4.2.7",
        "The node's name is the one in its certificate",
        outcome,
    );
    let outcome = agents(&|agent| agent.names_files(&["tls-cert-file", "tls-private-key-file"]));
    report.add("4.2.9", "The node agent has a serving certificate", outcome);
    report.add(
        "4.2.10",
        "The node's client certificate is renewed",
        is_renewed(layout, processes),
    );
    report.add(
        "4.2.11",
        "The node's serving certificate is renewed",
        is_renewed(layout, processes),
    );
    let outcome = agents(&|agent| match agent
        .get("pod-max-pids")
        .filter(|limit| limit.parse().is_ok_and(|limit: i64| limit > 0))
    {
        Some(limit) => pass(format!("a pod may have {limit}")),
        None => warn(
            "as in Kubernetes there is no limit by default, since no number fits all workloads",
            agent.set("pod-max-pids", "4096"),
        ),
    });
    report.add("4.2.13", "The processes of a pod are limited", outcome);
    let outcome = agents(&|agent| match has_seccomp_default(agent) {
        true => pass("--seccomp-default is set"),
        false => warn(
            "as in Kubernetes it is off by default, since it breaks some workloads",
            agent.set("seccomp-default", "true"),
        ),
    });
    report.add(
        "4.2.14",
        "Containers get the default seccomp profile",
        outcome,
    );
    let outcome = worst(
        processes
            .of("nodeproxy")
            .map(|proxy| proxy.is_on_loopback("healthz-bind-address")),
    );
    report.add(
        "4.3.1",
        "The proxy's metrics cannot be reached from other machines",
        outcome,
    );
}

pub fn has_seccomp_default(agent: &Process) -> bool {
    agent.get("seccomp-default").as_deref() == Some("true")
}

/// The name under which the machine keeps the node's identity.
fn node_name(agent: &Process) -> String {
    agent
        .name
        .split_once('-')
        .map(|(_, node)| node.to_owned())
        .unwrap_or_default()
}

/// The benchmark's concern with `--hostname-override` is a name that the certificate does not have.
fn is_named_by_certificate(layout: &Layout, agent: &Process) -> Outcome {
    let name = agent.get("hostname-override").unwrap_or_default();
    match Certificate::read(layout, &node_name(agent)) {
        Ok(certificate) if certificate.name == format!("system:node:{name}") => {
            pass(certificate.name)
        }
        Ok(certificate) => fail(
            format!(
                "the node {name} has the certificate of {}",
                certificate.name
            ),
            agent.unset("hostname-override"),
        ),
        Err(error) => fail(error.to_string(), "keelson certs renew"),
    }
}

/// A node has one certificate for both uses, which the supervisor renews after half of its life.
pub fn is_renewed(layout: &Layout, processes: &Processes) -> Outcome {
    if !supervisor::is_running(layout) {
        return fail(
            "the supervisor, which renews it, is not running",
            "keelson up",
        );
    }
    let yesterday = Timestamp::now() - jiff::SignedDuration::from_hours(24);
    worst(processes.of("nodeagent").map(|agent| {
        match Certificate::read(layout, &node_name(agent)) {
            Ok(own) if own.renewal() > yesterday => pass(format!(
                "the supervisor renews it on {}",
                own.renewal().strftime("%F")
            )),
            Ok(own) => fail(
                format!("its renewal was due on {}", own.renewal().strftime("%F")),
                "keelson certs renew",
            ),
            Err(error) => fail(error.to_string(), "keelson certs renew"),
        }
    }))
}
