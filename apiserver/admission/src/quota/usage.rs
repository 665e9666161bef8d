//! What an object uses, by the names that quotas have for it.

use apiserver_registry::{Kind, Verb};
use apiserver_validation::amounts;
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::Fields;
use apiserver_validation::quantities::{is_extended, is_huge_pages, is_native};
use jiff::{SignedDuration, Timestamp};
use keelson_formats::quantity::{Format, Quantity};
use keelson_objects::pod::Amount;
use keelson_objects::{meta, time};
use serde_json::Value;

const OF_CLASS: &str = ".storageclass.storage.k8s.io/";
/// Every DeviceClass is an extended resource, by its name after this prefix.
pub const CLASS_RESOURCE: &str = "deviceclass.resource.kubernetes.io/";
pub const DEVICES_OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// What a request for all devices counts as: the most that a ResourceClaim can be allocated.
const ALL_DEVICES: i64 = 32;
const CLAIMS: &str = "persistentvolumeclaims";
const STORAGE: &str = "requests.storage";
const COMPUTE: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// Kinds that quotas also count under the bare name of their resource.
const BARE: [&str; 4] = [
    "configmaps",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
];

/// How the objects of a kind are measured.
#[derive(Clone, Copy, PartialEq)]
pub enum Measure {
    Pods,
    Services,
    Claims,
    ResourceClaims,
    /// Each counts as one.
    Number,
}

/// None: quotas are not about this kind.
pub fn measure(kind: &Kind) -> Option<Measure> {
    let is_stored = kind.allows(Verb::Create) && kind.allows(Verb::List);
    if !kind.namespaced() || !is_stored || kind.translation.is_some() || kind.resource == "events" {
        return None;
    }
    Some(match (&*kind.group, &*kind.resource) {
        ("", "pods") => Measure::Pods,
        ("", "services") => Measure::Services,
        ("", CLAIMS) => Measure::Claims,
        ("resource.k8s.io", "resourceclaims") => Measure::ResourceClaims,
        _ => Measure::Number,
    })
}

fn number_of(kind: &Kind) -> String {
    format!("count/{}", kind.group_resource())
}

/// Whether objects of the kind can use what a quota calls so.
pub fn is_about(name: &str, kind: &Kind, measure: Measure) -> bool {
    let has_bare_name = kind.group.is_empty() && name == kind.resource;
    let is_number = name
        .strip_prefix("count/")
        .is_some_and(|counted| counted == kind.group_resource());
    is_number
        || match measure {
            Measure::Pods => has_bare_name || is_compute(name),
            Measure::Services => {
                has_bare_name || matches!(name, "services.nodeports" | "services.loadbalancers")
            }
            Measure::Claims => {
                has_bare_name
                    || name == STORAGE
                    || name
                        .split_once(OF_CLASS)
                        .is_some_and(|(_, rest)| rest == CLAIMS || rest == STORAGE)
            }
            Measure::ResourceClaims => {
                name.ends_with(DEVICES_OF_CLASS) || is_extended_request(name)
            }
            Measure::Number => has_bare_name && BARE.contains(&name),
        }
}

fn is_compute(name: &str) -> bool {
    let requested = name.strip_prefix("requests.");
    let named = requested.or(name.strip_prefix("limits.")).unwrap_or(name);
    COMPUTE.contains(&named)
        || is_huge_pages(requested.unwrap_or(name))
        || is_extended_request(name)
}

fn is_extended_request(name: &str) -> bool {
    name.strip_prefix("requests.")
        .is_some_and(|resource| !is_native(resource) || resource.starts_with(CLASS_RESOURCE))
}

pub fn of(kind: &Kind, measure: Measure, object: &Value, now: Timestamp) -> Amounts {
    let one = Quantity::units(1, Format::DecimalSi);
    let mut used = Amounts::from([(number_of(kind), one)]);
    match measure {
        Measure::Pods if is_over(object, now) => return used,
        Measure::Pods => of_pod(object.sub("spec"), &mut used),
        Measure::Services => of_service(object.sub("spec"), &mut used),
        Measure::Claims => of_claim(object, &mut used),
        Measure::ResourceClaims => {
            object
                .at(&["spec", "devices"])
                .items("requests")
                .iter()
                .for_each(|request| of_devices(request, &mut used));
            return used;
        }
        Measure::Number if !BARE.contains(&&*kind.resource) || !kind.group.is_empty() => {
            return used;
        }
        Measure::Number => {}
    }
    used.insert(kind.resource.to_string(), one);
    used
}

