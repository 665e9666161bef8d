//! Workloads in a namespace of the scenario's own.

use keelson_harness::{Api, Result, eventually};
use serde_json::{Value, json};

use crate::scenarios::World;

pub struct Namespace {
    pub api: Api,
    pub name: &'static str,
    image: String,
}

impl Namespace {
    pub fn new(world: &World, name: &'static str) -> Result<Self> {
        Ok(Self {
            api: world.namespace(name)?.api,
            name,
            image: world.image("busybox:1")?,
        })
    }

    fn path(&self, kind: &str) -> String {
        let root = if version_of(kind) == "v1" {
            "api"
        } else {
            "apis"
        };
        format!(
            "/{root}/{}/namespaces/{}/{}s",
            version_of(kind),
            self.name,
            kind.to_lowercase()
        )
    }

    pub fn create(&self, kind: &str, name: &str, spec: &Value) -> Result<()> {
        let object = json!({ "apiVersion": version_of(kind), "kind": kind, "metadata": { "name": name }, "spec": spec });
        self.api
            .call("POST", &self.path(kind), Some(&object))
            .map(drop)
    }

    pub fn call(
        &self,
        method: &str,
        kind: &str,
        name: &str,
        body: Option<&Value>,
    ) -> Result<Value> {
        self.api
            .call(method, &format!("{}/{name}", self.path(kind)), body)
    }

    pub fn list(&self, kind: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(
            self.api.call("GET", &self.path(kind), None)?["items"].take(),
        )?)
    }

    /// Waits until an object of the kind, whose name starts so, has the text in its JSON.
    pub fn shows(&self, kind: &str, name: &str, text: &str) -> Result<()> {
        eventually(&format!("{kind} {name} shows {text}"), || {
            let found = Value::from(self.named(kind, name)?).to_string();
            if found.contains(text) {
                Ok(())
            } else {
                Err(found.into())
            }
        })
    }

    pub fn named(&self, kind: &str, start: &str) -> Result<Vec<Value>> {
        let mut objects = self.list(kind)?;
        objects.retain(|object| {
            object["metadata"]["name"]
                .as_str()
                .is_some_and(|name| name.starts_with(start))
        });
        Ok(objects)
    }

    /// A word in the command line of each container, and of no other process on the machine.
    pub fn mark(&self) -> String {
        format!("in-{}-of-{}.", self.name, std::process::id())
    }

    fn template(&self, app: &str, script: &str) -> Value {
        let container = json!({ "name": "main", "image": self.image, "command": ["sh", "-c", script, self.mark()] });
        json!({ "metadata": { "labels": { "app": app } }, "spec": { "terminationGracePeriodSeconds": 1, "containers": [container] } })
    }

    /// The spec of a workload whose pods run until they are told to end.
    pub fn lasting(&self, app: &str) -> Value {
        let template = self.template(app, "trap exit TERM; /bin/sleep 100000 & wait");
        json!({ "selector": { "matchLabels": { "app": app } }, "template": template })
    }

    pub fn job(&self, app: &str, script: &str) -> Value {
        let mut template = self.template(app, script);
        template["spec"]["restartPolicy"] = "Never".into();
        json!({ "template": template })
    }

    pub fn delete(&self) -> Result<()> {
        self.api
            .call("DELETE", &format!("/api/v1/namespaces/{}", self.name), None)
            .map(drop)
    }
}

fn version_of(kind: &str) -> &'static str {
    match kind {
        "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" | "ControllerRevision" => {
            "apps/v1"
        }
        "Job" | "CronJob" => "batch/v1",
        _ => "v1",
    }
}

pub fn claim_templates(class: &str) -> Value {
    let spec = json!({ "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    json!([{ "metadata": { "name": "data" }, "spec": spec }])
}
