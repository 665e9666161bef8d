//! Connects `keelson backup` or `keelson restore` on a server to a copier on this node.

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use keelson_wire::volumes::Piece;
use keelson_wire::volumes::volumes_server::Volumes;
use tokio::io::AsyncWriteExt as _;
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status, Streaming};

use super::service::NodeService;
use crate::backups;

/// The allocator maps larger buffers anew each time.
const PIECE_BYTES: usize = 48 << 10;

#[tonic::async_trait]
impl Volumes for NodeService {
    type CopyStream = BoxStream<'static, Result<Piece, Status>>;

    async fn copy(&self, request: Request<Streaming<Piece>>) -> Result<Response<Self::CopyStream>, Status> {
        let over = self.context.process.shutdown.token().child_token();
        let copier = backups::start_copier(self.context.clone(), self.directory.clone(), over.clone());
        let (output, mut input) =
            copier.map_err(|error| Status::internal(format!("cannot start a copier: {error}")))?.into_split();
        let (mut pieces, ending) = (request.into_inner(), over.clone());
        tokio::spawn(over.clone().run_until_cancelled_owned(async move {
            while let Ok(Some(piece)) = pieces.message().await
                && input.write_all(&piece.data).await.is_ok()
            {}
            ending.cancel();
        }));
        let output = ReaderStream::with_capacity(output, PIECE_BYTES).take_until(async move {
            let _when_dropped = over.drop_guard_ref();
            over.cancelled().await
        });
        Ok(Response::new(output.map_ok(|data| Piece { data }).map_err(Status::from).boxed()))
    }
}
