//! Services and Ingresses: selectors and ports that match nothing, and pods that are not ready.

use std::collections::BTreeSet;
use std::net::IpAddr;

use keelson_objects::meta;
use keelson_objects::selector::label::{Labels, Selector};
use serde_json::{Value, json};

use super::configuration::missing;
use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{
    DAEMON_SETS, DEPLOYMENTS, PODS, Ref, SECRETS, SERVICES, STATEFUL_SETS, containers, has_ended, is_leaving, is_ready,
    listed,
};
use crate::view::agent;
use crate::view::{Lookup, parsed, selector_of};

/// Seconds in which a load balancer has an address.
const ADDRESS: i64 = 30;

/// Whether the Service sends connections to the pod.
pub fn serves(service: &Value, pod: &Value) -> bool {
    let counts_as_ready = is_ready(pod) || service.sub("spec").flag("publishNotReadyAddresses") == Some(true);
    counts_as_ready && !is_leaving(pod) && !has_ended(pod) && pod.sub("status").present("podIP")
}

pub fn service(inquiry: &Inquiry, service: &Value) -> Finding {
    let (this, spec) = (Ref::of(service), service.sub("spec"));
    if spec.text("type") == "ExternalName" {
        return Finding::fine(format!("is a DNS alias for {}", spec.text("externalName")));
    }
    if (this.namespace.as_str(), this.name.as_str()) == ("kube-system", "kube-dns") {
        return Finding::fine("is served by the DNS server of each node");
    }
    if spec.entries("selector").next().is_none() {
        return without_selector(inquiry, this);
    }
    if !inquiry.may_list_or_note(PODS, &this.namespace) {
        return Finding::fine("selects pods");
    }
    let selected = inquiry.selected(PODS, &this.namespace, &selector_of(service));
    let Some(ready) = parsed(&selected).find(|pod| serves(service, pod)) else {
        if parsed(&selected).all(|pod| has_ended(&pod)) {
            return Finding::new("selects no pod", selects_nothing(inquiry, service));
        }
        let mut pods = inquiry.suspects(selected);
        pods.retain(|pod| !has_ended(pod));
        return Finding::new("has no ready pod", inquiry.causes_of(pods));
    };
    let mut causes = ports(inquiry, service, spec.items("ports"), &ready);
    if spec.text("type") == "LoadBalancer" && service.at(&["status", "loadBalancer"]).items("ingress").is_empty() {
        let events = inquiry.events(service);
        let warning = events.iter().find(|event| event.text("type") == "Warning").map(|event| event.text("message"));
        if warning.is_some() || inquiry.age(meta::creation_timestamp(service)) >= ADDRESS {
            let message =
                format!("{this} has no external address: {}", warning.unwrap_or("no controller has given it one"));
            let next = if warning.is_some_and(|text| text.contains("pool") || text.contains("To share it")) {
                "ask for a free address, or have an administrator add some to the ConfigMap kube-system/load-balancer-pools"
            } else {
                "use a port that is free, or check the controller of its loadBalancerClass"
            };
            causes.push(Cause::new("NoAddress", this, message, next));
        }
    }
    Finding::new("has ready pods", causes)
}

fn without_selector(inquiry: &Inquiry, this: Ref) -> Finding {
    const SLICES: (&str, &str) = ("discovery.k8s.io", "endpointslices");
    let label = Selector::from_value(&json!({ "matchLabels": { "kubernetes.io/service-name": this.name } }));
    let slices = inquiry.selected(SLICES, &this.namespace, &label.unwrap_or_else(|_| Selector::nothing()));
    let is_built_in = this.namespace == "default" && this.name == "kubernetes";
    if is_built_in
        || !inquiry.may_list(SLICES, &this.namespace)
        || parsed(&slices).any(|slice| !slice.items("endpoints").is_empty())
    {
        return Finding::fine("has no selector: its EndpointSlices are managed by hand or by another controller");
    }
    let message = format!("{this} has neither a selector nor an EndpointSlice");
    Finding::new(
        "has no endpoints",
        [Cause::new("NoEndpoints", this, message, "give it a selector, or create an EndpointSlice for it")],
    )
}

