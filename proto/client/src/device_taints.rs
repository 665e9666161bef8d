//! Taints of devices (KEP-5055): the rules that the scheduler and the controllers have to agree
//! about.

use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceTaintRule, DeviceToleration};

/// Returns true if the rule taints this device. An empty selector selects all devices, and a
/// missing one selects none.
pub fn selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    let Some(selector) = &rule.spec.device_selector else {
        return false;
    };
    let criteria = [
        (&selector.driver, driver),
        (&selector.pool, pool),
        (&selector.device, device),
    ];
    criteria
        .into_iter()
        .all(|(wanted, present)| wanted.as_deref().is_none_or(|wanted| wanted == present))
}

/// Returns true if the toleration matches the taint, for however long. An empty key or effect
/// matches all.
pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let means = |wanted: &Option<String>, present: &str| {
        wanted
            .as_deref()
            .is_none_or(|one| one.is_empty() || one == present)
    };
    means(&toleration.effect, &taint.effect)
        && means(&toleration.key, &taint.key)
        && (toleration.operator.as_deref() == Some("Exists")
            || toleration.value.as_deref().unwrap_or_default()
                == taint.value.as_deref().unwrap_or_default())
}
