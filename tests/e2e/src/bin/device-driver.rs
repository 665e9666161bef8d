//! Two device plugins and a DRA driver for the end-to-end tests, to run in a pod. It prints the
//! calls that change something.
//!
//! - `keelson.test/gadget` registers at `kubelet.sock`. It has the devices g0 to g2, prefers the
//!   last, and gives no container all three. g2 is unhealthy while the file `/broken` exists.
//! - `keelson.test/widget` registers in the plugin registry, and has the device w0.
//! - `dra.keelson.test` writes a CDI spec for each claim that it prepares. While `/broken` exists,
//!   it unprepares none and calls their devices unhealthy.

mod plugin_protocol;

use std::fs;
use std::path::Path;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use plugin_protocol::{Result, field, fields, frame, put, response};
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tonic::body::Body;

const KUBELET: &str = "/var/lib/kubelet/device-plugins/kubelet.sock";
const GADGETS: &str = "/var/lib/kubelet/device-plugins/gadgets.sock";
const WIDGETS: &str = "/var/lib/kubelet/plugins_registry/widgets.sock";
const DRA: &str = "/var/lib/kubelet/plugins_registry/dra.keelson.test.sock";
const POLL: Duration = Duration::from_millis(50);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut stop = signal(SignalKind::terminate())?;
    listen(WIDGETS)?;
    listen(DRA)?;
    let mut is_registered = false;
    while tokio::time::timeout(POLL, stop.recv()).await.is_err() {
        // An agent that starts removes the socket.
        if !Path::new(GADGETS).exists() {
            listen(GADGETS)?;
            is_registered = false;
        }
        is_registered = is_registered || register().await.is_ok();
    }
    Ok([GADGETS, WIDGETS, DRA]
        .into_iter()
        .try_for_each(fs::remove_file)?)
}

fn listen(socket: &'static str) -> Result<()> {
    let listener = UnixListener::bind(socket)?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(move |request| serve(socket, request));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok(())
}

async fn register() -> Result<()> {
    let stream = TokioIo::new(UnixStream::connect(KUBELET).await?);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
    tokio::spawn(connection);
    let message = [
        put(1, "v1beta1"),
        put(2, "gadgets.sock"),
        put(3, "keelson.test/gadget"),
    ]
    .concat();
    let request = Request::post("http://localhost/v1beta1.Registration/Register")
        .body(Full::new(frame(&message)))?;
    sender
        .send_request(request)
        .await?
        .into_body()
        .collect()
        .await?
        .trailers()
        .ok_or("refused")?;
    Ok(())
}

async fn serve(socket: &'static str, request: Request<Incoming>) -> Result<Response<Body>> {
    let method = request
        .uri()
        .path()
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned();
    let body = request.into_body().collect().await?.to_bytes();
    if method == "ListAndWatch" || method == "NodeWatchResources" {
        return list_and_watch(socket);
    }
    match respond(socket, &method, &body[5..]) {
        Ok(message) => response(&message),
        Err(error) => Ok(tonic::Status::unknown(error.to_string()).into_http()),
    }
}

fn is_broken() -> bool {
    Path::new("/broken").exists()
}

