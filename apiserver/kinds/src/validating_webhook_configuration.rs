//! ValidatingWebhookConfiguration (admissionregistration.k8s.io/v1): who may refuse objects before
//! they are stored.

use apiserver_registry::Kind;

use super::webhook_configuration;

pub fn kind() -> Kind {
    webhook_configuration::of(
        "ValidatingWebhookConfiguration",
        "validatingwebhookconfigurations",
    )
}
