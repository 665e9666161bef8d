//! What a migration writes into the status of its resource's CustomResourceDefinition.

use keelson_client::Patch;
use keelson_objects::time;
use serde_json::{Value, json};

const CONDITION: &str = "StorageMigrating";

#[derive(Clone, Copy, PartialEq)]
pub enum Stage {
    Running,
    Succeeded,
    Failed,
}

/// Returns what changes when the spec does, or when the definition is created again.
pub fn revision(definition: &Value) -> (Value, Value) {
    (
        definition["metadata"]["uid"].clone(),
        definition["metadata"]["generation"].clone(),
    )
}

/// Returns the patch that shows the stage. It applies only to this version of the definition.
pub fn status_patch(definition: &Value, stage: Stage) -> Patch {
    let (status, reason, message) = match stage {
        Stage::Running => ("True", "MigrationRunning", "A migration is running"),
        Stage::Succeeded => (
            "False",
            "MigrationSucceeded",
            "The migration has succeeded and the stored versions have been updated",
        ),
        Stage::Failed => ("False", "MigrationFailed", "The migration has failed"),
    };
    let metadata = &definition["metadata"];
    let mut conditions = definition["status"]["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    conditions.retain(|condition| condition["type"] != CONDITION);
    conditions.push(
        json!({"type": CONDITION, "status": status, "reason": reason, "message": message,
        "observedGeneration": metadata["generation"], "lastTransitionTime": time::now_seconds()}),
    );
    let mut status = json!({"conditions": conditions});
    if stage == Stage::Succeeded {
        let versions = definition["spec"]["versions"]
            .as_array()
            .into_iter()
            .flatten();
        status["storedVersions"] = versions
            .filter(|it| it["storage"] == true)
            .map(|it| it["name"].clone())
            .collect();
    }
    Patch::Merge(
        json!({"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": status}),
    )
}
