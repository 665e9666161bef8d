//! What `why` asks of other processes. Each reply has only what the caller may know.

use std::cell::RefCell;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::Usage;
use apiserver_cluster::observed::{Access, Observed};
use apiserver_cluster::reach::agents;
use apiserver_history::History;
use apiserver_storage::health::Health;
use futures::StreamExt;
use keelson_grpc::node::inspection_client::InspectionClient;
use keelson_grpc::node::listeners_response::Listener;
use keelson_grpc::node::{ListenersRequest, LogsRequest};
use keelson_grpc::observation::examine_response::Container;
use keelson_grpc::observation::observer_client::ObserverClient;
use keelson_grpc::observation::{DialRequest, ExamineRequest};
use keelson_objects::status::StatusError;
use keelson_questions::PodKey;
use keelson_questions::scheduler::{Question, Verdicts};

use super::history::{self, Change};
use super::machines::{self, Findings};
use super::nodes::{self, OfNodes};
use super::{View, paths, servers};
use crate::advisers::Adviser;
use crate::model::{Pod, Time};
use crate::objects::{NODES, PODS, Ref};
use crate::paths::Survey;

const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);
/// An error may be followed by a long stack trace.
const LOG_LINES: i64 = 100;
const MAX_LOG_BYTES: usize = 512 << 10;
const MAX_LINE_LENGTH: usize = 300;

/// This is all the I/O of `why`, so its tests need no cluster. `None` means that something cannot
/// be known.
pub trait Components {
    fn has_time(&self) -> bool;
    /// With `flows`, the reply has connections alone, and also those that were accepted.
    fn nodes(&self, namespace: &str, flows: bool) -> OfNodes;
    /// Probes the paths of these nodes, or without any those of the cluster.
    fn paths(&self, nodes: &[&str]) -> Survey;
    /// Returns what the agents of the ready nodes have found wrong.
    fn agents(&self) -> Findings;
    /// Returns what `keelson status` and `doctor` find on the machines of these nodes.
    fn machines(&self, nodes: &[&str]) -> Findings;
    /// Returns when the shared settings were changed.
    fn settings_applied(&self) -> Vec<Time>;
    fn servers(&self) -> Observed;
    /// Returns why the authorizer would now deny the request of a service account in `namespace`,
    /// if it would.
    fn denial(&self, namespace: &str, access: &Access) -> Option<String>;
    /// Takes the parameters of `GET history`, and returns the oldest change first.
    fn changes(&self, parameters: &[(&str, &str)]) -> Vec<Change>;
    fn store(&self, with_members: bool) -> Option<Health>;
    /// Returns how much memory the cluster's objects take on this server.
    fn memory(&self) -> Usage;
    /// Returns what the scheduler has against each node for a pod.
    fn verdicts(&self, pod: &Ref) -> Option<Verdicts>;
    fn last_lines(&self, pod: &Pod, container: &str, previous: bool) -> Option<Vec<String>>;
    fn listeners(&self, pod: &Pod) -> Option<Vec<Listener>>;
    fn examine(&self, pod: &Pod) -> Option<Vec<Container>>;
    /// Opens a TCP connection from the pod's network. Returns the error, which is empty if it came
    /// about.
    fn dial(&self, pod: &Pod, to: SocketAddr) -> Result<String, StatusError>;
}

pub struct Live<'a> {
    view: &'a View,
    history: Option<Arc<History>>,
    /// The nodes whose agents have let a call time out. More calls would use up the time that is
    /// needed to find out why.
    silent: RefCell<HashSet<String>>,
}

impl<'a> Live<'a> {
    pub fn new(view: &'a View, history: Option<Arc<History>>) -> Live<'a> {
        Live {
            view,
            history,
            silent: RefCell::default(),
        }
    }

    /// What a node knows of a pod takes the right to read the pod's log.
    fn ask_agent<Reply: Send + 'static>(
        &self,
        pod: &Pod,
        call: impl Future<Output = Result<Reply, StatusError>> + Send + 'static,
    ) -> Option<Reply> {
        let access = RequestInfo {
            subresource: "log",
            ..RequestInfo::get("", "pods", &pod.namespace, &pod.name)
        };
        if self.view.require(access).is_err() || self.silent.borrow().contains(&pod.spec.node_name)
        {
            return None;
        }
        let reply = self.view.wait(AGENT_TIMEOUT, async { Ok(call.await) });
        self.silent
            .borrow_mut()
            .extend(reply.is_err().then(|| pod.spec.node_name.clone()));
        reply.ok()?.ok()
    }
}

