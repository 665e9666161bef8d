//! Backends that a tenant names by host: the server of an `auth-url`, and a Service of the type
//! ExternalName.
//!
//! They get their endpoints here, before any request, and only those that [`reach`] allows. The
//! watches for that run only while the table has such a backend.
//!
//! The gateway evaluates NetworkPolicies itself here, because to the kernel these connections are
//! the gateway's, which every backend admits.

mod names;
mod reach;
mod told;
mod view;

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::ObjectKey;
use keelson_client::informer::Snapshot;
use keelson_routing::backend_tls::{Policies, Validation};
use keelson_routing::ingress::Ingress;
use keelson_routing::meta::Kind;
use keelson_routing::rule::{Port, Protocol, Target};

use super::services::Service;
use super::{Context, Flagged};
use crate::serve::backend::{Backend, Transport, Way};
use crate::serve::{BackendKey, Purpose, Routes, SignOnKey};
use names::Names;
use reach::{Identity, Labels, Reached, Rejection, Search};
use told::Refused;
pub use told::Told;
use view::{View, Watches};

/// The most outbound backends that one namespace may have.
const MAX_PER_NAMESPACE: usize = 256;

/// A backend, and what it is to lead to.
pub struct Wanted<'a> {
    backend: &'a Backend,
    /// The request counts as one from a pod that this Service selects.
    caller: &'a ObjectKey,
    host: &'a str,
    /// None if the Service lacks it.
    port: Option<u16>,
    protocol: Protocol,
    validation: Option<&'a Arc<Validation>>,
    /// None for an ExternalName.
    sign_on: Option<&'a SignOnKey>,
}

/// All that the routes have, in a fixed order. The sign-on at a request's own host needs no check:
/// anybody can ask that.
pub fn wanted<'a>(
    routes: &'a Routes,
    services: &'a Snapshot<Service>,
    policies: &'a Policies,
) -> Vec<Wanted<'a>> {
    let mut all = Vec::new();
    for (key, backend) in &routes.sign_on {
        let Some(server) = &key.server else { continue };
        let (host, protocol) = (
            &*server.host,
            Protocol {
                http2: false,
                tls: server.tls,
            },
        );
        all.push(Wanted {
            backend,
            caller: &key.service,
            host,
            port: Some(server.port),
            protocol,
            validation: None,
            sign_on: Some(key),
        });
    }
    for (caller, backends) in &routes.backends {
        let Some((service, host)) = services
            .get_key(caller)
            .and_then(|it| Some((it, it.external_name.as_deref()?)))
        else {
            continue;
        };
        for (key, backend) in backends
            .iter()
            .filter(|(key, _)| key.purpose != Purpose::Udp)
        {
            let BackendKey {
                target: Target { port, protocol, .. },
                purpose,
            } = key;
            let listed = service.port(port);
            let port = listed
                .map(|it| it.target)
                .or(if let Port::Number(number) = port {
                    Some(*number)
                } else {
                    None
                });
            let protocol = protocol
                .or(listed.map(|it| it.protocol))
                .unwrap_or_default();
            let validation = policies
                .of_port(caller, listed.map_or("", |it| &it.name))
                .filter(|_| *purpose == Purpose::Route);
            all.push(Wanted {
                backend,
                caller,
                host,
                port,
                protocol,
                validation,
                sign_on: None,
            });
        }
    }
    all.sort_by_key(|it| (it.caller, it.host, it.port));
    all
}

pub struct Outbound {
    pub changes: Flagged,
    watches: Watches,
    names: Names,
}

impl Outbound {
    pub fn start(context: &Context) -> Outbound {
        let changes = Flagged::new(&context.watcher);
        Outbound {
            watches: Watches::start(&changes.watcher),
            names: Names::new(changes.watcher.wake.clone()),
            changes,
        }
    }

