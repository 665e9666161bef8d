//! Lists in another form than the cached JSON: tables, metadata, protobuf, YAML and indented JSON.
//!
//! Objects are converted one at a time, and sent as the client takes them, so a list of any size
//! holds a few megabytes. A large list is converted in steps, off the thread that serves other
//! requests, and tenants take turns for the steps.

use std::sync::Arc;

use apiserver_cache::Listing;
use apiserver_cluster::turns::Turns;
use apiserver_registry::tables::{Projection, Table};
use apiserver_registry::user::User;
use apiserver_schema::protobuf;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::response::Builder;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde_json::Value;

use super::accept::{Encoding, View};
use super::form::{Form, send, send_chunks};
use super::{encode, views, yaml};
use crate::messages::message::Response;

/// A list up to this size is converted in about a millisecond, on the listener's thread.
const IN_PLACE_BYTES: usize = 64 << 10;
/// A step takes no further object once it has read so much JSON.
const STEP_BYTES: usize = 256 << 10;
/// The response begins once it has so many bytes. A shorter one goes out in one piece.
const FIRST_CHUNK_BYTES: usize = 256 << 10;
/// Protobuf begins with its length, so a longer list is encoded twice, first only to measure it.
const MAX_WHOLE_PROTOBUF_BYTES: usize = 4 << 20;

/// The steps that run at once. Each holds one parsed object.
static TURNS: Turns = Turns::new(4);

/// A position in a list that is being converted.
#[derive(Clone)]
struct Cursor {
    list: Arc<List>,
    next: usize,
}

struct List {
    listing: Listing,
    form: Form,
    /// The parts of each object that the view shows.
    projection: Projection,
    /// The time from which a table measures ages, in seconds since the epoch.
    now: i64,
    user: Arc<User>,
}

pub(super) async fn respond(
    builder: Builder,
    listing: Listing,
    form: Form,
    user: &Arc<User>,
) -> Result<Response, StatusError> {
    let is_protobuf = form.accepted.encoding == Encoding::Protobuf;
    let is_small = listing.json_length() <= IN_PLACE_BYTES;
    let start = Cursor::new(listing, form, user.clone());
    let mut cursor = start.clone();
    let mut first = if is_small {
        cursor.convert()?
    } else {
        Vec::new()
    };
    while !cursor.is_done()
        && first.len()
            < if is_protobuf {
                MAX_WHOLE_PROTOBUF_BYTES
            } else {
                FIRST_CHUNK_BYTES
            }
    {
        first.append(&mut cursor.step().await?);
    }
    if is_protobuf && !cursor.is_done() {
        // The measuring is a part of the body, since the request's timeout must not end a list that
        // makes progress.
        let mut items_length = first.len();
        let measured = async move {
            while !cursor.is_done() {
                items_length += cursor.step().await?.len();
            }
            let (head, tail) = start.list.envelope(items_length)?;
            Ok::<_, StatusError>(start.into_chunks(head, tail))
        };
        return Ok(send_chunks(
            builder,
            stream::once(measured).try_flatten(),
            None,
            form,
        ));
    }
    let (mut head, tail) = cursor.list.envelope(first.len())?;
    head.append(&mut first);
    if !cursor.is_done() {
        return Ok(send_chunks(
            builder,
            cursor.into_chunks(head, tail),
            None,
            form,
        ));
    }
    head.extend_from_slice(&tail);
    Ok(send(builder, head.into(), form))
}

impl Cursor {
    fn new(listing: Listing, form: Form, user: Arc<User>) -> Cursor {
        let projection = views::projection(&listing.kind, form.accepted.view, form.include);
        let now = form.now.unwrap_or_else(|| time::now().as_second());
        Cursor {
            list: Arc::new(List {
                listing,
                form,
                projection,
                now,
                user,
            }),
            next: 0,
        }
    }

    fn is_done(&self) -> bool {
        self.next == self.list.listing.entries.len()
    }

