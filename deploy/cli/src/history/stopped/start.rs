//! Starts a namespace that was restored stopped. Each step can be repeated, so the same command
//! finishes a start that was interrupted.

use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Error, Result, say};
use keelson_volumes::storage::backups::RESTORING;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{STOPPED, SWITCHES, quota_path};

/// The annotation by which a start makes a controller try again. Its value is the time of the
/// start.
const STARTED: &str = "keelson.dev/started";
/// The group and the resource of each kind whose controller has failed to create pods, and would
/// wait for minutes before it tries again.
const BACKED_OFF: [(&str, &str); 5] = [
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("apps", "daemonsets"),
    ("batch", "jobs"),
    ("", "replicationcontrollers"),
];

struct Starting<'a> {
    remote: &'a Remote,
    namespace: &'a str,
}

pub async fn start_namespace(remote: &Remote, namespace: &str) -> Result<()> {
    let found: Value = remote
        .get(&format!("/api/v1/namespaces/{namespace}"))
        .await?;
    if meta::annotation(&found, RESTORING).is_some() {
        return Err(Error::new(format!("the restore of the namespace {namespace} is unfinished")).hint(format!(
            "type that `keelson restore` again; to do without what it lacks: kubectl annotate namespace {namespace} {RESTORING}-"
        )));
    }
    let starting = Starting { remote, namespace };
    let has_quota = starting
        .send(Method::GET, &quota_path(namespace), None)
        .await?
        .is_some();
    if has_quota {
        starting.delete_derived_replica_sets().await?;
        starting
            .send(Method::DELETE, &quota_path(namespace), None)
            .await?;
    }
    let switched = starting.switch_on().await?;
    starting.wake_controllers().await?;
    let created = starting.create_pods().await?;
    match has_quota || switched + created > 0 {
        true => say!("Started the namespace {namespace}."),
        false => say!("The namespace {namespace} is not stopped."),
    }
    Ok(())
}

impl Starting<'_> {
    fn collection(&self, group: &str, resource: &str) -> String {
        let root = if group.is_empty() {
            "/api".to_owned()
        } else {
            format!("/apis/{group}")
        };
        format!("{root}/v1/namespaces/{}/{resource}", self.namespace)
    }

    /// Returns the objects of a kind, each with its path.
    async fn list(&self, group: &str, resource: &str) -> Result<Vec<(String, Value)>> {
        let collection = self.collection(group, resource);
        let Value::Array(items) = self.remote.get::<Value>(&collection).await?["items"].take()
        else {
            return Ok(Vec::new());
        };
        Ok(items
            .into_iter()
            .map(|item| (format!("{collection}/{}", meta::name(&item)), item))
            .collect())
    }

    /// Sends a request whose body, if it has one, is a merge patch. Returns `None` if the object
    /// does not exist.
    async fn send(
        &self,
        method: Method,
        path: &str,
        patch: Option<Value>,
    ) -> Result<Option<Value>> {
        let content_type = patch.as_ref().map(|_| {
            (
                CONTENT_TYPE,
                HeaderValue::from_static("application/merge-patch+json"),
            )
        });
        let body = patch
            .map(|patch| patch.to_string().into_bytes())
            .unwrap_or_default();
        let response = self
            .remote
            .send(method, path, HeaderMap::from_iter(content_type), body)
            .await?;
        match keelson_remote::with_status(path, response).await {
            Ok(object) => Ok(Some(object)),
            Err((StatusCode::NOT_FOUND, _)) => Ok(None),
            Err((_, error)) => Err(error),
        }
    }

    /// Deletes the ReplicaSets without pods that Deployments have made meanwhile, as those of an
    /// operator do. One from before the user's corrections would otherwise start pods with the
    /// original's settings. The Deployment creates its current one again.
    async fn delete_derived_replica_sets(&self) -> Result<()> {
        for (path, set) in self.list("apps", "replicasets").await? {
            let is_derived =
                meta::controller(&set).is_some_and(|owner| owner["kind"] == "Deployment");
            if is_derived && set["status"]["replicas"].as_u64().unwrap_or(0) == 0 {
                self.send(Method::DELETE, &path, None).await?;
            }
        }
        Ok(())
    }

    /// Returns the number of objects that were switched on.
    async fn switch_on(&self) -> Result<usize> {
        let mut count = 0;
        for (group, resource, field) in SWITCHES {
            for (path, _) in self
                .list(group, resource)
                .await?
                .iter()
                .filter(|(_, it)| is_stopped(it))
            {
                let patch =
                    json!({"metadata": {"annotations": {STOPPED: null}}, "spec": {field: null}});
                self.send(Method::PATCH, path, Some(patch)).await?;
                count += 1;
            }
        }
        Ok(count)
    }

    async fn wake_controllers(&self) -> Result<()> {
        let patch =
            json!({"metadata": {"annotations": {STARTED: jiff::Timestamp::now().to_string()}}});
        for (group, resource) in BACKED_OFF {
            let has_no_pods = |object: &Value| {
                ["replicas", "active", "currentNumberScheduled", "succeeded"]
                    .iter()
                    .all(|field| object["status"][field].as_u64().unwrap_or(0) == 0)
            };
            for (path, _) in self
                .list(group, resource)
                .await?
                .iter()
                .filter(|(_, it)| has_no_pods(it))
            {
                self.send(Method::PATCH, path, Some(patch.clone())).await?;
            }
        }
        Ok(())
    }

    /// Turns the PodTemplates that stand for pods into these pods, and returns their number.
    async fn create_pods(&self) -> Result<usize> {
        let (pods, mut count, mut failures) = (self.collection("", "pods"), 0, Vec::new());
        for (path, template) in self
            .list("", "podtemplates")
            .await?
            .iter()
            .filter(|(_, it)| is_stopped(it))
        {
            let mut pod = template["template"].clone();
            pod["metadata"]["ownerReferences"] = meta::owner_references(template).into();
            let name = meta::name(&pod);
            // An earlier attempt may have created the pod, and an API server may take a moment to
            // see that the quota is gone.
            let create = async || match self
                .send(Method::GET, &format!("{pods}/{name}"), None)
                .await?
            {
                Some(present) => Ok(present),
                None => {
                    self.remote
                        .call::<Value>(Method::POST, &pods, Some(&pod))
                        .await
                }
            };
            match keelson_terminal::retry(super::QUOTA_POLL * 20, super::QUOTA_POLL, create).await {
                Ok(_) => count += self.send(Method::DELETE, path, None).await.map(|_| 1)?,
                Err(error) => failures.push(format!("pod/{name}: {error}")),
            }
        }
        if failures.is_empty() {
            return Ok(count);
        }
        Err(Error::new(format!(
            "the namespace {} runs, but {} pod(s) could not be created",
            self.namespace,
            failures.len()
        ))
        .listing(failures)
        .hint("edit or delete their PodTemplates, and run the command again"))
    }
}

fn is_stopped(object: &Value) -> bool {
    meta::annotation(object, STOPPED).is_some()
}