fn selects_nothing(inquiry: &Inquiry, service: &Value) -> Vec<Cause> {
    let (this, selector) = (Ref::of(service), selector_of(service));
    // Its pods may be missing for a reason.
    let workloads = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS]
        .map(|resource| inquiry.entries_if_allowed(resource, &this.namespace))
        .concat();
    let meant = inquiry.memory.hold(parsed(&workloads).filter(|it| selector.matches(it.at(&["spec", "template"]))));
    if !meant.is_empty() {
        return inquiry.causes_of(meant);
    }
    let wanted: Vec<(&str, &str)> = service.sub("spec").entries("selector").collect();
    let pods = inquiry.entries(PODS, &this.namespace);
    let nearness = |pod: &dyn Labels| {
        wanted.iter().map(|(key, value)| pod.label(key).map_or(0, |own| 1 + usize::from(own == *value))).sum::<usize>()
    };
    let nearest = pods.iter().max_by_key(|pod| nearness(pod.as_ref())).and_then(|pod| pod.value().ok()).map(|pod| {
        let labels = pod.sub("metadata").entries("labels").filter(|(key, _)| !key.ends_with("-hash"));
        format!(
            "the nearest is {}, with: {}",
            Ref::of(&pod),
            listed(labels.map(|(key, value)| format!("{key}={value}")))
        )
    });
    let message = format!(
        "the selector {} of {this} matches no pod",
        listed(wanted.iter().map(|(key, value)| format!("{key}={value}")))
    );
    vec![
        Cause::new(
            "SelectorMatchesNothing",
            this,
            message,
            "make the selector and the pods' labels agree; both have to be in one namespace",
        )
        .detail(nearest),
    ]
}

fn declared<'a>(pod: &'a Value, protocol: &'a str) -> impl Iterator<Item = &'a Value> {
    containers(pod).flat_map(|container| container.items("ports")).filter(move |port| port.text("protocol") == protocol)
}

/// The pod's port of this name.
pub fn named_port(pod: &Value, protocol: &str, name: &str) -> Option<i64> {
    declared(pod, protocol).find(|port| port.text("name") == name)?.int("containerPort")
}

/// Where a port of a Service leads in this pod.
pub fn target_port(port: &Value, pod: &Value) -> Option<i64> {
    port.int("targetPort").or_else(|| named_port(pod, port.text("protocol"), port.text("targetPort")))
}

/// A container may listen on a port that it does not declare, and the other way round, so the pod's node is asked.
pub fn ports(inquiry: &Inquiry, service: &Value, ports: &[Value], pod: &Value) -> Vec<Cause> {
    let (this, backend) = (Ref::of(service), Ref::of(pod));
    let listeners = (!ports.is_empty() && inquiry.may_inspect()).then(|| agent::listeners(inquiry, pod)).flatten();
    let mut causes = Vec::new();
    for port in ports.iter().filter(|port| port.text("protocol") != "SCTP") {
        let (protocol, from) = (port.text("protocol"), format!("{this} sends port {} to", port.sub("port")));
        let own = |reason, message, next: &str| {
            Cause::new(reason, this.clone(), message, next).keyed(format!("{this} {}", port.sub("port")))
        };
        let numbers: BTreeSet<i64> = declared(pod, protocol).filter_map(|port| port.int("containerPort")).collect();
        let Some(target) = target_port(port, pod) else {
            let names = listed(declared(pod, protocol).map(|port| port.text("name")).filter(|name| !name.is_empty()));
            let message =
                format!("{from} the targetPort {}, and {backend} has no port of that name", port.sub("targetPort"));
            let cause =
                own("PortMatchesNothing", message, "name the container's port so, or set targetPort to its number");
            causes.push(cause.detail((!names.is_empty()).then(|| format!("its named ports: {names}"))));
            continue;
        };
        let open = listeners.iter().flatten().filter(|listener| listener.protocol == protocol);
        let is_local = |address: &str| address.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        let on_target: Vec<&str> =
            open.clone().filter(|it| i64::from(it.port) == target).map(|it| it.address.as_str()).collect();
        let others: BTreeSet<u32> = open.filter(|it| !is_local(&it.address)).map(|it| it.port).collect();
        if let Some(address) = on_target.first().filter(|_| on_target.iter().all(|address| is_local(address))) {
            let message = format!("{from} targetPort {target}, where {backend} listens on {address} only");
            causes.push(own("ListensOnLoopback", message, "make the application listen on 0.0.0.0"));
        } else if !on_target.is_empty() {
            continue;
        } else if !others.is_empty() {
            let message = format!("{from} targetPort {target}, but {backend} listens on {}", listed(&others));
            causes.push(own(
                "PortMatchesNothing",
                message,
                "set targetPort to the port on which the application listens",
            ));
        } else if !numbers.is_empty() && !numbers.contains(&target) {
            let message = format!("{from} targetPort {target}, but {backend} declares only {}", listed(&numbers));
            causes.push(
                own("PortMatchesNothing", message, "set targetPort to the port on which the application listens")
                    .advisory(listeners.is_none()),
            );
        } else if listeners.is_some() {
            inquiry.note(format!("{backend} behind {this} listens on no {protocol} port at the moment."));
        }
    }
    causes
}