    /// Returns the remaining items between `head` and `tail`. Each step begins when the client has
    /// taken the last.
    fn into_chunks(
        self,
        head: Vec<u8>,
        tail: Bytes,
    ) -> impl Stream<Item = Result<Bytes, StatusError>> {
        let items = stream::try_unfold(self, async |mut cursor| match cursor.is_done() {
            true => Ok(None),
            false => Ok(Some((Bytes::from(cursor.step().await?), cursor))),
        });
        stream::iter([Ok(head.into())])
            .chain(items)
            .chain(stream::iter([Ok(tail)]))
    }

    /// Waits for the tenant's turn, and converts the next objects on another thread.
    async fn step(&mut self) -> Result<Vec<u8>, StatusError> {
        let (turn, mut moved) = (TURNS.take(&self.list.user).await, self.clone());
        // The turn goes along, since the step goes on if the client leaves.
        let converting = keelson_process::spawn_blocking(move || {
            let _turn = turn;
            (moved.convert(), moved.next)
        });
        let (converted, next) = converting.await.map_err(StatusError::internal)?;
        self.next = next;
        converted
    }

    fn convert(&mut self) -> Result<Vec<u8>, StatusError> {
        let List {
            listing,
            projection,
            ..
        } = &*self.list;
        let (table, mut out, mut read) = (self.list.table(), Vec::new(), 0);
        while read < STEP_BYTES
            && let Some(entry) = listing.entries.get(self.next)
        {
            let object = projection
                .parse(&entry.to_json())
                .map_err(StatusError::internal)?;
            let item = match &table {
                Some(table) => table.row(object),
                None => self.list.item(object),
            };
            self.list.encode(item, self.next == 0, &mut out)?;
            read += entry.json_length();
            self.next += 1;
        }
        Ok(out)
    }
}

impl List {
    fn table(&self) -> Option<Table<'_>> {
        let View::Table(version) = self.form.accepted.view else {
            return None;
        };
        Some(Table::new(
            &self.listing.kind,
            self.form.include,
            version,
            self.now,
        ))
    }

    /// Returns an object as an item of a list that is no table.
    fn item(&self, mut object: Value) -> Value {
        if self.form.accepted.view == View::Metadata {
            return views::metadata_of(object);
        }
        // Built-in items leave out their type, as upstream's do. The protobuf encoder needs it, and
        // does not write it.
        if let Some(members) = object.as_object_mut()
            && self.listing.kind.form.is_none()
            && self.form.accepted.encoding != Encoding::Protobuf
        {
            members.shift_remove("apiVersion");
            members.shift_remove("kind");
        }
        object
    }

    /// Appends an item, exactly as it would stand in the encoding of the whole list.
    fn encode(&self, item: Value, is_first: bool, out: &mut Vec<u8>) -> Result<(), StatusError> {
        if self.form.accepted.encoding == Encoding::Json && !is_first {
            out.push(b',');
        }
        match self.form.accepted.encoding {
            // A JSON string has no raw line break, so each line is one of the layout.
            Encoding::Json if self.form.pretty => {
                for line in serde_json::to_string_pretty(&item)
                    .map_err(StatusError::internal)?
                    .lines()
                {
                    out.extend_from_slice(b"\n    ");
                    out.extend_from_slice(line.as_bytes());
                }
            }
            Encoding::Json => serde_json::to_writer(out, &item).map_err(StatusError::internal)?,
            Encoding::Yaml => {
                out.extend_from_slice(yaml::document(&Value::Array(vec![item])).as_bytes())
            }
            Encoding::Protobuf => {
                out.append(&mut protobuf::encode_item(&item).map_err(encode::not_acceptable)?)
            }
        }
        Ok(())
    }

    /// Returns what stands before and after the items. Only protobuf needs their length.
    fn envelope(&self, items_length: usize) -> Result<(Vec<u8>, Bytes), StatusError> {
        let Form {
            accepted, pretty, ..
        } = self.form;
        let empty = views::empty_list(&self.listing, accepted.view, self.table().as_ref());
        // The items are the last member, so the encoding of the empty list ends in `removed`.
        let (removed, opening, tail) = match accepted.encoding {
            Encoding::Protobuf => {
                return protobuf::list_envelope(&empty, items_length)
                    .map_err(encode::not_acceptable);
            }
            _ if self.listing.entries.is_empty() => ("", "", ""),
            Encoding::Json if pretty => ("]\n}\n", "", "\n  ]\n}\n"),
            Encoding::Json => ("]}\n", "", "]}\n"),
            Encoding::Yaml => (" []\n", "\n", ""),
        };
        let encoded = encode::value_document(&empty, accepted.encoding, pretty)?;
        let head = encoded
            .strip_suffix(removed.as_bytes())
            .expect("the items are the last member");
        Ok(([head, opening.as_bytes()].concat(), tail.into()))
    }
}

