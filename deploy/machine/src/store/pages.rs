//! Reads a range of any size from the store, in pages that are bounded in bytes.

use std::time::Duration;

use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::mvccpb::KeyValue;
use keelson_grpc::paging::{MAX_RESPONSE_BYTES, Pager};
use keelson_terminal::{Result, in_time};
use tonic::transport::Channel;

const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Passes each pair of `range` to `visit`, all at one revision. An error says that `what` has
/// failed.
pub async fn each_pair(
    channel: Channel,
    range: RangeRequest,
    what: &str,
    mut visit: impl FnMut(&KeyValue),
) -> Result<()> {
    let mut store = KvClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
    let mut pager = Pager::new(range);
    while let Some(request) = pager.request() {
        let response = in_time(what, PAGE_TIMEOUT, store.range(request)).await?;
        pager
            .advance(response.into_inner())
            .iter()
            .for_each(&mut visit);
    }
    Ok(())
}
