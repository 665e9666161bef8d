//! The warnings that objects get as events: each once, for as long as it holds.

use std::collections::HashSet;

use keelson_client::events::EventRecorder;
use keelson_routing::htpasswd;
use keelson_routing::ingress::Ingress;
use keelson_routing::meta::{Kind, Meta, Problem};
use keelson_routing::plan::Plan;

use super::view::View;

const MOST_OF_AN_OBJECT: usize = 24;

#[derive(Default)]
pub struct Told(HashSet<(Box<str>, Problem)>);

impl Told {
    pub fn update(&mut self, plan: &Plan, view: &View, events: &EventRecorder) {
        let before = std::mem::take(&mut self.0);
        let mut tell = |meta: &Meta, kind: Kind, problem: Problem| {
            let entry = (meta.uid.clone(), problem);
            if !before.contains(&entry) && !self.0.contains(&entry) {
                events.warning(&meta.reference(kind), entry.1.reason, &entry.1.message);
            }
            self.0.insert(entry);
        };
        let of_ports: Vec<Problem> = [80, 443].into_iter().filter_map(|port| view.port_problem(port)).collect();
        for ingress in &plan.ingresses {
            let general = plan.conflicts.get(&ingress.origin).into_iter().chain(&of_ports).chain(&ingress.problems);
            for problem in general.cloned().chain(of_references(ingress, view)).take(MOST_OF_AN_OBJECT) {
                tell(&ingress.meta, Kind::Ingress, problem);
            }
        }
        let gateways = plan.gateways.iter().map(|report| (&report.gateway.meta, &report.gateway.origin));
        for (meta, origin) in
            gateways.chain(plan.routes.iter().map(|report| (&report.route.meta, &report.route.origin)))
        {
            if let Some(conflict) = plan.conflicts.get(origin) {
                tell(meta, origin.kind, conflict.clone());
            }
        }
    }
}

fn of_references(ingress: &Ingress, view: &View) -> Vec<Problem> {
    let targets = ingress.rules.iter().flat_map(|(_, rule)| &rule.backends).filter_map(|it| it.target.as_ref());
    let mut problems: Vec<Problem> = targets.filter_map(|target| view.backend_problem(target)).collect();
    if !ingress.acme {
        problems.extend(ingress.tls.iter().filter_map(|(_, secret)| view.certificate_problem(secret)));
    } else if ingress.tls.is_empty() || ingress.tls.iter().any(|(host, _)| host.is_empty() || host.starts_with('*')) {
        problems
            .push(Problem::new("CertificateFailed", "ACME's HTTP-01 cannot prove a wildcard or a rule without a host"));
    }
    if let Some(auth) = ingress.rules.first().and_then(|(_, rule)| rule.settings.basic_auth.as_ref()) {
        let fault = match view.secret(&auth.secret).and_then(|secret| secret.passwords.as_ref()) {
            None => Some("does not exist or has no key auth. All requests get 503".to_owned()),
            Some(file) => htpasswd::read(&file.0).1.map(|line| {
                format!("has no usable hash in line {line}. Use htpasswd with -B (a cost up to 12), -m or -s")
            }),
        };
        problems.extend(
            fault.map(|fault| Problem::new("InvalidAuthSecret", format!("The Secret {} {fault}", auth.secret))),
        );
    }
    problems.dedup();
    problems
}
