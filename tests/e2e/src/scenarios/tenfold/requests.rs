//! The limits of ordinary requests.

use std::io::{BufRead, BufReader};

use futures::{StreamExt, TryStreamExt};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_harness::{Failure, Result};
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Limit, Rejection, Tenant, config_map};

pub const LIMITS: [Limit; 23] = [
    Limit {
        name: "bytes of a body",
        amount: 3 << 20,
        error: Some("too large"),
        send: |tenant, bytes| {
            let object = r#"{"metadata":{"name":"a"}}"#;
            create(tenant, "json", &(" ".repeat(bytes - object.len()) + object))
        },
    },
    Limit {
        name: "levels of JSON",
        amount: 119,
        error: Some("400"),
        send: |tenant, levels| nested(tenant, "json", levels),
    },
    Limit {
        name: "levels of YAML",
        amount: 119,
        error: Some("400"),
        send: |tenant, levels| nested(tenant, "yaml", levels),
    },
    Limit {
        name: "values of JSON",
        amount: 499_990,
        error: Some("too large"),
        send: |tenant, values| with_extra(tenant, "json", &json!(vec![0; values]).to_string()),
    },
    Limit {
        name: "values of YAML aliases",
        amount: 490_000,
        error: Some("500000 values"),
        send: |tenant, values| {
            with_extra(
                tenant,
                "yaml",
                &format!(
                    "[&a {}{}]",
                    json!(vec![0; 1000]),
                    ", *a".repeat(values / 1000)
                ),
            )
        },
    },
    Limit {
        name: "objects in lists",
        amount: 49_000,
        error: Some("50000 objects"),
        send: |tenant, count| {
            let pod = json!({ "metadata": { "name": "a" }, "spec": { "containers": vec![json!({}); count] } });
            // At the limit each gets its defaults, and then the pod is invalid.
            let error = tenant.post(&tenant.path("/api/v1", "pods"), &pod)?;
            Ok(error.filter(|text| !text.starts_with("422")))
        },
    },
    Limit {
        name: "fields of a protobuf body",
        amount: 399_990,
        error: Some("400000"),
        send: protobuf_fields,
    },
    Limit {
        name: "bytes of one write to the store",
        amount: (3 << 19) - 4096,
        error: Some("too large"),
        send: |tenant, bytes| {
            let spec = json!({ "containers": [{ "name": "c", "image": "i", "args": ["x".repeat(bytes)] }] });
            let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": spec });
            let object = json!({ "metadata": { "name": "a" }, "spec": { "replicas": 0, "template": template } });
            tenant.post(&tenant.path("/api/v1", "replicationcontrollers"), &object)
        },
    },
    Limit {
        name: "validation errors",
        amount: 200,
        error: None,
        send: validation_errors,
    },
    Limit {
        name: "bytes of a ConfigMap",
        amount: (1 << 20) - 1,
        error: Some("too large"),
        send: |tenant, bytes| {
            tenant.post(
                &tenant.path("/api/v1", "configmaps"),
                &config_map("a", bytes),
            )
        },
    },
    Limit {
        name: "bytes of annotations",
        amount: (256 << 10) - 1,
        error: Some("262144"),
        send: |tenant, bytes| {
            let object =
                json!({ "metadata": { "name": "a", "annotations": { "a": "x".repeat(bytes) } } });
            tenant.post(&tenant.path("/api/v1", "configmaps"), &object)
        },
    },
    Limit {
        name: "operations of a JSON patch",
        amount: 10_000,
        error: Some("too large"),
        send: |tenant, count| {
            patch(
                tenant,
                1,
                vec![json!({ "op": "remove", "path": "/a" }); count - 1],
            )
        },
    },
    Limit {
        name: "bytes that a JSON patch copies",
        amount: 3_000_000,
        error: Some("422"),
        send: |tenant, bytes| {
            patch(
                tenant,
                100_000,
                vec![
                    json!({ "op": "copy", "from": "/data/v", "path": "/data/w" });
                    bytes / 100_000
                ],
            )
        },
    },
    Limit {
        name: "values that a JSON patch copies",
        amount: 490_000,
        error: Some("422"),
        send: |tenant, values| {
            on_a_list(
                tenant,
                values,
                json!({ "op": "copy", "from": "/list", "path": "/copy" }),
            )
        },
    },
    Limit {
        name: "members that a JSON patch moves",
        amount: 49_000_000,
        error: Some("422"),
        send: |tenant, members| {
            on_a_list(
                tenant,
                members,
                json!({ "op": "add", "path": "/list/0", "value": 0 }),
            )
        },
    },
    Limit {
        name: "bytes of headers",
        amount: 1_000_000,
        error: Some("431"),
        send: |tenant, bytes| in_groups(tenant, bytes / 1000, &"g".repeat(980)),
    },
    Limit {
        name: "headers",
        amount: 9990,
        error: Some("431"),
        send: |tenant, count| in_groups(tenant, count, "g"),
    },
    Limit {
        name: "MiB of headers of open watches",
        amount: 32,
        error: Some("429"),
        send: |tenant, mebibytes| {
            let (path, large) = (
                tenant.path("/api/v1", "pods?watch=1"),
                "x".repeat(1_000_000),
            );
            let open = (0..mebibytes).map(|_| tenant.begin("GET", &path, &[("X", &large)], ""));
            Ok(open
                .collect::<Result<Vec<_>>>()?
                .into_iter()
                .find_map(|response| response.err()))
        },
    },
    Limit {
        name: "open watches",
        amount: 10_000,
        error: Some("429"),
        send: watches,
    },
    Limit {
        name: "streams of an HTTP/2 connection",
        amount: 100,
        error: Some("REFUSED_STREAM"),
        send: http2_streams,
    },
    Limit {
        name: "MB of events before a watch resumes",
        amount: 16,
        error: Some("410"),
        send: resume,
    },
    Limit {
        name: "MiB of unread responses",
        amount: 64,
        error: Some("429"),
        // Each client gets a copy of its own of a list in protobuf.
        send: |tenant, mebibytes| unread_lists(tenant, mebibytes, PROTOBUF, |_| String::new()),
    },
    Limit {
        name: "MiB of unread lists of the past",
        amount: 64,
        error: Some("429"),
        send: |tenant, mebibytes| {
            unread_lists(tenant, mebibytes, "application/json", |revision| {
                format!("/keelson/v1/at/{revision}")
            })
        },
    },
];

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

