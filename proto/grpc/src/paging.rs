//! Reads a range of keys in pages that are bounded in bytes, all at one revision.
//!
//! A [`Pager`] makes the requests and its caller sends them, so it works with any client. Each
//! request carries two limits. raftstore ends a page at `page_bytes`. etcd and earlier releases of
//! raftstore ignore that field and stop at `limit` keys, which the pager derives from the sizes
//! that it has seen so far.

use bytes::Bytes;

use crate::etcdserverpb::{RangeRequest, RangeResponse};
use crate::mvccpb::KeyValue;

/// A page ends with the pair that brings it to this size.
pub const PAGE_BYTES: u32 = 2 << 20;
/// The largest response that a client must accept. Only a store that ignores `page_bytes` comes
/// near it.
pub const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The key limit of the first page, when nothing is known about the values' sizes.
const FIRST_KEYS: usize = 8;
/// The highest key limit. So many values of etcd's largest size, 1.5 MiB, still fit into
/// [`MAX_RESPONSE_BYTES`].
const MAX_KEYS: usize = 128;

/// The bytes that a pair counts for in a page. The fixed part also bounds a page of tiny pairs.
pub fn weight(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len() + size_of::<KeyValue>()
}

/// The position of a paged read.
#[derive(Clone, Debug)]
pub struct Pager {
    next: RangeRequest,
    is_finished: bool,
}

impl Pager {
    /// Pages through the keys of `range`, which must not ask for an order or a filter. Its limit is
    /// ignored. If its revision is 0, the first page is read at the newest revision, and all others
    /// at the same one.
    pub fn new(range: RangeRequest) -> Self {
        Self {
            next: RangeRequest {
                page_bytes: PAGE_BYTES,
                limit: FIRST_KEYS as i64,
                ..range
            },
            is_finished: false,
        }
    }

    /// The request for the next page, or `None` after the last one. A request that has failed can
    /// be sent again.
    pub fn request(&self) -> Option<RangeRequest> {
        (!self.is_finished).then(|| self.next.clone())
    }

    /// Moves past the page in `response`, and returns its pairs.
    pub fn advance(&mut self, response: RangeResponse) -> Vec<KeyValue> {
        if self.next.revision <= 0 {
            self.next.revision = response.header.map_or(0, |header| header.revision);
        }
        let Some(last) = response.kvs.last().filter(|_| response.more) else {
            self.is_finished = true;
            return response.kvs;
        };
        self.next.key = [&last.key[..], &[0]].concat().into();
        let mean_weight = response.kvs.iter().map(weight).sum::<usize>() / response.kvs.len();
        let fitting_keys = PAGE_BYTES as usize / mean_weight;
        self.next.limit = fitting_keys.min(response.kvs.len() * 2).clamp(1, MAX_KEYS) as i64;
        response.kvs
    }

    /// The revision of all pages. If the newest one was asked for, this is 0 until the first page
    /// has arrived.
    pub fn revision(&self) -> i64 {
        self.next.revision
    }
}

/// The `range_end` that selects all keys that begin with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(&[0]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::ResponseHeader;

    /// Pages through values of these sizes in a store that knows only `limit`, and returns the
    /// number of keys in each page.
    fn pages_of_etcd(sizes: &[usize]) -> Vec<usize> {
        let value = Bytes::from(vec![0; 1 << 20]);
        let pair = |(number, size): (usize, &usize)| KeyValue {
            key: format!("/{number:05}").into(),
            value: value.slice(..*size),
            ..KeyValue::default()
        };
        let stored: Vec<KeyValue> = sizes.iter().enumerate().map(pair).collect();
        let mut pager = Pager::new(RangeRequest {
            key: "/".into(),
            range_end: prefix_end(b"/"),
            ..Default::default()
        });
        let (mut read, mut pages) = (Vec::new(), Vec::new());
        while let Some(request) = pager.request() {
            assert_eq!(request.revision, if pages.is_empty() { 0 } else { 7 });
            let mut rest = stored
                .iter()
                .filter(|pair| pair.key >= request.key)
                .cloned();
            let kvs: Vec<KeyValue> = rest.by_ref().take(request.limit as usize).collect();
            let header = Some(ResponseHeader {
                revision: 7 + pages.len() as i64,
                ..Default::default()
            });
            pages.push(kvs.len());
            read.extend(pager.advance(RangeResponse {
                header,
                kvs,
                more: rest.next().is_some(),
                count: 0,
            }));
        }
        assert!(
            read.iter()
                .map(|pair| &pair.key)
                .eq(stored.iter().map(|pair| &pair.key))
        );
        assert_eq!(pager.revision(), 7);
        pages
    }

    #[test]
    fn the_key_limit_follows_the_size_of_the_values() {
        assert_eq!(pages_of_etcd(&[]), [0]);
        assert_eq!(pages_of_etcd(&[100; 400]), [8, 16, 32, 64, 128, 128, 24]);
        assert_eq!(pages_of_etcd(&[1_000_000; 14]), [8, 2, 2, 2]);
    }

    #[test]
    fn a_prefix_ends_at_its_successor() {
        assert_eq!(prefix_end(b"/a/"), "/a0");
        assert_eq!(prefix_end(b"a\xff"), "b");
        assert_eq!(prefix_end(b""), "\0");
    }
}
