//! What a new or changed object costs, and whether a quota has as much left.

use apiserver_cluster::Cluster;
use apiserver_registry::Kind;
use apiserver_validation::amounts;
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::{Fields, FieldsMut};
use jiff::Timestamp;
use keelson_formats::quantity::Quantity;
use serde_json::Value;

use super::{devices, scopes, usage};

/// An object that is about to be stored, and what is there of it.
pub struct Purchase<'a> {
    pub kind: &'a Kind,
    pub object: &'a Value,
    pub old: Option<&'a Value>,
    pub now: Timestamp,
}

/// The quota as it is with the object in it; None if it is not about the object, or not concerned
/// by the change. An error says why the object has to stay out.
pub fn charge(quota: &Value, purchase: &Purchase<'_>) -> Result<Option<Value>, String> {
    charge_by(quota, purchase, &|measure, object| {
        usage::of(purchase.kind, measure, object, purchase.now)
    })
}

/// Does what [`charge`] does, and also charges a ResourceClaim for the extended resources of the
/// cluster's DeviceClasses.
pub(crate) fn charge_in(
    cluster: &Cluster,
    quota: &Value,
    purchase: &Purchase<'_>,
) -> Result<Option<Value>, String> {
    charge_by(quota, purchase, &|measure, object| {
        devices::usage_in(cluster, purchase.kind, measure, object, purchase.now)
    })
}

fn charge_by(
    quota: &Value,
    purchase: &Purchase<'_>,
    usage_of: &dyn Fn(usage::Measure, &Value) -> Amounts,
) -> Result<Option<Value>, String> {
    let Purchase {
        kind, object, old, ..
    } = purchase;
    let Some(measure) = usage::measure(kind) else {
        return Ok(None);
    };
    let name = quota.sub("metadata").text("name");
    let status = quota.sub("status");
    let mut hard = amounts::read(status.sub("hard"));
    hard.retain(|name, _| usage::is_about(name, kind, measure));
    if hard.is_empty() || !scopes::cover(quota, measure, object) {
        return Ok(None);
    }
    let names: Vec<&str> = hard.keys().map(String::as_str).collect();
    let mut cost = usage_of(measure, object);
    if let Some(old) = old.filter(|old| scopes::cover(quota, measure, old)) {
        let paid = usage_of(measure, old);
        cost.iter_mut().for_each(|(name, amount)| {
            *amount -= paid.get(name).copied().unwrap_or(Quantity::ZERO)
        });
    } else if measure == usage::Measure::Pods
        && let Some(unsaid) = usage::unsaid(object.sub("spec"), &names)
    {
        return Err(format!("failed quota: {name}: {unsaid}"));
    }
    cost.retain(|name, amount| hard.contains_key(name) && *amount > Quantity::ZERO);
    if cost.is_empty() {
        return Ok(None);
    }
    let mut used = amounts::read(status.sub("used"));
    if names.iter().any(|name| !used.contains_key(*name)) {
        return Err(format!(
            "status unknown for quota: {name}, resources: {}",
            names.join(",")
        ));
    }
    let before = used.clone();
    amounts::add(&mut used, &cost);
    let exceeded: Vec<&String> = cost
        .keys()
        .filter(|name| used.get(*name) > hard.get(*name))
        .collect();
    if !exceeded.is_empty() {
        let of = |amounts: &Amounts| {
            let mut amounts = amounts.clone();
            amounts.retain(|name, _| exceeded.contains(&name));
            amounts::text(&amounts)
        };
        let (requested, used, limited) = (of(&cost), of(&before), of(&hard));
        return Err(format!(
            "exceeded quota: {name}, requested: {requested}, used: {used}, limited: {limited}"
        ));
    }
    let mut charged = quota.clone();
    charged
        .object("status")
        .put("used", amounts::to_value(&used));
    Ok(Some(charged))
}

/// Whether a quota limits anything that objects of the kind use.
pub fn limits(quota: &Value, kind: &Kind) -> bool {
    let mut names = quota.sub("spec").entries("hard").map(|(name, _)| name);
    usage::measure(kind)
        .is_some_and(|measure| names.any(|name| usage::is_about(name, kind, measure)))
}

/// Counts an object in a quota's usage, or with `is_added` false takes it out, whatever the limits
/// are. For copies of quotas.
pub fn count(quota: &mut Value, purchase: &Purchase<'_>, is_added: bool) {
    let Purchase {
        kind, object, now, ..
    } = purchase;
    let Some(measure) =
        usage::measure(kind).filter(|measure| scopes::cover(quota, *measure, object))
    else {
        return;
    };
    let (mut used, mut cost) = (
        amounts::read(quota.sub("status").sub("used")),
        usage::of(kind, measure, object, *now),
    );
    cost.retain(|name, _| used.contains_key(name));
    match is_added {
        true => amounts::add(&mut used, &cost),
        false => used.iter_mut().for_each(|(name, amount)| {
            *amount -= cost.get(name).copied().unwrap_or(Quantity::ZERO)
        }),
    }
    quota.object("status").put("used", amounts::to_value(&used));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn quota(hard: Value, used: Value) -> Value {
        json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
    }

    fn charged(
        quota: &Value,
        resource: &'static str,
        object: Value,
        old: Option<Value>,
    ) -> Result<Value, String> {
        let kind = Kind::new("", "v1", "X", resource);
        let now = Timestamp::UNIX_EPOCH;
        let purchase = Purchase {
            kind: &kind,
            object: &object,
            old: old.as_ref(),
            now,
        };
        Ok(charge(quota, &purchase)?.map_or(Value::Null, |quota| quota["status"]["used"].clone()))
    }

    #[test]
    fn an_object_is_paid_for_or_refused() {
        let table = [
            (
                quota(json!({"secrets": "2"}), json!({"secrets": "1"})),
                Ok(json!({"secrets": "2"})),
            ),
            (
                quota(json!({"configmaps": "2"}), json!({"configmaps": "1"})),
                Ok(Value::Null),
            ),
            (quota(json!({}), json!({})), Ok(Value::Null)),
            (
                quota(json!({"secrets": "2"}), json!({"secrets": "2"})),
                Err(
                    "exceeded quota: q, requested: secrets=1, used: secrets=2, limited: secrets=2"
                        .to_owned(),
                ),
            ),
            (
                quota(json!({"secrets": "2"}), json!({})),
                Err("status unknown for quota: q, resources: secrets".to_owned()),
            ),
        ];
        for (quota, expected) in table {
            assert_eq!(
                charged(&quota, "secrets", json!({}), None),
                expected,
                "{quota}"
            );
        }
    }

    #[test]
    fn a_change_costs_the_difference() {
        let claim =
            |storage: &str| json!({"spec": {"resources": {"requests": {"storage": storage}}}});
        let quota = quota(
            json!({"requests.storage": "10Gi"}),
            json!({"requests.storage": "8Gi"}),
        );
        let resized = |from: &str, to: &str| {
            charged(
                &quota,
                "persistentvolumeclaims",
                claim(to),
                Some(claim(from)),
            )
        };
        assert_eq!(
            resized("1Gi", "3Gi"),
            Ok(json!({"requests.storage": "10Gi"}))
        );
        assert_eq!(resized("3Gi", "1Gi"), Ok(Value::Null));
        assert!(
            resized("1Gi", "4Gi")
                .unwrap_err()
                .contains("requested: requests.storage=3Gi")
        );
    }
}