impl Components for Live<'_> {
    fn has_time(&self) -> bool {
        !self.view.time_left().is_zero()
    }

    fn nodes(&self, namespace: &str, flows: bool) -> OfNodes {
        nodes::observe(self.view, namespace, flows)
    }

    fn paths(&self, nodes: &[&str]) -> Survey {
        paths::survey(self.view, nodes)
    }

    fn agents(&self) -> Findings {
        machines::of_agents(self.view)
    }

    fn machines(&self, nodes: &[&str]) -> Findings {
        machines::of_supervisors(self.view, nodes)
    }

    fn settings_applied(&self) -> Vec<Time> {
        self.history
            .iter()
            .flat_map(|history| machines::settings_applied(self.view, history))
            .collect()
    }

    fn servers(&self) -> Observed {
        servers::observe(self.view)
    }

    fn denial(&self, namespace: &str, access: &Access) -> Option<String> {
        servers::denial(self.view, namespace, access)
    }

    fn changes(&self, parameters: &[(&str, &str)]) -> Vec<Change> {
        match self
            .history
            .as_ref()
            .map(|history| history::changes(self.view, history, parameters))
        {
            Some(Ok(changes)) => return changes,
            Some(Err(error)) if error.code() == 403 => {}
            Some(Err(error)) => self.view.note(format!(
                "Recent changes were not checked: {}.",
                error.status().message
            )),
            None => self
                .view
                .note("This API server keeps no history, so recent changes were not checked."),
        }
        Vec::new()
    }

    /// Everybody learns of alarms, as from any write. Members are named only for whoever may list
    /// the nodes.
    fn store(&self, with_members: bool) -> Option<Health> {
        let store = self.view.caller.cluster.store().clone();
        let names_members = with_members && self.view.may_list(NODES, "");
        let health = self
            .view
            .wait(STORE_TIMEOUT, async move {
                Ok(store.health(names_members).await)
            })
            .ok()?;
        // Another implementation of etcd's API need not have its maintenance calls.
        health.map_or_else(|error| (!error.is_transient()).then(Health::default), Some)
    }

    /// Everybody learns of it, as from any create.
    fn memory(&self) -> Usage {
        self.view.caller.cluster.cache().memory().usage()
    }

    fn verdicts(&self, pod: &Ref) -> Option<Verdicts> {
        // What is free on a node tells of everybody's pods.
        if !self.view.may_list(NODES, "") || !self.view.may_list(PODS, "") {
            return None;
        }
        let question = Question::Unfit(PodKey {
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
        });
        let reply = self
            .view
            .ask(Adviser::Scheduler, &question, SCHEDULER_TIMEOUT);
        reply
            .map_err(|error| {
                self.view.note(format!(
                    "No details for each node: {}.",
                    error.status().message
                ))
            })
            .ok()
    }

    fn last_lines(&self, pod: &Pod, container: &str, previous: bool) -> Option<Vec<String>> {
        let request = LogsRequest {
            namespace: pod.namespace.clone(),
            pod: pod.name.clone(),
            pod_uid: pod.uid.clone(),
            container: container.to_owned(),
            previous,
            tail_lines: Some(LOG_LINES),
            limit_bytes: Some(MAX_LOG_BYTES as i64),
            stream: "All".to_owned(),
            ..LogsRequest::default()
        };
        let (cluster, node) = (self.view.caller.cluster.clone(), pod.spec.node_name.clone());
        let log = self.ask_agent(pod, async move {
            let (mut agent, mut log) = (agents::agent(&cluster, &node).await?, Vec::new());
            let mut chunks = agent
                .logs(request)
                .await
                .map_err(StatusError::internal)?
                .into_inner();
            while let Some(chunk) = chunks.next().await.filter(|_| log.len() < MAX_LOG_BYTES) {
                log.extend(chunk.map_err(StatusError::internal)?.data);
            }
            Ok(log)
        })?;
        Some(
            String::from_utf8_lossy(&log)
                .lines()
                .map(|line| line.chars().take(MAX_LINE_LENGTH).collect())
                .collect(),
        )
    }

    fn listeners(&self, pod: &Pod) -> Option<Vec<Listener>> {
        let (cluster, node, pod_uid) = (
            self.view.caller.cluster.clone(),
            pod.spec.node_name.clone(),
            pod.uid.clone(),
        );
        self.ask_agent(pod, async move {
            let mut agent = InspectionClient::new(agents::channel(&cluster, &node).await?);
            let response = agent.listeners(ListenersRequest { pod_uid }).await;
            Ok(response
                .map_err(StatusError::internal)?
                .into_inner()
                .listeners)
        })
    }

    fn examine(&self, pod: &Pod) -> Option<Vec<Container>> {
        let (cluster, node, pod_uid) = (
            self.view.caller.cluster.clone(),
            pod.spec.node_name.clone(),
            pod.uid.clone(),
        );
        self.ask_agent(pod, async move {
            let mut agent = ObserverClient::new(agents::channel(&cluster, &node).await?);
            Ok(agent
                .examine(ExamineRequest { pod_uid })
                .await
                .map_err(StatusError::internal)?
                .into_inner()
                .containers)
        })
    }

    fn dial(&self, pod: &Pod, to: SocketAddr) -> Result<String, StatusError> {
        let of_pod = RequestInfo::get("", "pods", &pod.namespace, &pod.name);
        self.view.require(RequestInfo {
            verb: "create",
            subresource: "exec",
            ..of_pod
        })?;
        if pod.spec.node_name.is_empty() {
            return Err(StatusError::bad_request(format!(
                "pod {} does not have a host assigned",
                pod.name
            )));
        }
        let request = DialRequest {
            pod_uid: pod.uid.clone(),
            address: to.to_string(),
        };
        let (cluster, node) = (self.view.caller.cluster.clone(), pod.spec.node_name.clone());
        self.view.wait(3 * AGENT_TIMEOUT, async move {
            let mut agent = ObserverClient::new(agents::channel(&cluster, &node).await?);
            Ok(agent
                .dial(request)
                .await
                .map_err(|status| agents::rejection(&status))?
                .into_inner()
                .error)
        })
    }
}