fn list_and_watch(socket: &'static str) -> Result<Response<Body>> {
    let (sender, lists) = tokio::sync::mpsc::channel::<Result<_>>(1);
    tokio::spawn(async move {
        loop {
            let health = |id: &str| {
                if id == "g2" && is_broken() {
                    "Unhealthy"
                } else {
                    "Healthy"
                }
            };
            let ids = if socket == GADGETS {
                &["g0", "g1", "g2"][..]
            } else {
                &["w0"]
            };
            let list: Vec<u8> = match socket {
                // Field 2 is the health: 1 for healthy, 2 for unhealthy.
                DRA => put(
                    1,
                    [
                        put(1, [put(1, "pool"), put(2, "device")].concat()),
                        vec![16, 1 + u8::from(is_broken())],
                    ]
                    .concat(),
                ),
                _ => ids
                    .iter()
                    .flat_map(|id| put(1, [put(1, id), put(2, health(id))].concat()))
                    .collect(),
            };
            if sender.send(Ok(Frame::data(frame(&list)))).await.is_err() {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    });
    let body = Body::new(StreamBody::new(
        tokio_stream::wrappers::ReceiverStream::new(lists),
    ));
    Ok(Response::builder()
        .header("content-type", "application/grpc")
        .body(body)?)
}

fn respond(socket: &str, method: &str, request: &[u8]) -> Result<Vec<u8>> {
    // The first field holds the request's only container or only ResourceClaim.
    let first = field(request, 1).unwrap_or_default();
    let texts = |message, number| {
        fields(message, number)
            .map(String::from_utf8_lossy)
            .collect::<Vec<_>>()
    };
    Ok(match method {
        "GetInfo" if socket == DRA => [
            put(1, "DRAPlugin"),
            put(2, "dra.keelson.test"),
            put(4, "v1.DRAPlugin"),
            put(4, "v1.DRAResourceHealth"),
        ]
        .concat(),
        "GetInfo" => [
            put(1, "DevicePlugin"),
            put(2, "keelson.test/widget"),
            put(4, "v1beta1"),
        ]
        .concat(),
        // It wants PreStartContainer, and has GetPreferredAllocation.
        "GetDevicePluginOptions" if socket == GADGETS => vec![8, 1, 16, 1],
        "GetPreferredAllocation" => put(
            1,
            texts(first, 1)
                .iter()
                .rev()
                .flat_map(|id| put(1, &**id))
                .collect::<Vec<_>>(),
        ),
        "Allocate" if texts(first, 1).len() > 2 => return Err("at most two gadgets".into()),
        "Allocate" => {
            let name = if socket == GADGETS {
                "GADGETS"
            } else {
                "WIDGETS"
            };
            let variable = put(
                1,
                [put(1, name), put(2, texts(first, 1).join(","))].concat(),
            );
            let device = put(
                3,
                [
                    put(1, format!("/dev/{name}")),
                    put(2, "/dev/zero"),
                    put(3, "rw"),
                ]
                .concat(),
            );
            put(1, [variable, device].concat())
        }
        "PreStartContainer" => {
            println!("{method} {}", texts(request, 1).join(","));
            Vec::new()
        }
        "NodePrepareResources" | "NodeUnprepareResources" => {
            let (uid, name) = (texts(first, 2).concat(), texts(first, 3).concat());
            let outcome = if method == "NodePrepareResources" {
                prepare(&uid, &name)?
            } else {
                unprepare(&uid)?
            };
            println!("{method} {name}");
            put(1, [put(1, uid), put(2, outcome)].concat())
        }
        _ => Vec::new(),
    })
}

fn spec_file(uid: &str) -> String {
    format!("/var/run/cdi/keelson.test-{uid}.json")
}

fn prepare(uid: &str, name: &str) -> Result<Vec<u8>> {
    let edits = json!({"env": [format!("CLAIM={name}")], "deviceNodes": [{"path": "/dev/claimed", "hostPath": "/dev/zero"}]});
    let spec = json!({"cdiVersion": "0.5.0", "kind": "keelson.test/claim", "devices": [{"name": uid, "containerEdits": edits}]});
    fs::write(spec_file(uid), spec.to_string())?;
    Ok(put(
        1,
        [
            put(2, "pool"),
            put(3, "device"),
            put(4, format!("keelson.test/claim={uid}")),
        ]
        .concat(),
    ))
}

fn unprepare(uid: &str) -> Result<Vec<u8>> {
    if is_broken() {
        return Err("the device is busy".into());
    }
    // The agent may ask twice.
    let _ = fs::remove_file(spec_file(uid));
    Ok(Vec::new())
}
