//! Reads a range of any size, in pages that are bounded in bytes and have one revision.

use bytes::Bytes;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_grpc::mvccpb::KeyValue;
use keelson_grpc::paging::{Pager, prefix_end};

use super::{Error, Store};

/// A paged read in progress. It holds nothing in the store, so it can be dropped at any time.
pub struct Pages {
    store: Store,
    pager: Pager,
}

impl Store {
    /// Reads the keys from `key` up to, but without, `range_end`. Revision 0 means the newest.
    pub fn pages(&self, key: Bytes, range_end: Bytes, revision: i64) -> Pages {
        let pager = Pager::new(RangeRequest {
            key,
            range_end,
            revision,
            ..RangeRequest::default()
        });
        Pages {
            store: self.clone(),
            pager,
        }
    }

    /// Reads the keys that begin with `prefix`. Revision 0 means the newest.
    pub fn pages_with_prefix(&self, prefix: &str, revision: i64) -> Pages {
        self.pages(
            Bytes::copy_from_slice(prefix.as_bytes()),
            prefix_end(prefix.as_bytes()),
            revision,
        )
    }
}

impl Pages {
    /// Returns the next pairs in key order, decrypted as by [`Store::range`], or `None` at the end.
    /// No page is empty.
    ///
    /// After an error, the next call asks for the same page again. That is futile if
    /// [`Error::is_compacted`].
    #[keelson_process::boxed]
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        let Some(request) = self.pager.request() else {
            return Ok(None);
        };
        let page = self.pager.advance(self.store.range(request).await?);
        Ok((!page.is_empty()).then_some(page))
    }

    /// Passes each remaining pair to `visit`, and returns the revision.
    pub async fn for_each(mut self, mut visit: impl FnMut(KeyValue)) -> Result<i64, Error> {
        while let Some(page) = self.next().await? {
            page.into_iter().for_each(&mut visit);
        }
        Ok(self.revision())
    }

    /// The revision of all pages. If the newest one was asked for, this is 0 until
    /// [`next`](Self::next) has succeeded once.
    pub fn revision(&self) -> i64 {
        self.pager.revision()
    }
}