fn create(tenant: &Tenant, format: &str, body: &str) -> Result<Rejection> {
    let path = tenant.path("/api/v1", "configmaps?fieldValidation=Ignore");
    tenant.send(
        "POST",
        &path,
        &[("Content-Type", &format!("application/{format}"))],
        body,
    )
}

fn with_extra(tenant: &Tenant, format: &str, extra: &str) -> Result<Rejection> {
    create(
        tenant,
        format,
        &format!(r#"{{"metadata": {{"name": "a"}}, "extra": {extra}}}"#),
    )
}

fn nested(tenant: &Tenant, format: &str, levels: usize) -> Result<Rejection> {
    with_extra(tenant, format, &("[".repeat(levels) + &"]".repeat(levels)))
}

/// A ConfigMap that has its field `immutable` so many times.
fn protobuf_fields(tenant: &Tenant, count: usize) -> Result<Rejection> {
    let field = |number, content: &[u8]| {
        let mut field = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut field);
        encode_varint(content.len() as u64, &mut field);
        [&field, content].concat()
    };
    // Two bytes each, and so ten times the limit do not fit into a body.
    let fields = [4 << 3, 0].repeat(count.min(1_500_000));
    let object = [field(1, &field(1, b"a")), fields].concat();
    let kind = [field(1, b"v1"), field(2, b"ConfigMap")].concat();
    let body = [b"k8s\0".to_vec(), field(1, &kind), field(2, &object)].concat();
    tenant.send(
        "POST",
        &tenant.path("/api/v1", "configmaps"),
        &[("Content-Type", PROTOBUF)],
        body,
    )
}

