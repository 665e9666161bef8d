//! The warnings that objects get as events: each once, for as long as it holds.

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::events::EventRecorder;
use keelson_routing::forward::Transport;
use keelson_routing::ingress::Ingress;
use keelson_routing::meta::{Kind, Origin, Problem};
use keelson_routing::plan::{Forwarding, Plan};
use keelson_routing::table::Site;
use keelson_routing::{ACME, htpasswd};

use super::acme;
use super::class_addresses::Classes;
use super::secrets::ORDERED;
use super::view::{INGRESS_PORTS, View};

const MAX_PROBLEMS_PER_OBJECT: usize = 24;
/// With these, an Ingress is served as well as it can be. `keelson why` finds a missing backend by
/// itself.
const MINOR: [&str; 5] = [
    "UnsupportedAnnotation",
    "InvalidAnnotation",
    "BackendNotFound",
    "ChallengeNotRemoved",
    "CertManagerNotInstalled",
];

/// The reason of the first problem of each Ingress that is not served as it is written, keyed by
/// UID.
pub type Faults = HashMap<Box<str>, &'static str>;

/// What is known of those who provide certificates.
pub struct Certificates<'a> {
    pub of_acme: &'a acme::Problems,
    pub has_cert_manager: bool,
}

impl Certificates<'_> {
    fn problems(
        &self,
        origin: &Origin,
        asks_only_cert_manager: bool,
    ) -> impl Iterator<Item = Problem> {
        let absent = (asks_only_cert_manager && !self.has_cert_manager).then(|| {
            let message = format!(
                "An annotation asks cert-manager for certificates, but it is not installed, so none is issued or renewed. \
                 Install it, or use the built-in ACME client: annotate this {} with {ACME}=true, and a Secret that exists \
                 already with {ORDERED}=replace",
                origin.kind.name()
            );
            Problem::new("CertManagerNotInstalled", message)
        });
        self.of_acme.of(origin).iter().cloned().chain(absent)
    }
}

#[derive(Default)]
pub struct Told(HashSet<(Box<str>, Problem)>);

impl Told {
    pub fn update(
        &mut self,
        (plan, forwarding, classes): (&Plan, &Forwarding, &Classes<'_>),
        view: &View,
        certificates: &Certificates<'_>,
        events: &EventRecorder,
    ) -> Faults {
        let mut faults = Faults::new();
        let before = std::mem::take(&mut self.0);
        let mut tell = |about: ObjectReference, problem: Problem| {
            let entry = (about.uid.as_deref().unwrap_or_default().into(), problem);
            if !before.contains(&entry) && !self.0.contains(&entry) {
                events.warning(&about, entry.1.reason, &entry.1.message);
            }
            self.0.insert(entry);
        };
        let of_ports: Vec<Problem> = INGRESS_PORTS
            .into_iter()
            .filter_map(|port| view.port_problem(port))
            .collect();
        for ingress in &plan.ingresses {
            let general = plan
                .conflicts
                .get(&ingress.origin)
                .into_iter()
                .chain(&of_ports)
                .chain(&ingress.problems);
            let all = classes
                .address_problem(ingress, view)
                .into_iter()
                .chain(general.cloned());
            let all = all
                .chain(of_references(ingress, view))
                .chain(lacks_certificate(ingress, plan, classes));
            let all = all.chain(
                certificates.problems(&ingress.origin, ingress.names_issuer && !ingress.acme),
            );
            for problem in all.take(MAX_PROBLEMS_PER_OBJECT) {
                if !MINOR.contains(&problem.reason) {
                    faults
                        .entry(ingress.meta.uid.clone())
                        .or_insert(problem.reason);
                }
                tell(ingress.meta.reference(Kind::Ingress), problem);
            }
        }
        for gateway in plan.gateways.iter().map(|report| &report.gateway) {
            let of_certificates =
                certificates.problems(&gateway.origin, gateway.names_issuer && !gateway.acme);
            let others = plan
                .conflicts
                .get(&gateway.origin)
                .into_iter()
                .chain(&gateway.ignored);
            of_certificates
                .chain(others.cloned())
                .for_each(|problem| tell(gateway.reference(), problem));
        }
        for route in plan.routes.iter().map(|report| &report.route) {
            if let Some(conflict) = plan.conflicts.get(&route.origin) {
                tell(route.meta.reference(route.origin.kind), conflict.clone());
            }
        }
        for (route, conflict) in forwarding
            .routes
            .iter()
            .filter_map(|it| Some((&it.route, it.conflict.clone()?)))
        {
            tell(
                route.meta.reference_as(route.transport.route_kind()),
                conflict,
            );
        }
        for (owner, problem) in classes.problems() {
            tell(owner, problem);
        }
        faults
    }
}

fn lacks_certificate(ingress: &Ingress, plan: &Plan, classes: &Classes<'_>) -> Option<Problem> {
    let address = match classes.exclusive_addresses(ingress) {
        Some(own) => Some(*own.first()?),
        None => None,
    };
    let frontend = plan.table.frontends.get(&Site { address, port: 443 })?;
    let lacks = |host: &str| {
        frontend.certificates(host).next().is_none() && frontend.passthrough(host).is_none()
    };
    let host = ingress
        .without_certificate
        .iter()
        .find(|host| lacks(host))?;
    let message = format!(
        "The host {host} gets a self-signed certificate: spec.tls names no Secret, and no other has one for it"
    );
    Some(Problem::new("NoCertificate", message))
}

fn of_references(ingress: &Ingress, view: &View) -> Vec<Problem> {
    let targets = ingress
        .rules
        .iter()
        .flat_map(|(_, rule)| &rule.backends)
        .filter_map(|it| it.target.as_ref());
    let mut problems: Vec<Problem> = targets
        .filter_map(|target| view.backend_problem(target, Transport::Tcp))
        .collect();
    if !ingress.acme {
        problems.extend(
            ingress
                .tls
                .iter()
                .filter_map(|(_, secret)| view.certificate_problem(secret)),
        );
    } else if ingress.tls.is_empty() || ingress.tls.iter().any(|(host, _)| host.is_empty()) {
        problems.push(Problem::new(
            "CertificateFailed",
            "ACME has no certificate for a rule without a host",
        ));
    }
    if let Some(auth) = ingress
        .rules
        .iter()
        .find_map(|(_, rule)| rule.settings.basic_auth.as_ref())
    {
        let fault = match view.secret(&auth.secret).and_then(|secret| secret.passwords.as_ref()) {
            None => Some("does not exist or has no key auth. All requests get 503".to_owned()),
            Some(file) => htpasswd::read(&file.0).1.map(|line| {
                format!("has no usable hash in line {line}. Use htpasswd with -B (a cost up to 12), -m or -s")
            }),
        };
        problems.extend(fault.map(|fault| {
            Problem::new(
                "InvalidAuthSecret",
                format!("The Secret {} {fault}", auth.secret),
            )
        }));
    }
    if let Some(auth) = ingress
        .middleware
        .as_ref()
        .and_then(|it| it.client_auth.as_ref())
        .filter(|_| !ingress.rules.is_empty())
        && let Some(why) = view
            .secret(&auth.secret)
            .map_or(Some("it does not exist"), |it| it.authorities().err())
    {
        let message = format!(
            "The Secret {} cannot be used: {why}. All requests for the Ingress's hosts get 503",
            auth.secret
        );
        problems.push(Problem::new("InvalidAuthSecret", message));
    }
    problems.dedup();
    problems
}
