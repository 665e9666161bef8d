//! The client's handling of the wire: watch-lists, resuming, expiry, failover and Status errors,
//! against a server that plays scripted responses over real HTTP/2.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{
    Client, ClientOptions, LeaderGuard, ListOptions, PartialObject, Resource, WatchOptions,
    reference,
};
use keelson_grpc::api::api_server::{Api, ApiServer};
use keelson_grpc::api::watch_event::Type;
use keelson_grpc::api::{CallRequest, CallResponse, WatchEvent, WatchRequest, WatchResponse};
use keelson_process::Shutdown;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status};

type Events = mpsc::Sender<Result<WatchResponse, Status>>;

/// Watches reach the test as they are opened; calls take the next response of the script.
#[derive(Clone, Default)]
struct Script {
    responses: Arc<Mutex<VecDeque<CallResponse>>>,
    calls: Arc<Mutex<Vec<CallRequest>>>,
    views: Arc<Mutex<Vec<Option<String>>>>,
    watches: Option<mpsc::UnboundedSender<(WatchRequest, Events)>>,
}

#[tonic::async_trait]
impl Api for Script {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        // The client checks whether this server works.
        if request
            .get_ref()
            .target
            .as_ref()
            .is_some_and(|target| target.resource == "services")
        {
            return Ok(Response::new(response_with(200, json!({}))));
        }
        self.calls.lock().unwrap().push(request.into_inner());
        let response = self.responses.lock().unwrap().pop_front();
        response
            .map(Response::new)
            .ok_or_else(|| Status::failed_precondition("the script is at its end"))
    }

    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let view = request
            .metadata()
            .get("keelson-watch-view")
            .map(|view| view.to_str().unwrap().to_owned());
        self.views.lock().unwrap().push(view);
        let (sender, receiver) = mpsc::channel(16);
        let watches = self
            .watches
            .as_ref()
            .ok_or_else(|| Status::failed_precondition("no watches here"))?;
        watches
            .send((request.into_inner(), sender))
            .map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

async fn serve(script: Script) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tonic::transport::Server::builder().add_service(ApiServer::new(script));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

fn client(endpoints: &[String]) -> Client {
    let options = ClientOptions {
        endpoints: endpoints.to_vec(),
        user_agent: "tester/1".to_owned(),
        ..ClientOptions::default()
    };
    Client::new(options).unwrap()
}

fn config_map(name: &str, version: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "namespace": "ns", "uid": name, "resourceVersion": version, "managedFields": [{"manager": "m"}]}})
}

fn bookmark(version: &str, initial_end: bool) -> (Type, Value) {
    let annotations = if initial_end {
        json!({"k8s.io/initial-events-end": "true"})
    } else {
        json!({})
    };
    (
        Type::Bookmark,
        json!({"metadata": {"resourceVersion": version, "annotations": annotations}}),
    )
}

fn response(events: Vec<(Type, Value)>) -> Result<WatchResponse, Status> {
    let event = |(kind, object): (Type, Value)| WatchEvent {
        r#type: kind.into(),
        object: Bytes::from(object.to_string()),
    };
    Ok(WatchResponse {
        events: events.into_iter().map(event).collect(),
    })
}

fn response_with(code: i32, body: Value) -> CallResponse {
    CallResponse {
        code,
        body: Bytes::from(body.to_string()),
        warnings: Vec::new(),
    }
}

fn describe(event: Option<Event<ConfigMap>>) -> String {
    match event {
        Some(Event::Applied { old, new }) => {
            let kind = if old.is_some() { "changed" } else { "added" };
            let version = new.metadata.resource_version.clone().unwrap_or_default();
            format!(
                "{kind} {} {version}",
                new.metadata.name.clone().unwrap_or_default()
            )
        }
        Some(Event::Deleted(object)) => format!(
            "deleted {}",
            object.metadata.name.clone().unwrap_or_default()
        ),
        Some(Event::Resync) => "resync".to_owned(),
        None => "end".to_owned(),
    }
}

