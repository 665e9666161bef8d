//! Extenders: servers beside the scheduler that have a say in where pods go, asked by HTTP as
//! upstream asks them (`k8s.io/kube-scheduler/extender/v1`).
//!
//! They are asked about the nodes that do and their responses come as messages, so that no decision
//! waits for them.

mod error;
mod preemption;
mod wire;

use std::sync::Arc;
use std::time::Duration;

pub use error::Error;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Client;
use keelson_formats::durations;
pub(crate) use preemption::vet;
use serde::Deserialize;
use serde_json::{Value, json};
use wire::{Tls, member};

use crate::cluster::{Pod, PodInfo};
use crate::filters::{Plugin, Rejection};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Extenders give up to 10, plugins up to 100.
const SCALE: i64 = 10;

/// One of `extenders` in a KubeSchedulerConfiguration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Extender {
    url_prefix: String,
    filter_verb: String,
    prioritize_verb: String,
    preempt_verb: String,
    bind_verb: String,
    weight: i64,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: Tls,
    http_timeout: String,
    node_cache_capable: bool,
    managed_resources: Vec<Managed>,
    ignorable: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Managed {
    name: String,
    ignored_by_scheduler: bool,
}

/// A node that does, and what it is worth.
pub type Choice = (Arc<Node>, i64);

/// What extenders leave of the choices, and why they turned the others down.
#[derive(Debug, Default)]
pub struct Advice {
    pub choices: Vec<(String, i64)>,
    pub rejections: Vec<(String, Rejection)>,
}

impl Extender {
    pub fn ignored_resources(&self) -> impl Iterator<Item = String> {
        self.managed_resources
            .iter()
            .filter(|managed| managed.ignored_by_scheduler)
            .map(|managed| managed.name.clone())
    }

    /// Without resources of its own it has a say in all pods.
    pub fn is_concerned(&self, pod: &PodInfo) -> bool {
        self.managed_resources.is_empty()
            || self
                .managed_resources
                .iter()
                .any(|managed| asks_for(pod, &managed.name))
    }

    pub fn binds(&self) -> bool {
        !self.bind_verb.is_empty()
    }

    pub fn preempts(&self) -> bool {
        !self.preempt_verb.is_empty()
    }

    /// Binds the pod in the scheduler's place.
    pub async fn bind(&self, pod: &PodInfo, node: &str) -> Result<(), Error> {
        let arguments = json!({
            "PodName": &*pod.key.name, "PodNamespace": &*pod.key.namespace, "PodUID": pod.uid(), "Node": node,
        });
        let response = self.ask(&self.bind_verb, &arguments).await?;
        match member(&response, "Error").as_str() {
            None | Some("") => Ok(()),
            Some(why) => Err(Error::Reported(why.to_owned())),
        }
    }

    /// `pod` is the whole object, as the API has it.
    fn arguments(&self, pod: &Value, choices: &[Choice]) -> Value {
        if self.node_cache_capable {
            let names: Vec<&str> = choices.iter().map(|(node, _)| name(node)).collect();
            return json!({"Pod": pod, "Nodes": null, "NodeNames": names});
        }
        let items: Vec<&Node> = choices.iter().map(|(node, _)| node.as_ref()).collect();
        json!({"Pod": pod, "Nodes": {"metadata": {}, "items": items}, "NodeNames": null})
    }

    async fn prioritize(&self, pod: &Value, choices: &mut [Choice]) -> Result<(), Error> {
        let response = self
            .ask(&self.prioritize_verb, &self.arguments(pod, choices))
            .await?;
        for one in response.as_array().into_iter().flatten() {
            let (host, score) = (
                member(one, "Host").as_str(),
                member(one, "Score").as_i64().unwrap_or_default(),
            );
            if let Some((_, sum)) = choices
                .iter_mut()
                .find(|(node, _)| Some(name(node)) == host)
            {
                *sum = sum.saturating_add(score.saturating_mul(self.weight).saturating_mul(SCALE));
            }
        }
        Ok(())
    }

    /// The error, unless the configuration says to go on without this extender.
    fn excuse(&self, pod: &PodInfo, error: Error) -> Result<(), Error> {
        if !self.ignorable {
            return Err(error);
        }
        tracing::warn!(pod = %pod.key, %error, "skipping an ignorable extender that failed");
        Ok(())
    }

