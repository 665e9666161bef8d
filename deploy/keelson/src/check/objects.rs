//! The API objects that controls evaluate, read once.

use std::time::Duration;

use keelson_client::{Client, ListOptions, Resource};
use keelson_terminal::{Result, in_time};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
const PAGE: i64 = 500;
const RBAC: &str = "rbac.authorization.k8s.io";

#[derive(Default)]
pub struct Objects {
    pub namespaces: Vec<Value>,
    /// Without those of kube-system, where add-ons need what other pods should not have.
    pub pods: Vec<Value>,
    pub network_policies: Vec<Value>,
    /// Roles and ClusterRoles.
    pub roles: Vec<Value>,
    /// RoleBindings and ClusterRoleBindings.
    pub bindings: Vec<Value>,
    /// Names of Secrets.
    pub service_account_tokens: Vec<String>,
    pub bootstrap_tokens: Vec<String>,
    /// Whether a user without any binding may list Secrets.
    pub anybody_is_allowed: bool,
}

impl Objects {
    pub async fn read(client: &Client) -> Result<Self> {
        let all = async |group, resource| list(client, group, resource, "").await;
        let secrets = async |kind: &str| -> Result<Vec<String>> {
            Ok(list(client, "", "secrets", &format!("type={kind}"))
                .await?
                .iter()
                .map(full_name)
                .collect())
        };
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {
                "user": "keelson-check-nobody",
                "groups": ["system:authenticated"],
                "resourceAttributes": { "verb": "list", "resource": "secrets" },
            },
        });
        let reviews = client.dynamic(
            &Resource::new("authorization.k8s.io", "v1", "subjectaccessreviews"),
            "",
        );
        let review = in_time(
            "create a SubjectAccessReview",
            TIMEOUT,
            reviews.create(&review),
        )
        .await?;
        Ok(Self {
            namespaces: all("", "namespaces").await?,
            pods: list(client, "", "pods", "metadata.namespace!=kube-system").await?,
            network_policies: all("networking.k8s.io", "networkpolicies").await?,
            roles: [all(RBAC, "clusterroles").await?, all(RBAC, "roles").await?].concat(),
            bindings: [
                all(RBAC, "clusterrolebindings").await?,
                all(RBAC, "rolebindings").await?,
            ]
            .concat(),
            service_account_tokens: secrets("kubernetes.io/service-account-token").await?,
            bootstrap_tokens: secrets("bootstrap.kubernetes.io/token").await?,
            anybody_is_allowed: review["status"]["allowed"] == true,
        })
    }

    /// Returns the namespaces in which users have something to protect: the ones that they created,
    /// and any other that has a pod.
    pub fn namespaces_in_use(&self) -> impl Iterator<Item = &Value> {
        self.namespaces.iter().filter(|it| {
            let is_built_in =
                ["default", "kube-system", "kube-public", "kube-node-lease"].contains(&name(it));
            !is_built_in || self.pods.iter().any(|pod| namespace(pod) == name(it))
        })
    }
}

async fn list(client: &Client, group: &str, resource: &str, fields: &str) -> Result<Vec<Value>> {
    let api = client.dynamic(&Resource::new(group, "v1", resource), "");
    let (mut all, mut options) = (
        Vec::new(),
        ListOptions {
            limit: PAGE,
            ..ListOptions::fields(fields)
        },
    );
    loop {
        let page = in_time(&format!("list {resource}"), TIMEOUT, api.list(&options)).await?;
        for mut object in page.items {
            // Most of an object's size, and no control reads it.
            for (holder, field) in [
                ("", "status"),
                ("", "data"),
                ("/metadata", "managedFields"),
                ("/metadata", "annotations"),
            ] {
                object
                    .pointer_mut(holder)
                    .and_then(Value::as_object_mut)
                    .map(|holder| holder.remove(field));
            }
            all.push(object);
        }
        if page.continue_token.is_empty() {
            return Ok(all);
        }
        options.continue_token = page.continue_token;
    }
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

pub fn namespace(object: &Value) -> &str {
    object["metadata"]["namespace"].as_str().unwrap_or_default()
}

pub fn full_name(object: &Value) -> String {
    match namespace(object) {
        "" => name(object).to_owned(),
        namespace => format!("{namespace}/{}", name(object)),
    }
}

/// Returns the items of an array, or an empty slice for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
