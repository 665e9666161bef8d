//! A command in the container: its exit code is the result.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ExecAction};
use nodeagent_resources::environment::{Budget, ConfigError};
use nodeagent_runtime::Error;

use super::execution::{Outcome, Target};

pub async fn check(target: &Target, action: &ExecAction, timeout: Duration) -> Outcome {
    let command = match command(action, &target.container) {
        Ok(command) => command,
        Err(error) => return Outcome::Failure(error.0),
    };
    match target
        .runtime
        .exec_sync(&target.container_id, &command, timeout)
        .await
    {
        Ok(result) if result.exit_code == 0 => Outcome::Success,
        Ok(result) => {
            let mut output = result.stdout;
            output.extend_from_slice(&result.stderr);
            Outcome::Failure(String::from_utf8_lossy(&output).into_owned())
        }
        Err(Error::ExecTimeout(_)) => {
            let command = command.join(" ");
            Outcome::Failure(format!(
                "command timed out: \"{command}\" timed out after {}s",
                timeout.as_secs()
            ))
        }
        Err(Error::Oci(reason)) => Outcome::Failure(reason),
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}

/// As upstream, `$(NAME)` stands only for what the spec itself says: a variable from another source
/// is empty here.
fn command(action: &ExecAction, container: &Container) -> Result<Vec<String>, ConfigError> {
    let variables = container.env.iter().flatten();
    let values: HashMap<&str, &str> = variables
        .map(|variable| {
            (
                variable.name.as_str(),
                variable.value.as_deref().unwrap_or_default(),
            )
        })
        .collect();
    let mut budget = Budget::for_process();
    action
        .command
        .iter()
        .flatten()
        .map(|word| budget.expand(word, |name| values.get(name).copied()))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn variables_of_the_spec_are_expanded() {
        let container = json!({"name": "a", "env": [{"name": "PORT", "value": "5432"}]});
        let container = serde_json::from_value(container).expect("a container");
        let action = ExecAction {
            command: Some(
                ["--port=$(PORT)", "$(date)", "$$(PORT)"]
                    .map(String::from)
                    .into(),
            ),
        };
        assert_eq!(
            command(&action, &container).expect("small"),
            ["--port=5432", "$(date)", "$(PORT)"]
        );
    }
}
