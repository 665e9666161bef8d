//! ComponentStatus (core/v1), which `kubectl get cs` shows.

use apiserver_registry::{Cell, Column, Kind, Verb};
use apiserver_validation::fields::Fields;
use serde_json::Value;

pub fn kind() -> Kind {
    let word = |status: &Value, _| {
        if health(status).text("status") == "True" {
            "Healthy"
        } else {
            "Unhealthy"
        }
        .into()
    };
    let kind = Kind::new("", "v1", "ComponentStatus", "componentstatuses")
        .cluster_scoped()
        .short_names(&["cs"])
        .columns(vec![
            Column::new(
                "Status",
                "string",
                "Whether the component is well.",
                Cell::Read(word),
            ),
            Column::new(
                "Message",
                "string",
                "What it says.",
                Cell::Read(|status, _| health(status).text("message").into()),
            ),
            Column::new(
                "Error",
                "string",
                "What is wrong.",
                Cell::Read(|status, _| health(status).text("error").into()),
            ),
        ])
        .not_stored()
        .verbs(Verb::GET_LIST);
    Kind {
        deprecation: Some("v1 ComponentStatus is deprecated in v1.19+".into()),
        ..kind
    }
}

fn health(status: &Value) -> &Value {
    &status["conditions"][0]
}
