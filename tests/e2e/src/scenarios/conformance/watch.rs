//! The events of a watch, in JSON or in protobuf.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::time::{Duration, Instant};

use keelson_harness::{Api, Result};
use keelson_wait::ran_out;
use prost::Message;
use serde_json::{Value, json};

pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// The server ends a watch after this time, and with it a test that would never end. One watch
/// spans what would be several waits elsewhere, such as eight pods of a Job in turn.
const LIMIT: Duration = keelson_wait::LIMIT.saturating_mul(3);

pub struct Watch {
    path: String,
    opened: Instant,
    stream: Box<dyn BufRead>,
    in_protobuf: bool,
}

impl Watch {
    /// `path` has a query.
    pub fn open(api: &Api, path: &str, in_protobuf: bool) -> Result<Self> {
        let accepted = [(
            "Accept",
            if in_protobuf {
                PROTOBUF
            } else {
                "application/json"
            },
        )];
        let (opened, seconds) = (Instant::now(), LIMIT.as_secs());
        let (response, body) = api.begin(
            "GET",
            &format!("{path}&watch=true&timeoutSeconds={seconds}"),
            &accepted,
            &[],
        )?;
        if response.code != 200 {
            return Err(format!(
                "watch {path}: {} {}",
                response.code,
                std::io::read_to_string(body)?
            )
            .into());
        }
        Ok(Self {
            path: path.to_owned(),
            opened,
            stream: Box::new(BufReader::new(body)),
            in_protobuf,
        })
    }

    /// The next change and its object. Of one in protobuf only some metadata are read.
    pub fn event(&mut self) -> Result<(String, Value)> {
        if self.stream.fill_buf()?.is_empty() {
            let ended = format!("the watch of {} has ended", self.path);
            return Err(match self.opened.elapsed() < LIMIT {
                true => ended.into(),
                false => ran_out("the next change", LIMIT, &ended).into(),
            });
        }
        if !self.in_protobuf {
            let mut line = String::new();
            self.stream.read_line(&mut line)?;
            let mut event: Value = serde_json::from_str(&line)?;
            return Ok((
                event["type"]
                    .as_str()
                    .ok_or("an event has a type")?
                    .to_owned(),
                event["object"].take(),
            ));
        }
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length).try_into()?];
        self.stream.read_exact(&mut frame)?;
        let event = Pair::decode(&*frame)?;
        let enveloped = Pair::decode(&*event.second)?.first;
        let envelope = Pair::decode(
            enveloped
                .strip_prefix(b"k8s\0")
                .ok_or("an object has an envelope")?,
        )?;
        let Metadata {
            name,
            version,
            annotations,
        } = Object::decode(&*envelope.second)?
            .metadata
            .unwrap_or_default();
        let metadata =
            json!({ "name": name, "resourceVersion": version, "annotations": annotations });
        Ok((
            String::from_utf8(event.first)?,
            json!({ "metadata": metadata }),
        ))
    }

    /// Shows each change and object to `is_last`, and returns the object at which that says so.
    pub fn until(&mut self, mut is_last: impl FnMut(&str, &Value) -> bool) -> Result<Value> {
        let mut last = Value::Null;
        loop {
            let (change, object) = self
                .event()
                .map_err(|error| format!("{error}, after {last}"))?;
            assert_ne!(change, "ERROR", "{object}");
            if change != "BOOKMARK" && is_last(&change, &object) {
                return Ok(object);
            }
            last = object;
        }
    }
}

/// A WatchEvent (type, object), a RawExtension (bytes) or an envelope (kind, object).
#[derive(Message)]
struct Pair {
    #[prost(bytes = "vec", tag = "1")]
    first: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    second: Vec<u8>,
}

#[derive(Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "6")]
    version: String,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
}