#[tokio::test]
async fn an_informer_follows_resumes_and_starts_over() {
    let (sender, mut watches) = mpsc::unbounded_channel();
    let address = serve(Script {
        watches: Some(sender),
        ..Script::default()
    })
    .await;
    let shutdown = Shutdown::new();
    let client = client(&[format!("http://{address}")]);
    let informer = Informer::<ConfigMap>::start(&client, InformerOptions::default(), &shutdown);
    let mut subscription = informer.subscribe();

    let (request, events) = watches.recv().await.unwrap();
    assert!(request.send_initial_events && request.allow_bookmarks);
    events
        .send(response(vec![(Type::Added, config_map("a", "1"))]))
        .await
        .unwrap();
    assert!(!informer.has_synced(), "half a state is no state");
    events
        .send(response(vec![
            (Type::Added, config_map("b", "2")),
            bookmark("5", true),
        ]))
        .await
        .unwrap();
    assert!(informer.synced().await);
    assert_eq!(informer.store().len(), 2);
    assert_eq!(
        informer.get("ns", "a").unwrap().metadata.managed_fields,
        None
    );
    assert_eq!(describe(subscription.next().await), "added a 1");
    assert_eq!(describe(subscription.next().await), "added b 2");

    events
        .send(response(vec![(Type::Modified, config_map("a", "6"))]))
        .await
        .unwrap();
    assert_eq!(describe(subscription.next().await), "changed a 6");
    events
        .send(response(vec![bookmark("9", false)]))
        .await
        .unwrap();
    drop(events);

    let (request, events) = watches.recv().await.unwrap();
    assert!(!request.send_initial_events);
    assert_eq!(
        request.options.unwrap().resource_version,
        "9",
        "it goes on after the last bookmark"
    );
    let expired = json!({"kind": "Status", "status": "Failure", "reason": "Expired", "code": 410});
    events
        .send(response(vec![
            (Type::Deleted, config_map("b", "10")),
            (Type::Error, expired),
        ]))
        .await
        .unwrap();
    assert_eq!(describe(subscription.next().await), "deleted b");

    let (request, events) = watches.recv().await.unwrap();
    assert!(request.send_initial_events, "what is expired starts over");
    let state = vec![(Type::Added, config_map("c", "11")), bookmark("12", true)];
    events.send(response(state)).await.unwrap();
    assert_eq!(describe(subscription.next().await), "deleted a");
    assert_eq!(describe(subscription.next().await), "added c 11");
    shutdown.begin();
    assert_eq!(describe(subscription.next().await), "end");
}

#[tokio::test]
async fn a_watch_that_has_had_a_large_message_is_opened_again_at_its_next_bookmark() {
    let (sender, mut watches) = mpsc::unbounded_channel();
    let address = serve(Script {
        watches: Some(sender),
        ..Script::default()
    })
    .await;
    let client = client(&[format!("http://{address}")]);
    let _informer =
        Informer::<ConfigMap>::start(&client, InformerOptions::default(), &Shutdown::new());
    let mut large = config_map("a", "1");
    large["data"] = json!({"k": "v".repeat(1 << 20)});

    let (_, events) = watches.recv().await.unwrap();
    events
        .send(response(vec![(Type::Added, large), bookmark("5", true)]))
        .await
        .unwrap();
    events
        .send(response(vec![bookmark("9", false)]))
        .await
        .unwrap();
    let (request, _events) = tokio::time::timeout(Duration::from_secs(20), watches.recv())
        .await
        .unwrap()
        .unwrap();
    assert!(!request.send_initial_events);
    assert_eq!(request.options.unwrap().resource_version, "9");
}

