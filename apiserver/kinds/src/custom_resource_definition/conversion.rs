//! Rules of how objects get from one version to another.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, webhooks};
use keelson_objects::names::dns1035_label;
use serde_json::Value;

/// Versions of ConversionReview that this server speaks.
const REVIEWS: &[&str] = &["v1", "v1beta1"];

pub fn check(conversion: &Value, path: &Path, errors: &mut Errors) {
    if conversion.is_null() {
        return;
    }
    let strategy = conversion.text("strategy");
    errors.one_of(&path.child("strategy"), strategy, &["None", "Webhook"]);
    let webhook = conversion.sub("webhook");
    let config_path = path.child("webhookClientConfig");
    let reviews_path = path.child("conversionReviewVersions");
    if strategy != "Webhook" {
        let detail = "should not be set when strategy is not set to Webhook";
        if webhook.present("clientConfig") {
            errors.forbidden(&config_path, detail);
        }
        if !webhook.items("conversionReviewVersions").is_empty() {
            errors.forbidden(&reviews_path, detail);
        }
        return;
    }
    let config = webhook.sub("clientConfig");
    if config.is_null() {
        errors.required(&config_path, "required when strategy is set to Webhook");
    } else {
        webhooks::client_config(config, &config_path, errors);
    }
    let versions: Vec<&str> = webhook.strings("conversionReviewVersions").collect();
    if versions.is_empty() {
        errors.required(&reviews_path, "");
        return;
    }
    for (index, version) in versions.iter().enumerate() {
        if versions[..index].contains(version) {
            errors.invalid(&reviews_path.index(index), *version, "duplicate version");
        } else {
            errors.messages(&reviews_path.index(index), version, dns1035_label(version));
        }
    }
    if !versions.iter().any(|version| REVIEWS.contains(version)) {
        errors.invalid(
            &reviews_path,
            versions,
            format!("must include at least one of {}", REVIEWS.join(", ")),
        );
    }
}
