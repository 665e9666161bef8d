//! ValidatingWebhookConfiguration (admissionregistration.k8s.io/v1): who may refuse objects before they are stored.

use super::webhook_configuration;
use crate::registry::Kind;

pub fn kind() -> Kind {
    webhook_configuration::of("ValidatingWebhookConfiguration", "validatingwebhookconfigurations")
}