#[tokio::test]
async fn a_whole_list_is_read_in_pages_and_a_partial_object_keeps_nothing_large() {
    let script = Script::default();
    let page = |name: &str, token: &str| {
        let mut object = config_map(name, "1");
        object["metadata"]["annotations"] = json!({"last-applied": "{}"});
        response_with(
            200,
            json!({"metadata": {"resourceVersion": "7", "continue": token}, "items": [object]}),
        )
    };
    script.responses.lock().unwrap().extend([
        page("a", "after-a"),
        page("b", "after-b"),
        page("c", ""),
    ]);
    let client = client(&[format!("http://{}", serve(script.clone()).await)]);
    let api = client.resource::<PartialObject>(&Resource::of::<ConfigMap>(), "ns");

    let options = ListOptions {
        resource_version: "0".to_owned(),
        ..ListOptions::default()
    };
    let list = api.list(&options).await.unwrap();
    assert_eq!(
        Vec::from_iter(
            list.items
                .iter()
                .filter_map(|item| item.metadata.name.clone())
        ),
        ["a", "b", "c"]
    );
    assert!(
        list.items
            .iter()
            .all(|item| item.metadata.annotations.is_none()
                && item.metadata.managed_fields.is_none())
    );
    let calls = script.calls.lock().unwrap();
    let asked = calls.iter().filter_map(|call| call.options.as_ref());
    let asked =
        Vec::from_iter(asked.map(|it| (it.limit, &*it.resource_version, &*it.continue_token)));
    assert_eq!(
        asked,
        [(500, "0", ""), (500, "", "after-a"), (500, "", "after-b")]
    );
}

#[tokio::test]
async fn the_long_message_of_an_event_is_cut() {
    let script = Script::default();
    let client = client(&[format!("http://{}", serve(script.clone()).await)]);
    let recorder = EventRecorder::new(&client, "tester", "", &Shutdown::new());
    recorder.warning(
        &reference(&ConfigMap::default()),
        "Failed",
        "ä".repeat(1 << 20),
    );
    let sent_bytes = loop {
        if let Some(call) = script.calls.lock().unwrap().first() {
            break call.body.len();
        }
        tokio::task::yield_now().await;
    };
    assert!(sent_bytes < 10 << 10, "{sent_bytes}");
}

#[tokio::test]
async fn an_informer_asks_for_no_managed_fields_and_a_plain_watch_for_whole_objects() {
    let (sender, mut watches) = mpsc::unbounded_channel();
    let script = Script {
        watches: Some(sender),
        ..Script::default()
    };
    let client = client(&[format!("http://{}", serve(script.clone()).await)]);
    let _informer =
        Informer::<ConfigMap>::start(&client, InformerOptions::default(), &Shutdown::new());
    let _open = watches.recv().await.unwrap();
    client
        .all::<ConfigMap>()
        .watch(&WatchOptions::default())
        .await
        .unwrap();
    assert_eq!(
        *script.views.lock().unwrap(),
        [Some("no-managed-fields".to_owned()), None]
    );
}

#[tokio::test]
async fn an_unreadable_object_is_reported_and_not_taken_for_absent() {
    let (sender, mut watches) = mpsc::unbounded_channel();
    let script = Script {
        watches: Some(sender),
        ..Script::default()
    };
    let client = client(&[format!("http://{}", serve(script.clone()).await)]);
    let informer =
        Informer::<ConfigMap>::start(&client, InformerOptions::default(), &Shutdown::new());
    let mut subscription = informer.subscribe();
    let broken = |name, version| {
        let mut object = config_map(name, version);
        object["binaryData"] = json!({"key": "YW\nJj"});
        object
    };

    let (_, events) = watches.recv().await.unwrap();
    let expired = json!({"kind": "Status", "status": "Failure", "reason": "Expired", "code": 410});
    let first = [
        (Type::Added, config_map("a", "1")),
        bookmark("1", true),
        (Type::Modified, broken("a", "2")),
        (Type::Error, expired),
    ];
    events.send(response(first.into())).await.unwrap();
    assert_eq!(describe(subscription.next().await), "added a 1");
    let (_, events) = watches.recv().await.unwrap();
    let again = [
        (Type::Added, broken("a", "2")),
        (Type::Added, broken("b", "3")),
        (Type::Added, config_map("c", "4")),
        bookmark("4", true),
    ];
    events.send(response(again.into())).await.unwrap();
    assert_eq!(
        describe(subscription.next().await),
        "added c 4",
        "a keeps its last state"
    );

    let never_read = keelson_client::ObjectKey::new("ns", "b");
    let mut known = std::pin::pin!(informer.known(&never_read));
    assert!(
        known
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    events
        .send(response(vec![(Type::Deleted, broken("a", "5"))]))
        .await
        .unwrap();
    assert_eq!(describe(subscription.next().await), "deleted a");
    events
        .send(response(vec![(Type::Modified, config_map("b", "6"))]))
        .await
        .unwrap();
    known.await;
    assert!(informer.get("ns", "b").is_some());

    while script.calls.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }
    let event: Value = serde_json::from_slice(&script.calls.lock().unwrap()[0].body).unwrap();
    assert_eq!(
        (&event["reason"], &event["involvedObject"]["name"]),
        (&json!("Unreadable"), &json!("a"))
    );
}

