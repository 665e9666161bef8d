//! The causes in Services, names, NetworkPolicies and connections.

use std::net::IpAddr;

use keelson_objects::network_policy::Direction;
use keelson_objects::virtual_ips::EXCLUDED_LABEL;

use super::words::{Age, Flow, List, MATCH_LABELS, Times, after};
use crate::model::PortRef;
use crate::objects::Ref;

const RETARGET: &str = "set targetPort to the port on which the application listens";
const UNPROBED: &str = "without a readiness probe, a pod gets connections before it listens";
const CHECK_NODES: &str = "run `sudo keelson doctor` on the nodes at both ends, and see whether the server accepts connections";
const CHECK_OUTSIDE: &str =
    "see whether the address is right, and whether the node's machine itself reaches it";
const POD_PORT: &str = "(the pod's port, not the Service's)";

causes! {
    enum NetworkCause in Network about this [];

    AliasForAddress(address: String): "{this} is a DNS alias for {address}, which is an address and no name",
        "use a Service without a selector, and an EndpointSlice with that address";
    NoEndpoints: "{this} has neither a selector nor an EndpointSlice", "give it a selector, or create an EndpointSlice for it";
    SelectorMatchesNothing(selector: List): "the selector {selector} of {this} matches no pod", "{MATCH_LABELS}";
    SelectsOtherPods(pods: List): "{this} also selects {pods}, where its connections fail",
        "narrow the Service's selector to the pods that serve this port, or make these listen on it";
    MixedWorkloads(workloads: List) as SelectsOtherPods [Advisory]:
        "{this} spreads its connections over the pods of different workloads: {workloads}",
        "unless that is meant, add a label to the selector that only one has";
    NoLocalEndpoints(field: &'static str, without: List, with: List) [Advisory]:
        "{this} has {field}: Local, so its connections are dropped on the nodes without one of its pods: {without}",
        "connect on a node that has one ({with}), run one on each node, or set the policy to Cluster";
    NoAddress(recorded: String): ("{this} has no external address{}", after(": ", recorded)),
        ("{}", match recorded.is_empty() {
            true => "see whether the controller of its loadBalancerClass or of the cloud runs",
            false => "correct what the message names; an administrator adds addresses in the ConfigMap kube-system/load-balancer-pools",
        });
    LeftToOther(recorded: String) as NoAddress [Symptom]: "{this} has no external address. {recorded}",
        "see whether that load balancer runs, and what it logs";
    AddressOffLink(address: IpAddr) as NoAddress [Advisory]:
        "no node holds the address {address} of {this}: it is not a free address of any node's Ethernet subnet",
        "unless a router sends it to a node, put free addresses of the machines' subnet into the ConfigMap kube-system/load-balancer-pools";
    AllNodesExcluded as NoAddress: "no node takes in the traffic of {this}: every Ready node has the label {EXCLUDED_LABEL}",
        "remove that label from a node";
    NoNodeAvailable as NoAddress [Symptom]: "{this} has no external address, because no node is available for it",
        "see whether its nodes are Ready and lack the label {EXCLUDED_LABEL}";
    AddressTaken(recorded: String): "{this} does not get all that it asks for: {recorded}", "choose another port or address";
    StickyClients(pod: Ref) as Unbalanced [Advisory]:
        "the sessionAffinity ClientIP of {this} keeps each client address on one pod, so only {pod} gets traffic",
        "set sessionAffinity: None, or use the cookie affinity of an Ingress";
    LastingConnections(pod: Ref, open: u64) as Unbalanced [Advisory]:
        "{this} balances connections and not requests, and its clients keep {open} open, so only {pod} gets traffic",
        "balance in the client over a headless Service, send requests through the gateway, or limit the age of connections";

    NoSuchPort(port: String, ports: List, is_target: bool): "{this} has no port {port}; it has {ports}",
        ("use one of the Service's ports{}", if *is_target { ", not the targetPort" } else { "" });
    PortOfOtherProtocol(port: i64, own: String, used: String) as NoSuchPort: "port {port} of {this} is for {own}",
        "give the port protocol: {used}";
    HeadlessPort(port: i64, target: i64): "{this} is headless, so nothing translates its port {port} to the targetPort {target}",
        "connect to port {target}, or give the Service a cluster IP";
    EndpointPortName(name: String, names: List) as PortMatchesNothing:
        "no endpoint of {this} has a port named {name:?}; theirs are {names}",
        "give the port the same name in the Service and in its endpoints";
    TargetPortName(port: i64, name: PortRef, pod: Ref, names: List) as PortMatchesNothing:
        "{this} sends port {port} to the targetPort \"{name}\", which {pod} does not have; its named ports: {names}",
        "name the container's port so, or set targetPort to its number";
    ListensOnLoopback(port: i64, target: i64, pod: Ref, address: String):
        "{this} sends port {port} to targetPort {target}, where {pod} listens on {address} only",
        "make the application listen on 0.0.0.0";
    ListensOnIpv4(port: i64) as PortClosed: "{this} listens on port {port} for IPv4 only, and gets connections by IPv6",
        "make the application listen on [::], or give its Service ipFamilies: [IPv4]";
    TargetProtocol(target: i64, sent: String, pod: Ref, own: String) as PortMatchesNothing:
        "{this} sends to targetPort {target} by {sent}, but {pod} listens there for {own}", "give the Service's port protocol: {own}";
    ListensElsewhere(port: i64, target: i64, pod: Ref, others: List) as PortMatchesNothing:
        "{this} sends port {port} to targetPort {target}, but {pod} listens on {others}", "{RETARGET}";
    TargetNotDeclared(port: i64, target: i64, pod: Ref, declared: List) as PortMatchesNothing:
        "{this} sends port {port} to targetPort {target}, but {pod} declares only {declared}", "{RETARGET}";
    NotListening(port: i64, target: i64, pod: Ref, is_probed: bool) as PortMatchesNothing [Advisory]:
        "{this} sends port {port} to targetPort {target}, but {pod} listens on no port",
        ("see in its log why the application does not listen{}", after("; ", if *is_probed { "" } else { UNPROBED }));

    PolicySelectsNothing as SelectorMatchesNothing [Advisory]:
        "the podSelector of {this} matches no pod, so the policy has no effect", "{MATCH_LABELS}";
    TypeMissing(direction: Direction) [Advisory]:
        ("the {} rules of {this} have no effect, as its policyTypes lack {direction:?}", direction.name()), "add it to policyTypes";
    SelectorsApart [Advisory]:
        "{this} has a namespaceSelector and a podSelector as two entries, so it allows all pods of those namespaces",
        "to allow only these pods there, remove the dash between the two";
    AllowedByOther(other: Ref, direction: Direction) [Advisory]:
        ("{other} allows all {} for pods of {this}, and policies only add up", direction.name()), "narrow that policy, or delete it";
    IngressDenied(policies: List, flow: Flow): "no ingress rule of {policies} allows {flow}",
        ("if that client should get in, add an ingress rule for {} port {} {POD_PORT} in namespace {}. \
          That opens the port of all pods that the policy selects", flow.protocol, flow.port, this.namespace);
    /// `own` is the Service of the client's namespace that has the name of the server's.
    OtherCopyDenied(policies: List, flow: Flow, own: Ref) as IngressDenied [NoUndo]:
        ("no ingress rule of {policies} allows {flow}, and the client's namespace {} has a {own} of its own", own.namespace),
        ("if the client is a copy, have it connect to {}.{}. A rule for it would give it the other namespace's data", own.name, own.namespace);
    EgressDenied(policies: List, flow: Flow): "no egress rule of {policies} allows {flow}",
        ("if that server should be reached, add an egress rule for {} port {} {POD_PORT} in namespace {}. \
          That lets out all pods that the policy selects", flow.protocol, flow.port, this.namespace);
    DnsDenied(policies: List, pod: Ref): "no egress rule of {policies} allows DNS, so {pod} cannot look up names",
        "add an egress rule for UDP and TCP port 53 to namespace kube-system";
    PolicyDrops(flow: Flow, times: Times) [NoUndo]: "a NetworkPolicy that you may not read drops {flow} {times}",
        "ask the owner of the other end to allow them";

    HostPortClosed(firewall: String, flow: Flow, command: String) [NoUndo]: "the firewall of {this} ({firewall}) rejects {flow}",
        "on that machine: sudo {command}";
    ConnectionFailed(attempt: super::details::Detail) [NoUndo, Symptom, Silence]: "{attempt}", "{CHECK_NODES}";
    OutsideConnectionFailed(attempt: super::details::Detail) as ConnectionFailed [NoUndo, Symptom]: "{attempt}", "{CHECK_OUTSIDE}";
    NoResponse(flow: Flow, times: Times) [NoUndo, Symptom, Silence]: "{flow} get no response {times}", "{CHECK_NODES}";
    NoResponseOutside(flow: Flow, times: Times) as NoResponse [Symptom]: "{flow} get no response {times}", "{CHECK_OUTSIDE}";
    PodAddressGone(flow: Flow): "{flow} get no response: that address is of no pod any more",
        "use the name of a Service, and look it up again for each connection: a new pod gets a new address";
    UnknownService(flow: Flow, times: Times) as NoEndpoints [Symptom]:
        "{flow} are rejected: no Service that you may read has an endpoint there {times}",
        "see which Service was meant, and whether it has that address and port: one that is created again gets another address";
    PortClosed(flow: Flow, times: Times): "{flow} are refused: nothing listens there {times}",
        "correct the port, or start the server on it";
    Refused(flow: Flow, times: Times) as PortClosed [Symptom]: "{flow} are refused {times}",
        "see whether the server runs on that port, and whether a firewall rejects them";
    ReadyTooEarly(lasted: Age) [Advisory, NoUndo]: "{this} refused connections for {lasted} after its rollout: {UNPROBED}",
        "give the container a readinessProbe";

    NoService(name: String, namespace: String) as NameNotResolved:
        "there is no Service {name} in namespace {namespace}, and {this} looks it up", "create the Service, or correct the name";
    NearService(asked: String, near: Ref, right: String) as NameNotResolved:
        ("{this} looks up {asked}, which is no Service; the nearest is {near} in namespace {}", near.namespace), "use the name {right}";
    NotExposed(workload: Ref) as NameNotResolved: "{workload} has no Service of that name, and only Services have names",
        "create one: kubectl expose {workload:#} --port=PORT";
    UnknownName(asked: String) as NameNotResolved [Symptom]:
        "{this} looks up {asked}, which is no Service, and which the upstream name servers do not know",
        "see whether the name is right, and whether the node's machine itself resolves it";
    ForwardFails(asked: String, servers: List) as NameNotResolved [OfCluster]:
        "{this} forwards {asked} to {servers}, which fails or does not respond",
        "bring that name server back within reach of the nodes, or correct the forward: kubectl edit {this:#}";
    ForwardedNameUnknown(asked: String, servers: List) as NameNotResolved [Symptom]:
        "{this} forwards {asked} to {servers}, which gives no address for it",
        "see whether the name is right, and whether that server is meant to know it";
    RewrittenNameUnknown(asked: String, other: String) as NameNotResolved [Symptom]:
        "{this} rewrites {asked} to {other}, which does not resolve", "see whether that is the name which the rule means";
    NotInHosts(asked: String) as NameNotResolved [OfCluster]: "a hosts block of {this} has the zone of {asked}, and not that name",
        "if the name is right, add it there, or add fallthrough: kubectl edit {this:#}";
    DanglingAlias(service: Ref, target: String) as NameNotResolved: "{service} is an alias for {target}, which does not resolve",
        "set externalName to a full DNS name: no address, URL or short name of a Service";
    NoSearchDomains(service: Ref) as NameNotResolved:
        "{service} was asked for without the search domains, as nginx's resolver and a dnsConfig without searches do",
        ("write its full name, such as {}.{}.svc.cluster.local", service.name, service.namespace);
    WrongSuffix(asked: String, service: Ref) as NameNotResolved: "{this} looks up {asked}, and the name of {service} does not end so",
        ("write {}.{}", service.name, service.namespace);
    NotHeadless(service: Ref) as NameNotResolved: "{service} is not headless, so its pods have no names",
        "create it again with clusterIP: None";
    WrongSubdomain(pod: Ref, subdomain: String, service: String) as NameNotResolved:
        "the subdomain of {pod} is {subdomain:?}, and not {service}",
        "set the StatefulSet's serviceName, or the pod's hostname and subdomain, to the Service's name";
    PeerNotCreated(set: Ref, pod: String) as NameNotResolved:
        "{this} looks up {pod}, and {set} creates that pod only when those before it are ready",
        "set podManagementPolicy: Parallel, and publishNotReadyAddresses: true on the Service";
    NoSuchPod(service: Ref, pod: String) as NameNotResolved: "{service} selects no pod {pod}", "correct the name";
    NoReadyPod(service: Ref, asked: String) as NameNotResolved: "{service} is headless, and has no ready pod for {asked}",
        "make its pods ready. If they need each other's names for that, set publishNotReadyAddresses: true";
}
