//! Label selectors of typed objects.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_objects::selector::label::Selector;

/// The selector, ready to match; an absent or unreadable one selects nothing.
pub fn selector(selector: Option<&LabelSelector>) -> Selector {
    let Some(selector) = selector else {
        return Selector::nothing();
    };
    let expressions = selector
        .match_expressions
        .iter()
        .flatten()
        .map(|expression| {
            let values = expression.values.as_deref().unwrap_or_default();
            (
                expression.key.as_str(),
                expression.operator.as_str(),
                values,
            )
        });
    Selector::from_parts(selector.match_labels.iter().flatten(), expressions)
        .unwrap_or_else(|_| Selector::nothing())
}
