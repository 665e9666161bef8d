//! What the objects of a file name, and whether that is there once all of the file is applied. The
//! API server accepts them either way.

use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use serde_json::{Value, json};

use super::admission::Rejection;
use super::effects::Type;
use super::world::{Provision, World};
use crate::model::{Object as _, Route, Service};
use crate::objects::{GATEWAY_API, Ref, Resource, SERVICES, group_and_kind};
use crate::view::Lookup;

pub fn check(world: &mut World, object: &Value) {
    let spec = object.sub("spec");
    match group_and_kind(object) {
        ("", "PersistentVolumeClaim") => match world.provide(object) {
            Provision::Never(why) => world.report(Type::NotServed, object, why),
            Provision::Unknown(what) => world.report(Type::Unforeseen, object, what),
            Provision::Certain => {}
        },
        ("networking.k8s.io", "Ingress") => ingress(world, object),
        (GATEWAY_API, "Gateway") => require_class(
            world,
            object,
            (GATEWAY_API, "gatewayclasses"),
            "GatewayClass",
            spec.text("gatewayClassName"),
        ),
        ("resource.k8s.io", kind @ ("ResourceClaim" | "ResourceClaimTemplate")) => {
            let spec = if kind == "ResourceClaim" {
                spec
            } else {
                spec.sub("spec")
            };
            for request in spec.sub("devices").items("requests") {
                let name = request.sub("exactly").text("deviceClassName");
                require_class(
                    world,
                    object,
                    ("resource.k8s.io", "deviceclasses"),
                    "DeviceClass",
                    name,
                );
            }
        }
        ("batch", "CronJob") => cron_job(world, object),
        (
            "admissionregistration.k8s.io",
            "ValidatingWebhookConfiguration" | "MutatingWebhookConfiguration",
        ) => {
            world.report(
                Type::Unforeseen,
                object,
                "what its webhooks say about later objects and new pods",
            );
        }
        _ => {}
    }
}

fn require_class(world: &mut World, object: &Value, resource: Resource, kind: &str, name: &str) {
    let class = Ref::new(kind, "", name);
    if !name.is_empty() && world.outline(resource, &class).is_none() {
        world.report(Type::NotServed, object, format!("{class} does not exist"));
    }
}

fn ingress(world: &mut World, ingress: &Value) {
    let (route, classes) = (
        Route::from_value(ingress),
        ("networking.k8s.io", "ingressclasses"),
    );
    require_class(
        world,
        ingress,
        classes,
        "IngressClass",
        &route.spec.ingress_class_name,
    );
    world.report(
        Type::Unforeseen,
        ingress,
        "whether another namespace has one of its hosts",
    );
    for (_, name, port) in route.backends() {
        let service = Ref::new("Service", &route.namespace, name);
        let lack = match world.get(SERVICES, &service) {
            Lookup::Missing => "does not exist".to_owned(),
            Lookup::Found(found) if Service::from_value(&found).lacks_port(&port) => {
                format!("has no port {port}")
            }
            _ => continue,
        };
        return world.report(Type::NotServed, ingress, format!("{service} {lack}"));
    }
}

/// Its pods come later, when room and quotas are others. What they lack, and what admission has
/// against them, will be the same.
fn cron_job(world: &mut World, job: &Value) {
    let template = job.at(&["spec", "jobTemplate", "spec", "template"]);
    let metadata = json!({
        "generateName": format!("{}-", meta::name(job)), "namespace": meta::namespace(job),
        "labels": template.at(&["metadata", "labels"]), "annotations": template.at(&["metadata", "annotations"]),
        "ownerReferences": [meta::controller_reference(job, "batch/v1", "Job")],
    });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template.sub("spec") });
    match world
        .admission
        .admit_uncharged(&pod)
        .map(|(_, pod)| world.lack_of(&pod))
    {
        Ok(None) => {}
        Ok(Some(why)) => world.report(
            Type::CannotStart,
            job,
            format!("its pods cannot start: {why}"),
        ),
        Err((r#type, why)) => world.report(r#type, job, format!("its pods are not created: {why}")),
    }
}

/// A dry run allocates nothing, so it does not see that two Services of one file ask for the same
/// port.
pub fn take_node_ports(world: &mut World, service: &Value) -> Result<(), Rejection> {
    let ports = service
        .sub("spec")
        .items("ports")
        .iter()
        .filter(|_| group_and_kind(service) == ("", "Service"));
    for port in ports
        .filter_map(|port| port.int("nodePort"))
        .filter(|port| *port > 0)
    {
        let holder = world
            .node_ports
            .entry(port)
            .or_insert_with(|| Ref::of(service));
        if *holder != Ref::of(service) {
            return Err((
                Type::Rejected,
                format!("{holder} of this file has the node port {port} already"),
            ));
        }
    }
    Ok(())
}
