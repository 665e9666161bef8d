//! The causes in Ingresses and in the routes of Gateway API.

use std::fmt::{self, Display};

use super::words::{Age, List, Times, after};
use crate::objects::Ref;

const NGINX: &str = "nginx.ingress.kubernetes.io";

/// An error that the gateway has sent to clients.
pub struct Sent {
    pub route: Ref,
    pub status: u32,
    pub error: String,
    pub times: Times,
}

impl Display for Sent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sent {
            route,
            status,
            error,
            times,
        } = self;
        write!(
            formatter,
            "the gateway responds with {status} for {route}{} {times}",
            after(": ", error)
        )
    }
}

/// The gateway's event has the details, until it expires.
fn unserved(this: &Ref, event: &Option<String>, general: &str) -> String {
    format!(
        "{this} does not get all that it asks for: {}",
        event.as_deref().unwrap_or(general)
    )
}

fn set_protocol(route: &Ref) -> String {
    match route.kind.as_str() {
        "Ingress" => format!(
            "set the annotation {NGINX}/backend-protocol to what the backend speaks: HTTP, HTTPS, GRPC or GRPCS"
        ),
        _ => "give the Service's port the right appProtocol, and a backend that speaks TLS a BackendTLSPolicy".to_owned(),
    }
}

causes! {
    enum RouteCause in Route about this [];

    /// Some controllers serve an Ingress and write no status.
    NoController(class: Option<String>) [Advisory]:
        ("no ingress controller has given {this} an address: its class is {}", class.as_deref().unwrap_or("unset, and none is the default")),
        "start the controller of its class, or set ingressClassName: keelson if the built-in gateway is not disabled";
    HostTaken(event: Option<String>): ("{}", unserved(this, event, "another namespace has one of its hosts")),
        "use another host. An administrator sees the owner with kubectl get ingress -A, and can reserve the host for your namespace \
         in the ConfigMap kube-system/reserved-hosts";
    PathTaken(event: Option<String>): ("{}", unserved(this, event, "another namespace has one of its paths")),
        "use another path, or have the other Ingress drop it";
    PortTaken(event: Option<String>) [NoUndo]: ("{}", unserved(this, event, "the gateway cannot open port 80 or 443")),
        "an administrator sees what has the port in the Node's annotation keelson.dev/gateway-ports";
    ClassWithoutAddress(event: String) as NoAddress [NoUndo]: ("{}", unserved(this, &None, event)),
        "an administrator annotates the class, or adds addresses in the ConfigMap kube-system/load-balancer-pools";
    OrderFailed(event: Option<String>) as NoCertificate: ("{}", unserved(this, event, "ACME has not issued or renewed a certificate")),
        "remove that obstacle, and the order is repeated by itself. An edit of the ConfigMap kube-system/keelson-acme repeats it at once";
    NoCertificate(event: Option<String>): ("{}", unserved(this, event, "a host has no usable certificate")),
        "name a Secret with a valid tls.crt and tls.key in spec.tls";
    UnsupportedProtection(event: Option<String>) as Closed [NoUndo]:
        ("{}", unserved(this, event, "it is closed, because an annotation asks for a protection that the gateway cannot give")),
        "protect it another way and remove the annotation, or annotate it with keelson.dev/serve-unprotected=true";
    SignOnNotServed(event: Option<String>) as Closed [NoUndo]:
        ("{}", unserved(this, event, "it is closed, because no rule of its host is meant for the path of its auth-url")),
        "check the events of the sign-on server's Ingress, or name that server's Service in auth-url";
    CanaryAlone(event: Option<String>) as NotServed: ("{}", unserved(this, event, "it is a canary of no other Ingress")),
        "give it the host, the path and the pathType of the Ingress whose requests it is to share";
    NotServed(event: Option<String>):
        ("{}", unserved(this, event, "the gateway has found a mistake in it, or in a Secret that it names")), "correct that";
    DestinationRefused(event: String): ("{}", unserved(this, &None, event)),
        "name a Service or a host to which the pods of the Ingress's backend may connect";
    InvalidReservation(mistake: String): "{this} has a mistake. {mistake}", "kubectl edit {this:#}";
    ReservedForNobody(namespace: String) as InvalidReservation:
        "{this} has a mistake. There is no namespace {namespace}, so nobody can serve its hosts", "kubectl edit {this:#}";

    CertificateExpired(ingress: Ref, age: Age): "the certificate in {this} of {ingress} expired {age} ago",
        "put a new one into the Secret, or have ACME issue it";
    CertificateMismatch(ingress: Ref, host: String, names: List):
        "the certificate in {this} of {ingress} is not valid for {host}; its subjectAltNames: {names}",
        "use a certificate with that host among its subjectAltNames";
    HostsDiffer(secured: List, served: List) as CertificateMismatch [Advisory]:
        "spec.tls of {this} names {secured}, and its rules only {served}, which that certificate does not serve",
        "name the same hosts in spec.tls and spec.rules";

    // A limit that turns clients away is doing its work.
    BodyTooLarge(sent: Sent) [Advisory]: "{sent}", "raise the annotation {NGINX}/proxy-body-size";
    RateLimited(sent: Sent) [Advisory]: "{sent}", "raise the annotation {NGINX}/limit-rps or limit-rpm";
    ConnectionsLimited(sent: Sent) as RateLimited [Advisory]: "{sent}", "raise the annotation {NGINX}/limit-connections";
    AddressNotAllowed(sent: Sent) [Advisory, NoUndo]: "{sent}",
        "add the client to {NGINX}/whitelist-source-range. Behind a load balancer, the gateway needs --trusted-proxies";
    SignOnFailed(sent: Sent) [NoUndo, Symptom]: "{sent}", "see whether the server in the annotation {NGINX}/auth-url responds";
    BackendTimeout(sent: Sent) [Symptom]: "{sent}",
        "see in the backend's log why it takes longer than the annotation {NGINX}/proxy-read-timeout or the route's timeouts allow";
    BackendOverloaded(sent: Sent) [Symptom]: "{sent}", "see whether the backend has too few replicas, or waits for something";
    BackendSilent(sent: Sent) as BackendUnreachable [NoUndo, Symptom, Silence]: "{sent}",
        "run `sudo keelson doctor` on the nodes of the gateway and the backend, and see whether the backend accepts connections";
    BackendUnreachable(sent: Sent) [Symptom, Silence]: "{sent}",
        "see whether the backend listens on the Service's targetPort, and whether the gateway's node reaches it";
    BackendUntrusted(sent: Sent): "{sent}", "correct the BackendTLSPolicy, or the backend's certificate";
    BackendBroke(sent: Sent) [Symptom]: "{sent}", "see in the backend's log why it closes connections, and whether it speaks what it is sent";
    BackendWithoutTls(sent: Sent) as ProtocolMismatch: "the backend is sent TLS, and does not speak it: {sent}", ("{}", set_protocol(this));
    /// A backend that fails on each request looks the same.
    ProtocolMismatch(sent: Sent, protocol: String) [Symptom]:
        ("the backend is sent {}, and has served no request: {sent}", match protocol.as_str() {
            "HTTP" => "plain HTTP/1.1",
            "GRPC" => "HTTP/2 without TLS",
            "HTTPS" => "HTTP/1.1 over TLS",
            _ => "HTTP/2 over TLS",
        }),
        ("see in its log whether it fails on these requests, or expects another protocol. For that, {}", set_protocol(this));
    PrefixKept(times: Times) as BackendNotFoundPath [Advisory]:
        "the backend of {this} responds with 404 to the path that the gateway passes on with its prefix {times}",
        "make the application serve below that prefix, or remove it with the annotation {NGINX}/rewrite-target or a URLRewrite filter";
    BadRewrite(times: Times) as BackendNotFoundPath [Advisory]:
        "the backend of {this} responds with 404 to the path that the gateway passes on after rewriting it {times}",
        "correct the rewrite: without a group such as $2, rewrite-target replaces the whole path";
    RedirectLoop(times: Times): "the backend of {this} redirects clients to the URL that they have asked for {times}",
        "make the backend trust X-Forwarded-Proto, or leave the redirect to the gateway; \
         with rewrite-target, it sees another path than the client";
    OtherAddress(url: String, times: Times) as NoRuleMatches [Advisory, Symptom]:
        "the gateway responds with 404 to {url} {times}, although a path of {this} matches that",
        "see whether those clients use the address in its status: a class with an address of its own is served nowhere else";
    NoRuleMatches(url: String, paths: List, times: Times) [Advisory]:
        "no path of {this} ({paths}) matches {url}, so the gateway responds with 404 {times}", "add that path, or use the pathType Prefix";
}