fn validation_errors(tenant: &Tenant, count: usize) -> Result<Rejection> {
    let data = Value::from_iter((0..count).map(|number| (format!("{number}?"), "")));
    let object = json!({ "metadata": { "name": "a" }, "data": data });
    let rejection = tenant
        .post(&tenant.path("/api/v1", "configmaps"), &object)?
        .unwrap_or_default();
    let status: Value = serde_json::from_str(rejection.trim_start_matches("422 "))?;
    let causes = status["details"]["causes"].as_array().map_or(0, Vec::len);
    if causes == 200 {
        Ok(None)
    } else {
        Err(format!("{causes} causes").into())
    }
}

/// Repeats an operation that costs as much as the list is long.
fn on_a_list(tenant: &Tenant, cost: usize, operation: Value) -> Result<Rejection> {
    const LENGTH: usize = 70_000;
    let list = json!({ "op": "add", "path": "/list", "value": vec![""; LENGTH] });
    patch(
        tenant,
        1,
        [vec![list], vec![operation; cost / LENGTH]].concat(),
    )
}

/// A removal needs something to remove, so every other one becomes an addition.
fn patch(tenant: &Tenant, bytes: usize, mut operations: Vec<Value>) -> Result<Rejection> {
    tenant.admin.api.call(
        "POST",
        &tenant.path("/api/v1", "configmaps"),
        Some(&config_map("a", bytes)),
    )?;
    for operation in operations
        .iter_mut()
        .step_by(2)
        .filter(|operation| operation["op"] == "remove")
    {
        *operation = json!({ "op": "add", "path": "/a", "value": 0 });
    }
    let headers = [("Content-Type", "application/json-patch+json")];
    tenant.send(
        "PATCH",
        &tenant.path("/api/v1", "configmaps/a"),
        &headers,
        json!(operations).to_string(),
    )
}

fn in_groups(tenant: &Tenant, count: usize, group: &str) -> Result<Rejection> {
    tenant.send(
        "GET",
        &tenant.path("/api/v1", "configmaps"),
        &vec![("Impersonate-Group", group); count],
        "",
    )
}

