//! Reading what is stored below a prefix, page by page, all as of one revision.

use bytes::Bytes;
use keelson_wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use crate::storage::{Error, Store};

const PAGE: i64 = 1000;

/// Hands over every pair. Revision 0 means the newest; the response says which it was.
pub(super) async fn read(
    store: &Store,
    prefix: &str,
    mut revision: i64,
    mut each: impl FnMut(KeyValue),
) -> Result<i64, Error> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let end = Bytes::from(end);
    let mut start = Bytes::copy_from_slice(prefix.as_bytes());
    loop {
        let request = RangeRequest { key: start, range_end: end.clone(), limit: PAGE, revision, ..Default::default() };
        let page = store.range(request).await?;
        if revision == 0 {
            revision = page.header.as_ref().map_or(0, |header| header.revision);
        }
        let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        page.kvs.into_iter().for_each(&mut each);
        let Some(next) = next else { return Ok(revision) };
        start = next.into();
    }
}