    async fn ask(&self, verb: &str, arguments: &Value) -> Result<Value, Error> {
        let url = format!("{}/{verb}", self.url_prefix.trim_end_matches('/'));
        let timeout = durations::parse(&self.http_timeout)
            .ok()
            .filter(|it| !it.is_zero())
            .unwrap_or(TIMEOUT);
        let asking = wire::post(&url, &self.tls_config, self.enable_https, arguments);
        let response = tokio::time::timeout(timeout, asking)
            .await
            .unwrap_or_else(|_| Err("the request timed out".into()));
        let failed = |cause| Error::Post {
            url: url.clone(),
            cause,
        };
        match response.map_err(failed)? {
            (200, body) => serde_json::from_slice(&body).map_err(|error| failed(error.into())),
            (code, _) => Err(Error::Status {
                verb: verb.to_owned(),
                url,
                code,
            }),
        }
    }
}

/// Validates the configured extenders, and returns them in the order in which they are called:
/// ignorable ones come last.
pub(crate) fn checked(mut extenders: Vec<Extender>) -> Result<Vec<Extender>, String> {
    let is_weightless =
        |extender: &Extender| !extender.prioritize_verb.is_empty() && extender.weight <= 0;
    if let Some(index) = extenders.iter().position(is_weightless) {
        let weight = extenders[index].weight;
        return Err(format!(
            "extenders[{index}].weight: Invalid value: {weight}: must have a positive weight applied to it"
        ));
    }
    if let binders @ 2.. = extenders.iter().filter(|extender| extender.binds()).count() {
        return Err(format!(
            "extenders: Invalid value: \"found {binders} extenders implementing bind\": only one extender can implement bind"
        ));
    }
    extenders.sort_by_key(|extender| extender.ignorable);
    Ok(extenders)
}

/// Asks all that are concerned, one after the other, as each sees what those before it left. Then
/// they score what is left.
pub async fn advise(
    extenders: &[Extender],
    pod: &PodInfo,
    object: &Value,
    mut choices: Vec<Choice>,
) -> Result<Advice, Error> {
    let mut advice = Advice::default();
    let concerned = || {
        extenders
            .iter()
            .filter(|extender| extender.is_concerned(pod))
    };
    for extender in concerned().filter(|extender| !extender.filter_verb.is_empty()) {
        if choices.is_empty() {
            break;
        }
        let response = extender
            .ask(&extender.filter_verb, &extender.arguments(object, &choices))
            .await;
        if let Err(error) =
            response.and_then(|response| filter(&response, &mut choices, &mut advice))
        {
            extender.excuse(pod, error)?;
        }
    }
    for extender in concerned().filter(|extender| !extender.prioritize_verb.is_empty()) {
        if choices.len() > 1
            && let Err(error) = extender.prioritize(object, &mut choices).await
        {
            tracing::warn!(pod = %pod.key, %error, "an extender returned no scores");
        }
    }
    advice.choices = choices
        .into_iter()
        .map(|(node, score)| (name(&node).to_owned(), score))
        .collect();
    Ok(advice)
}

/// The pod as the API has it: extenders may want to see what this scheduler does not keep.
pub(crate) async fn whole(client: &Client, pod: &PodInfo) -> Result<Value, Error> {
    client
        .dynamic(&Pod::resource(), &pod.key.namespace)
        .get(&pod.key.name)
        .await
        .map_err(Error::Api)
}