/// As many on each connection as it takes. All stay open until the last has its response.
fn watches(tenant: &Tenant, count: usize) -> Result<Rejection> {
    const STREAMS: usize = 100;
    let api = &tenant.admin.api;
    let url = format!(
        "https://{}{}",
        api.address,
        tenant.path("/api/v1", "pods?watch=1")
    );
    let connection = async |_| {
        let stream = TokioIo::new(api.connect_for_http2().await?);
        let (sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        let watch = async |_| {
            let request = http::Request::get(&url)
                .header("Impersonate-User", &tenant.name)
                .body(String::new())?;
            let response = sender.clone().send_request(request).await?;
            let code = response.status();
            Ok::<_, Failure>(if code.is_success() {
                Ok(response)
            } else {
                Err(code)
            })
        };
        futures::future::try_join_all((0..STREAMS).map(watch)).await
    };
    let all = futures::stream::iter(0..count / STREAMS)
        .then(connection)
        .try_concat();
    let runtime = tokio::runtime::Runtime::new()?;
    Ok(runtime
        .block_on(all)?
        .into_iter()
        .find_map(|response| response.err())
        .map(|code| code.to_string()))
}

/// Opens HTTP/2 streams by writing raw frames (RFC 9113, section 6), since a library would obey the
/// server's limit.
fn http2_streams(tenant: &Tenant, count: usize) -> Result<Rejection> {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const END_HEADERS_AND_STREAM: u8 = 5;
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    /// `:status: 200` in HPACK's static table.
    const OK: u8 = 0x88;
    let frame = |kind, flags, stream: u32, payload: &[u8]| {
        [
            &(payload.len() as u32).to_be_bytes()[1..],
            &[kind, flags],
            &stream.to_be_bytes(),
            payload,
        ]
        .concat()
    };
    let literal = |(name, value): (&str, &str)| {
        [
            &[0, name.len() as u8],
            name.as_bytes(),
            &[value.len() as u8],
            value.as_bytes(),
        ]
        .concat()
    };
    let (api, path) = (&tenant.admin.api, tenant.path("/api/v1", "pods?watch=1"));
    let target = [
        (":method", "GET"),
        (":scheme", "https"),
        (":authority", &api.address),
        (":path", &path),
    ];
    let head = [
        target.map(literal).concat(),
        literal(("impersonate-user", &tenant.name)),
    ]
    .concat();
    let mut frames = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
    ]
    .concat();
    frames.extend(
        (0..count as u32)
            .flat_map(|number| frame(HEADERS, END_HEADERS_AND_STREAM, 2 * number + 1, &head)),
    );
    tokio::runtime::Runtime::new()?.block_on(async {
        let (mut connection, mut served, mut refused) = (api.connect_for_http2().await?, 0, 0);
        connection.write_all(&frames).await?;
        connection.flush().await?;
        while served + refused < count {
            let mut head = [0; 9];
            connection.read_exact(&mut head).await?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            connection.read_exact(&mut payload).await?;
            match head[3] {
                HEADERS if payload.first() == Some(&OK) => served += 1,
                RST_STREAM if payload == REFUSED_STREAM => refused += 1,
                HEADERS | RST_STREAM => {
                    return Err(format!("the frame {head:?} {payload:?}").into());
                }
                _ => {}
            }
        }
        Ok((refused > 0).then(|| format!("{served} served, and {refused} got REFUSED_STREAM")))
    })
}

/// Returns its revision.
fn write_megabyte(
    tenant: &Tenant,
    method: &str,
    rest: &str,
    name: &str,
    number: usize,
) -> Result<String> {
    let map = config_map(name, 1_000_000 + number);
    let written = tenant
        .admin
        .api
        .call(method, &tenant.path("/api/v1", rest), Some(&map))?;
    Ok(written["metadata"]["resourceVersion"]
        .as_str()
        .unwrap_or_default()
        .to_owned())
}

fn resume(tenant: &Tenant, megabytes: usize) -> Result<Rejection> {
    let first = write_megabyte(tenant, "POST", "configmaps", "a", 0)?;
    (1..megabytes).try_for_each(|number| {
        write_megabyte(tenant, "PUT", "configmaps/a", "a", number).map(drop)
    })?;
    let path = tenant.path(
        "/api/v1",
        &format!("configmaps?watch=1&resourceVersion={first}"),
    );
    let mut event = String::new();
    match tenant.begin("GET", &path, &[], "")? {
        Ok(events) => BufReader::new(events).read_line(&mut event)?,
        Err(rejection) => return Ok(Some(rejection)),
    };
    let event: Value = serde_json::from_str(&event)?;
    Ok((event["type"] == "ERROR").then(|| event["object"].to_string()))
}

/// `prefix` gets the revision that has all objects.
fn unread_lists(
    tenant: &Tenant,
    mebibytes: usize,
    format: &str,
    prefix: fn(&str) -> String,
) -> Result<Rejection> {
    const LIST: usize = 16;
    let mut revision = String::new();
    for number in 0..LIST {
        revision = write_megabyte(tenant, "POST", "configmaps", &format!("m{number}"), 0)?;
    }
    let path = prefix(&revision) + &tenant.path("/api/v1", "configmaps");
    let unread =
        (0..mebibytes / LIST).map(|_| tenant.begin("GET", &path, &[("Accept", format)], ""));
    Ok(unread
        .collect::<Result<Vec<_>>>()?
        .into_iter()
        .find_map(|response| response.err()))
}