    /// None until its watches have synced. All then stays as it is.
    pub fn fill(
        &mut self,
        wanted: &[Wanted<'_>],
        known: Known<'_>,
        context: &Context,
    ) -> Option<Refused> {
        let (snapshots, mut refused) = (
            self.watches.snapshots(&self.changes.watcher)?,
            Refused::new(),
        );
        let Known {
            routes,
            services,
            slices,
            ..
        } = known;
        let cluster = &View {
            snapshots,
            services,
            slices,
            table: &routes.table,
            options: &context.options,
            names: &self.names,
            local: Default::default(),
        };
        let (mut counts, none) = (HashMap::<_, usize>::new(), Labels::new());
        for one in wanted {
            let count = counts
                .entry(&one.caller.namespace)
                .and_modify(|count| *count += 1)
                .or_default();
            let labels = services
                .get_key(one.caller)
                .map_or(&none, |service| &service.selector);
            let search = Search {
                cluster,
                caller: Identity {
                    namespace: &one.caller.namespace,
                    labels,
                    named_ports: &[],
                },
            };
            let port = if *count < MAX_PER_NAMESPACE {
                one.port.ok_or(Rejection::NoService)
            } else {
                Err(Rejection::TooMany)
            };
            match port.and_then(|port| search.reach(one.host, port)) {
                Ok(Reached { addresses, are_own }) => {
                    let way = if are_own {
                        Way::Own
                    } else {
                        Way::Named(one.host.trim_end_matches('.').into())
                    };
                    one.backend.set_by(
                        Transport::new(one.protocol, way, one.validation.cloned()),
                        addresses,
                        one.host,
                    );
                }
                Err(Rejection::Pending) if !one.backend.is_settled() => {}
                // These pass by themselves.
                Err(rejection @ (Rejection::Pending | Rejection::NoPod)) => {
                    one.backend.refuse(rejection.text())
                }
                Err(rejection) => {
                    one.backend.refuse(rejection.text());
                    report(one, rejection, known, &mut refused);
                }
            }
        }
        self.names.forget_unused();
        Some(refused)
    }
}

fn report(wanted: &Wanted<'_>, rejection: Rejection, known: Known<'_>, refused: &mut Refused) {
    let what = if wanted.sign_on.is_some() {
        "auth-url"
    } else {
        "the ExternalName"
    };
    let message = || {
        format!(
            "Requests fail, because {what} {} cannot be used: {}",
            wanted.host,
            rejection.text()
        )
    };
    let uses = |ingress: &&Arc<Ingress>| {
        let sign_on = ingress
            .middleware
            .as_ref()
            .and_then(|it| it.sign_on.as_ref());
        let mut targets = ingress
            .rules
            .iter()
            .flat_map(|(_, rule)| &rule.backends)
            .flat_map(|it| &it.target);
        wanted
            .sign_on
            .is_none_or(|key| sign_on.is_some_and(|it| it.server == key.server))
            && targets.any(|target| target.service == *wanted.caller)
    };
    for ingress in known
        .ingresses
        .iter()
        .filter(|it| it.meta.key.namespace == wanted.caller.namespace)
        .filter(uses)
    {
        refused
            .entry(ingress.meta.uid.clone())
            .or_insert_with(|| (ingress.meta.reference(Kind::Ingress), message()));
    }
    if let Some(service) = known
        .services
        .get_key(wanted.caller)
        .filter(|_| wanted.sign_on.is_none())
    {
        let (api_version, kind) = (Some("v1".to_owned()), Some("Service".to_owned()));
        let about = ObjectReference {
            api_version,
            kind,
            ..service.meta.reference(Kind::Ingress)
        };
        refused
            .entry(service.meta.uid.clone())
            .or_insert_with(|| (about, message()));
    }
}

/// What the gateway follows anyway.
#[derive(Clone, Copy)]
pub struct Known<'a> {
    pub routes: &'a Routes,
    pub services: &'a Snapshot<Service>,
    pub slices: &'a Snapshot<EndpointSlice>,
    pub ingresses: &'a [Arc<Ingress>],
}