/// Also for what this scheduler does not count.
fn asks_for(pod: &PodInfo, name: &str) -> bool {
    let spec = pod.spec();
    let all = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    let lists = all
        .filter_map(|container| container.resources.as_ref())
        .flat_map(|asked| [&asked.requests, &asked.limits]);
    lists.flatten().any(|amounts| amounts.contains_key(name))
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn filter(response: &Value, choices: &mut Vec<Choice>, advice: &mut Advice) -> Result<(), Error> {
    if let Some(why) = member(response, "Error")
        .as_str()
        .filter(|why| !why.is_empty())
    {
        return Err(Error::Reported(why.to_owned()));
    }
    let names = member(response, "NodeNames").as_array();
    let nodes = member(member(response, "Nodes"), "items").as_array();
    let is_left = |node: &Node| match (names, nodes) {
        (Some(names), _) => names.iter().any(|left| left.as_str() == Some(name(node))),
        (None, Some(nodes)) => nodes
            .iter()
            .any(|left| left.pointer("/metadata/name").and_then(Value::as_str) == Some(name(node))),
        (None, None) => false,
    };
    let failed = [("FailedAndUnresolvableNodes", false), ("FailedNodes", true)];
    for (node, _) in choices.extract_if(.., |(node, _)| !is_left(node)) {
        let said = |(list, resolvable)| {
            Some((
                member(response, list).get(name(&node))?.as_str()?,
                resolvable,
            ))
        };
        let (why, resolvable) = failed
            .into_iter()
            .find_map(said)
            .unwrap_or(("node(s) were turned down by an extender", false));
        advice.rejections.push((
            name(&node).to_owned(),
            Rejection::new(Plugin::Extender, why, resolvable),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::testing::{node, pod};

    /// Responds to each request in turn, and says what was asked.
    async fn server(responses: Vec<Value>) -> (u16, tokio::task::JoinHandle<Vec<String>>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a socket");
        let port = listener.local_addr().expect("an address").port();
        let serving = tokio::spawn(async move {
            let mut asked = Vec::new();
            for response in responses {
                let (stream, _) = listener.accept().await.expect("a caller");
                let mut stream = tokio::io::BufReader::new(stream);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    stream.read_line(&mut head).await.expect("a request");
                }
                let length = head
                    .lines()
                    .find_map(|line| line.strip_prefix("content-length: "));
                let length: usize = length
                    .and_then(|length| length.parse().ok())
                    .expect("a length");
                stream
                    .read_exact(&mut vec![0; length])
                    .await
                    .expect("a body");
                asked.push(head.lines().next().unwrap_or_default().to_owned());
                let body = response.to_string();
                let response = format!(
                    "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                stream
                    .write_all(response.as_bytes())
                    .await
                    .expect("written");
            }
            asked
        });
        (port, serving)
    }

    #[tokio::test]
    async fn an_extender_leaves_some_nodes_and_likes_one_best() {
        let responses = vec![
            json!({"nodeNames": ["a", "b"], "failedNodes": {"c": "too far"}, "error": ""}),
            json!([{"host": "a", "score": 1}, {"host": "b", "score": 7}]),
        ];
        let (port, serving) = server(responses).await;
        let extender: Extender = serde_json::from_value(json!({
            "urlPrefix": format!("http://127.0.0.1:{port}/x/"), "filterVerb": "filter", "prioritizeVerb": "prioritize",
            "weight": 2, "nodeCacheCapable": true,
        }))
        .expect("an extender");
        let nodes = ["a", "b", "c"]
            .map(|name| (node(name, "4", json!({}), json!({})), 50))
            .to_vec();
        let pod = pod("p", json!({}));
        let advice = advise(&[extender], &pod, &json!({}), nodes)
            .await
            .expect("advice");
        assert_eq!(
            advice.choices,
            [("a".to_owned(), 70), ("b".to_owned(), 190)]
        );
        assert_eq!(
            advice.rejections,
            [(
                "c".to_owned(),
                Rejection::new(Plugin::Extender, "too far", true)
            )]
        );
        assert_eq!(
            serving.await.expect("served"),
            ["POST /x/filter HTTP/1.1", "POST /x/prioritize HTTP/1.1"]
        );
    }

    #[tokio::test]
    async fn one_that_fails_counts_unless_it_may_be_passed_over() {
        let nodes = || vec![(node("a", "4", json!({}), json!({})), 5)];
        let pod = pod("p", json!({}));
        for (ignorable, left) in [(true, Some(1)), (false, None)] {
            let (port, serving) = server(vec![json!({"Error": "no idea", "Pod": null})]).await;
            let url = format!("http://127.0.0.1:{port}");
            let extender = json!({"urlPrefix": url, "filterVerb": "f", "ignorable": ignorable});
            let extender: Extender = serde_json::from_value(extender).expect("an extender");
            let advice = advise(&[extender], &pod, &json!({}), nodes()).await;
            assert_eq!(advice.ok().map(|advice| advice.choices.len()), left);
            serving.await.expect("served");
        }
    }
}