/// It has ended, or should have long ago: the node may be lost.
pub fn is_over(pod: &Value, now: Timestamp) -> bool {
    let grace = meta::deletion_grace_period_seconds(pod).unwrap_or(0);
    let due = meta::deletion_timestamp(pod).and_then(time::parse);
    matches!(pod.sub("status").text("phase"), "Succeeded" | "Failed")
        || due.is_some_and(|due| now > due + SignedDuration::from_secs(grace))
}

fn of_pod(spec: &Value, used: &mut Amounts) {
    let [requests, limits] = ["requests", "limits"].map(|list| amounts::effective(spec, list));
    used.extend(named(&requests, &limits));
}

/// Requests and limits under the names that quotas have for them.
fn named(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut used = Amounts::new();
    for (name, amount) in requests {
        let is_plain = COMPUTE.contains(&name.as_str()) || is_huge_pages(name);
        if is_plain {
            used.insert(name.clone(), *amount);
        }
        if is_plain || is_extended(name) || name.starts_with(CLASS_RESOURCE) {
            used.insert(format!("requests.{name}"), *amount);
        }
    }
    for (name, amount) in limits
        .iter()
        .filter(|(name, _)| COMPUTE.contains(&name.as_str()))
    {
        used.insert(format!("limits.{name}"), *amount);
    }
    used
}

/// What the containers have to say because a quota is about it. Upstream regrets this rule, and has
/// it for two resources.
pub fn unsaid(spec: &Value, names: &[&str]) -> Option<String> {
    let is_required = |name: &&&str| {
        matches!(
            **name,
            "cpu" | "memory" | "requests.cpu" | "requests.memory" | "limits.cpu" | "limits.memory"
        )
    };
    let said = |holder: &Value| {
        let of = |list| amounts::read(holder.sub("resources").sub(list));
        named(&of("requests"), &of("limits"))
    };
    let of_pod = said(spec);
    let mut missing = Vec::new();
    for name in names
        .iter()
        .filter(is_required)
        .filter(|name| !of_pod.contains_key(**name))
    {
        let containers = spec
            .items("containers")
            .iter()
            .chain(spec.items("initContainers"));
        let silent = containers.filter(|container| !said(container).contains_key(*name));
        let mut silent: Vec<&str> = silent.map(|container| container.text("name")).collect();
        silent.sort_unstable();
        if !silent.is_empty() {
            missing.push(format!("{name} for: {}", silent.join(",")));
        }
    }
    (!missing.is_empty()).then(|| format!("must specify {}", missing.join("; ")))
}

fn of_service(spec: &Value, used: &mut Amounts) {
    let ports = spec.items("ports");
    let chosen = ports
        .iter()
        .filter(|port| port.int("nodePort").is_some_and(|port| port != 0))
        .count();
    let (node_ports, balancers) = match spec.text("type") {
        "NodePort" => (ports.len(), 0),
        "LoadBalancer" if spec.flag("allocateLoadBalancerNodePorts") == Some(false) => (chosen, 1),
        "LoadBalancer" => (ports.len(), 1),
        _ => (0, 0),
    };
    for (name, count) in [
        ("services.nodeports", node_ports),
        ("services.loadbalancers", balancers),
    ] {
        used.insert(
            name.to_owned(),
            Quantity::units(count as i64, Format::DecimalSi),
        );
    }
}

fn of_claim(claim: &Value, used: &mut Amounts) {
    let spec = claim.sub("spec");
    let class = match claim
        .at(&[
            "metadata",
            "annotations",
            "volume.beta.kubernetes.io/storage-class",
        ])
        .as_str()
    {
        Some(class) => class,
        None => spec.text("storageClassName"),
    };
    let one = Quantity::units(1, Format::DecimalSi);
    let storage = amounts::read(spec.at(&["resources", "requests"])).remove("storage");
    // Whole bytes, which is what a quota can say.
    let storage = storage.map(|storage| match storage.is_integer() {
        true => storage,
        false => Quantity::units(storage.value(), storage.format()),
    });
    for (name, amount) in [(CLAIMS, Some(one)), (STORAGE, storage)] {
        let Some(amount) = amount else { continue };
        used.insert(name.to_owned(), amount);
        if !class.is_empty() {
            used.insert(format!("{class}{OF_CLASS}{name}"), amount);
        }
    }
}

