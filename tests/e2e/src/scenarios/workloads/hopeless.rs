//! What can never succeed gets upstream's condition and event, costs bounded work, and holds up
//! nobody else.

use keelson_harness::{Result, eventually};
use serde_json::json;

use super::objects::{Namespace, claim_templates};
use crate::scenarios::World;

pub fn told_and_bounded(world: &World) -> Result<()> {
    let here = Namespace::new(world, "hopeless")?;
    here.create(
        "CronJob",
        "never",
        &json!({ "schedule": "0 0 31 2 *", "jobTemplate": { "spec": here.job("never", "true") } }),
    )?;
    let mut failing = here.job("failing", "false");
    failing["backoffLimit"] = 1.into();
    here.create("Job", "failing", &failing)?;
    let mut unready = here.lasting("unready");
    unready["replicas"] = i32::MAX.into();
    unready["template"]["spec"]["readinessGates"] =
        json!([{ "conditionType": "example.com/never" }]);
    here.create("StatefulSet", "unready", &unready)?;
    let mut spread = here.lasting("spread");
    spread["template"]["spec"]["topologySpreadConstraints"] = json!([
        { "maxSkew": 1, "topologyKey": "example.com/rack", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": spread["selector"] },
    ]);
    here.create("Deployment", "spread", &spread)?;

    here.shows("Event", "never", "InvalidSchedule")?;
    here.shows("Job", "failing", "BackoffLimitExceeded")?;
    here.shows(
        "Event",
        "failing",
        "Job has reached the specified backoff limit",
    )?;
    here.shows("Pod", "unready", r#""phase":"Running""#)?;
    here.shows(
        "Pod",
        "spread",
        "didn't match pod topology spread constraints (missing required label)",
    )?;
    here.shows("Event", "spread", "FailedScheduling")?;
    for (name, pods) in [("never", 0), ("failing", 2), ("unready", 1), ("spread", 1)] {
        assert_eq!(here.named("Pod", name)?.len(), pods, "pods of {name}");
    }

    let crowded = beyond_a_quota(world)?;
    here.create("Job", "bystander", &here.job("bystander", "true"))?;
    here.shows("Job", "bystander", "CompletionsReached")?;
    here.delete()?;
    held_by_a_finalizer(&crowded)
}

fn beyond_a_quota(world: &World) -> Result<Namespace> {
    let here = Namespace::new(world, "hopeless-crowd")?;
    here.create("ResourceQuota", "few", &json!({ "hard": { "pods": "3" } }))?;
    here.shows("ResourceQuota", "few", r#""used""#)?;
    let mut huge = here.job("huge", "true");
    (
        huge["completions"],
        huge["parallelism"],
        huge["completionMode"],
    ) = (100_000.into(), 100_000.into(), "Indexed".into());
    huge["template"]["spec"]["schedulingGates"] = json!([{ "name": "example.com/later" }]);
    here.create("Job", "huge", &huge)?;
    here.shows("Event", "huge", "exceeded quota: few")?;
    here.shows("Job", "huge", r#""active":3"#)?;
    here.create("Deployment", "late", &here.lasting("late"))?;
    here.shows("Deployment", "late", "ReplicaFailure")?;
    assert_eq!(here.list("Pod")?.len(), 3);
    Ok(here)
}

fn held_by_a_finalizer(here: &Namespace) -> Result<()> {
    let hold = |by: &[&str]| {
        here.call(
            "PATCH",
            "Deployment",
            "late",
            Some(&json!({ "metadata": { "finalizers": by } })),
        )
    };
    hold(&["example.com/nobody"])?;
    here.delete()?;
    eventually("the namespace says what holds it", || {
        let status = here
            .api
            .call("GET", &format!("/api/v1/namespaces/{}", here.name), None)?["status"]
            .to_string();
        if status.contains("example.com/nobody in 1 resource instances") {
            Ok(())
        } else {
            Err(status.into())
        }
    })?;
    hold(&[]).map(drop)
}

/// A StatefulSet whose class does not exist: its claim is made anew when deleted, and follows the
/// retention policy.
pub fn claims(world: &World) -> Result<()> {
    const CLAIM: &str = "PersistentVolumeClaim";
    let here = Namespace::new(world, "hopeless-claims")?;
    let mut spec = here.lasting("db");
    spec["volumeClaimTemplates"] = claim_templates("nowhere");
    spec["updateStrategy"] =
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 2 } });
    here.create("StatefulSet", "db", &spec)?;
    here.shows("StatefulSet", "db", r#""maxUnavailable":2"#)?;
    here.shows(
        "ControllerRevision",
        "db",
        r#""template":{"$patch":"replace","metadata""#,
    )?;
    here.shows("Event", "data-db-0", "ProvisioningFailed")?;
    here.shows("Pod", "db-0", "Unschedulable")?;

    let metadata = || {
        here.call("GET", CLAIM, "data-db-0", None)
            .map(|mut claim| claim["metadata"].take())
    };
    let first = metadata()?;
    here.call("DELETE", CLAIM, "data-db-0", None)?;
    eventually("a new claim", || {
        if metadata()?["uid"] == first["uid"] {
            Err("the old one".into())
        } else {
            Ok(())
        }
    })?;
    for (policy, owner) in [("Delete", Some("db")), ("Retain", None)] {
        let patch = json!({ "spec": { "persistentVolumeClaimRetentionPolicy": { "whenDeleted": policy } } });
        here.call("PATCH", "StatefulSet", "db", Some(&patch))?;
        eventually(&format!("the claim follows {policy}"), || {
            let owners = &metadata()?["ownerReferences"];
            if owners[0]["name"].as_str() == owner {
                Ok(())
            } else {
                Err(owners.to_string().into())
            }
        })?;
    }
    here.delete()
}

/// A volume knows its claim first. The claim's other mode holds the two at that step.
pub fn half_bound(world: &World) -> Result<()> {
    const CLAIM: &str = "PersistentVolumeClaim";
    const VOLUME: &str = "/api/v1/persistentvolumes/half-bound";
    let here = Namespace::new(world, "half-bound")?;
    let (size, modes) = (json!({ "storage": "1Mi" }), ["ReadWriteOnce"]);
    let claim = json!({ "accessModes": modes, "resources": { "requests": size }, "storageClassName": "", "volumeMode": "Block" });
    here.create(CLAIM, "data", &claim)?;
    let uid = &here.call("GET", CLAIM, "data", None)?["metadata"]["uid"];
    let volume = json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "half-bound" }, "spec": {
        "accessModes": modes, "capacity": size, "csi": { "driver": "example.com", "volumeHandle": "1" },
        "claimRef": { "namespace": "half-bound", "name": "data", "uid": uid } } });
    here.api
        .call("POST", "/api/v1/persistentvolumes", Some(&volume))?;
    here.shows("Event", "data", "VolumeMismatch")?;
    here.call("DELETE", CLAIM, "data", None)?;
    eventually("the volume is released", || {
        let status = &here.api.call("GET", VOLUME, None)?["status"];
        if status["phase"] == "Released" {
            Ok(())
        } else {
            Err(status.to_string().into())
        }
    })?;
    here.api.call("DELETE", VOLUME, None)?;
    here.delete()
}