/// The port of a Service that has this number or name.
pub fn port_of<'a>(service: &'a Value, port: &str) -> Result<&'a Value, Box<Cause>> {
    let (this, ports) = (Ref::of(service), service.sub("spec").items("ports"));
    let is_meant = |own: &&Value| {
        own.text("name") == port || own.int("port") == port.parse().ok() || (port.is_empty() && ports.len() == 1)
    };
    ports.iter().find(is_meant).ok_or_else(|| {
        let shown =
            listed(ports.iter().map(|own| format!("{} {}", own.sub("port"), own.text("name")).trim().to_owned()));
        let message = format!("{this} has no port {port}; it has {shown}");
        Box::new(Cause::new("NoSuchPort", this, message, "use one of the Service's ports, not the targetPort"))
    })
}

pub fn ingress(inquiry: &Inquiry, ingress: &Value) -> Finding {
    let (this, spec) = (Ref::of(ingress), ingress.sub("spec"));
    let absent = |resource, kind, namespace: &str, name: &str| {
        missing(inquiry, resource, Ref::new(kind, namespace, name), &this.to_string())
    };
    let paths = spec.items("rules").iter().flat_map(|rule| rule.sub("http").items("paths"));
    let backends =
        paths.map(|path| path.sub("backend")).chain([spec.sub("defaultBackend")]).map(|backend| backend.sub("service"));
    let port = |backend: &Value| {
        backend
            .sub("port")
            .int("number")
            .map_or_else(|| backend.sub("port").text("name").to_owned(), |number| number.to_string())
    };
    let backends: BTreeSet<(&str, String)> =
        backends.filter(|it| it.is_object()).map(|it| (it.text("name"), port(it))).collect();
    let mut causes = Vec::new();
    for (name, port) in backends {
        match inquiry.get(SERVICES, &this.namespace, name) {
            Lookup::Found(service) => match port_of(&service, &port) {
                Err(cause) if service.sub("spec").text("type") != "ExternalName" => causes.push(*cause),
                _ => causes.extend(inquiry.follow(&service).causes),
            },
            Lookup::Missing => causes.push(absent(SERVICES, "Service", &this.namespace, name)),
            Lookup::Hidden => drop(inquiry.may_list_or_note(SERVICES, &this.namespace)),
        }
    }
    for name in spec.items("tls").iter().map(|tls| tls.text("secretName")).filter(|name| !name.is_empty()) {
        causes.extend(
            matches!(inquiry.get(SECRETS, &this.namespace, name), Lookup::Missing)
                .then(|| absent(SECRETS, "Secret", &this.namespace, name)),
        );
    }
    if !ingress.at(&["status", "loadBalancer"]).items("ingress").is_empty() {
        return Finding::new("has an address", causes);
    }
    let (classes, class) = (("networking.k8s.io", "ingressclasses"), spec.text("ingressClassName"));
    if !class.is_empty() && matches!(inquiry.get(classes, "", class), Lookup::Missing) {
        causes.push(absent(classes, "IngressClass", "", class));
    }
    Finding::new("has no address from an ingress controller", causes)
}