/// One request of a ResourceClaim. Any of its alternatives may be allocated, so the largest of each
/// DeviceClass counts.
fn of_devices(request: &Value, used: &mut Amounts) {
    let mut most = Amounts::new();
    for asked in request
        .items("firstAvailable")
        .iter()
        .chain(request.get("exactly"))
    {
        let count = if asked.text("allocationMode") == "All" {
            ALL_DEVICES
        } else {
            asked.int("count").unwrap_or(0)
        };
        let name = format!("{}{DEVICES_OF_CLASS}", asked.text("deviceClassName"));
        most.entry(name)
            .or_default()
            .raise_to(&Quantity::units(count, Format::DecimalSi));
    }
    amounts::add(used, &most);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shown(group: &'static str, resource: &'static str, object: Value) -> String {
        let kind = Kind::new(group, "v1", "X", resource);
        let measure = measure(&kind).unwrap();
        let used = of(
            &kind,
            measure,
            &object,
            Timestamp::from_second(1000).unwrap(),
        );
        assert!(
            used.keys().all(|name| is_about(name, &kind, measure)),
            "{used:?}"
        );
        amounts::text(&used)
    }

    #[test]
    fn pods_use_what_they_ask_for_until_they_end() {
        let resources =
            json!({"requests": {"cpu": "1", "example.com/gpu": "2"}, "limits": {"cpu": "2"}});
        let spec = json!({"containers": [{"resources": resources}], "overhead": {"cpu": "1", "memory": "1Mi"}});
        let living = "count/pods=1,cpu=2,limits.cpu=3,memory=1Mi,pods=1,requests.cpu=2,requests.example.com/gpu=2,\
                      requests.memory=1Mi";
        assert_eq!(shown("", "pods", json!({"spec": spec})), living);
        assert_eq!(
            shown(
                "",
                "pods",
                json!({"spec": spec, "status": {"phase": "Failed"}})
            ),
            "count/pods=1"
        );
        let leaving = |at: &str| {
            let metadata = json!({"deletionTimestamp": at, "deletionGracePeriodSeconds": 30});
            shown("", "pods", json!({"spec": spec, "metadata": metadata}))
        };
        assert_eq!(leaving("1970-01-01T00:16:30Z"), living);
        assert_eq!(leaving("1970-01-01T00:16:00Z"), "count/pods=1");
    }

    #[test]
    fn services_claims_and_others() {
        let service =
            |kind: &str| json!({"spec": {"type": kind, "ports": [{}, {"nodePort": 30000}]}});
        let table = [
            (
                "services",
                service("ClusterIP"),
                "count/services=1,services=1,services.loadbalancers=0,services.nodeports=0",
            ),
            (
                "services",
                service("LoadBalancer"),
                "count/services=1,services=1,services.loadbalancers=1,services.nodeports=2",
            ),
            (
                CLAIMS,
                json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1.5"}}}}),
                "count/persistentvolumeclaims=1,gold.storageclass.storage.k8s.io/persistentvolumeclaims=1,\
                 gold.storageclass.storage.k8s.io/requests.storage=2,persistentvolumeclaims=1,requests.storage=2",
            ),
            ("secrets", json!({}), "count/secrets=1,secrets=1"),
            ("podtemplates", json!({}), "count/podtemplates=1"),
        ];
        for (resource, object, expected) in table {
            assert_eq!(shown("", resource, object), expected);
        }
        assert_eq!(
            shown("apps", "deployments", json!({})),
            "count/deployments.apps=1"
        );
        assert!(measure(&Kind::new("", "v1", "Event", "events")).is_none());
    }

    #[test]
    fn devices_count_by_their_class() {
        let exactly = |class: &str, count: u8| json!({"deviceClassName": class, "allocationMode": "ExactCount", "count": count});
        let all = json!({"deviceClassName": "nic", "allocationMode": "All"});
        let requests = json!([{"exactly": exactly("gpu", 1)}, {"firstAvailable": [exactly("gpu", 4), exactly("gpu", 2), all]}]);
        assert_eq!(
            shown(
                "resource.k8s.io",
                "resourceclaims",
                json!({"spec": {"devices": {"requests": requests}}})
            ),
            "count/resourceclaims.resource.k8s.io=1,gpu.deviceclass.resource.k8s.io/devices=5,\
             nic.deviceclass.resource.k8s.io/devices=32"
        );
    }

    #[test]
    fn containers_have_to_say_what_is_limited() {
        let full =
            json!({"name": "b", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}});
        let spec = json!({"containers": [{"name": "c"}, full, {"name": "a", "resources": {"requests": {"cpu": "1"}}}]});
        let names = ["limits.cpu", "pods", "requests.cpu"];
        assert_eq!(
            unsaid(&spec, &names).as_deref(),
            Some("must specify limits.cpu for: a,c; requests.cpu for: c")
        );
        assert_eq!(unsaid(&json!({"containers": [full]}), &names), None);
        let whole = json!({"containers": [{"name": "c"}], "resources": full["resources"]});
        assert_eq!(unsaid(&whole, &names), None);
    }
}