#[cfg(test)]
mod tests {
    use apiserver_cache::decode;
    use apiserver_registry::Kind;
    use serde_json::json;

    use super::super::accept::Accepted;
    use super::*;
    use crate::messages::message::{self, Body};

    fn listing(count: usize, length: usize) -> Listing {
        let kind = Arc::new(Kind::new("", "v1", "ConfigMap", "configmaps"));
        let entry = |number| {
            let object = json!({"metadata": {"name": format!("c{number}")}, "data": {"a": "x".repeat(length), "b": "1\n2"}});
            Arc::new(
                decode(
                    &kind,
                    &format!("a/c{number}"),
                    object.to_string().as_bytes(),
                    7,
                )
                .unwrap(),
            )
        };
        let entries = (0..count).map(entry).collect();
        Listing {
            kind,
            entries,
            revision: 7,
            continue_token: "next".to_owned(),
            remaining: Some(3),
        }
    }

    async fn body(listing: Listing, (encoding, pretty): (Encoding, bool), view: View) -> Body {
        let form = Form {
            accepted: Accepted { encoding, view },
            pretty,
            now: Some(0),
            ..Form::PLAIN
        };
        respond(message::ok(), listing, form, &Arc::default())
            .await
            .unwrap()
            .into_body()
    }

    #[tokio::test]
    async fn the_pieces_of_a_list_are_the_encoding_of_the_whole() {
        let encodings = [
            (Encoding::Json, true),
            (Encoding::Yaml, false),
            (Encoding::Protobuf, false),
        ];
        for (count, length) in [(0, 0), (2, 10), (45, 100_000)] {
            for view in [View::Plain, View::Metadata, View::Table("v1")] {
                let compact: Vec<Bytes> =
                    body(listing(count, length), (Encoding::Json, false), view)
                        .await
                        .try_collect()
                        .await
                        .unwrap();
                let whole: Value = serde_json::from_slice(&compact.concat()).unwrap();
                let items = whole.get("items").unwrap_or(&whole["rows"]);
                assert_eq!(
                    (
                        items.as_array().unwrap().len(),
                        &whole["metadata"]["continue"]
                    ),
                    (count, &json!("next"))
                );
                for (encoding, pretty) in encodings {
                    let Ok(expected) = encode::value_document(&whole, encoding, pretty) else {
                        continue;
                    };
                    let body = body(listing(count, length), (encoding, pretty), view).await;
                    assert!(
                        body.length()
                            .is_none_or(|length| length == expected.len() as u64)
                    );
                    let chunks: Vec<Bytes> = body.try_collect().await.unwrap();
                    assert!(chunks.concat() == expected, "{count} {view:?} {encoding:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn a_large_list_is_made_in_bounded_chunks() {
        for encoding in [(Encoding::Json, true), (Encoding::Protobuf, false)] {
            let chunks: Vec<Bytes> = body(listing(40, 300_000), encoding, View::Plain)
                .await
                .try_collect()
                .await
                .unwrap();
            assert!(chunks.iter().all(|chunk| chunk.len() < 1 << 20));
        }
    }
}