#[tokio::test]
async fn a_dead_endpoint_is_left_for_the_next() {
    let script = Script::default();
    script
        .responses
        .lock()
        .unwrap()
        .push_back(response_with(200, config_map("a", "1")));
    let address = serve(script.clone()).await;
    // Nothing listens on a port that was just given up.
    let unused = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    let client = client(&[format!("http://{unused}"), format!("http://{address}")]);
    let guard = LeaderGuard {
        name: "lease".to_owned(),
        transitions: 3,
        ..LeaderGuard::default()
    };
    let api = client.with_guard(guard).namespaced::<ConfigMap>("ns");
    let created = api.create(&ConfigMap::default()).await.unwrap();
    assert_eq!(created.metadata.name.as_deref(), Some("a"));
    let calls = script.calls.lock().unwrap();
    assert_eq!(calls.len(), 1);
    assert_eq!(calls[0].guard.as_ref().unwrap().transitions, 3);
    assert_eq!(calls[0].options.as_ref().unwrap().field_manager, "tester");
    assert_eq!(calls[0].target.as_ref().unwrap().resource, "configmaps");
}

#[tokio::test]
async fn a_status_is_an_error_with_its_reason() {
    let script = Script::default();
    let conflict = json!({"kind": "Status", "status": "Failure", "reason": "Conflict", "message": "no", "code": 409});
    script
        .responses
        .lock()
        .unwrap()
        .push_back(response_with(409, conflict));
    let address = serve(script).await;
    let api = client(&[format!("http://{address}")]).namespaced::<ConfigMap>("ns");
    let error = api.update("a", &ConfigMap::default()).await.unwrap_err();
    assert!(error.is_conflict() && error.is_retryable());
    assert_eq!(error.to_string(), "no");
    let error = api.get("a").await.unwrap_err();
    assert!(error.is_transport(), "{error}");
}

#[tokio::test]
async fn a_server_that_hangs_is_left_for_one_that_the_kubeconfig_names_later() {
    let script = Script::default();
    script
        .responses
        .lock()
        .unwrap()
        .push_back(response_with(200, config_map("a", "1")));
    let working = serve(script).await;
    // The kernel takes connections for it, and nobody reads them.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hanging_at = hanging.local_addr().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let name = |server: String| {
        let kubeconfig = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": server}}]});
        std::fs::write(file.path(), kubeconfig.to_string()).unwrap();
    };
    name(format!("http://{hanging_at}"));
    let api = Client::from_kubeconfig(file.path(), "tester/1")
        .unwrap()
        .namespaced::<ConfigMap>("ns");
    name(format!("http://{hanging_at},http://{working}"));
    let object = ConfigMap::default();
    let (read, written) = tokio::join!(api.get("a"), api.create(&object));
    assert_eq!(read.unwrap().metadata.name.as_deref(), Some("a"));
    let error = written.expect_err("a write that may have happened is not repeated");
    assert!(
        error.to_string().contains("left for another one"),
        "{error}"
    );
}
