//! Connects a copier on this node to `keelson backup` or `keelson restore` on a server, or to the
//! node from which a volume comes.

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use keelson_grpc::volumes::Piece;
use keelson_grpc::volumes::moves_server::Moves;
use keelson_grpc::volumes::volumes_server::Volumes;
use nodeagent_pods::context::Context;
use nodeagent_volume_manager::copiers::PIECE_BYTES;
use nodeagent_volume_manager::{backups, moves, standby};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::service::NodeService;

type Pieces = BoxStream<'static, Result<Piece, Status>>;

#[tonic::async_trait]
impl Volumes for NodeService {
    type CopyStream = Pieces;

    async fn copy(&self, request: Request<Streaming<Piece>>) -> Result<Response<Pieces>, Status> {
        let over = self.context.process.shutdown.token().child_token();
        connect(
            request,
            backups::start_copier(
                keelson_volumes::copier::ARGUMENT,
                self.context.clone(),
                self.directory.clone(),
                over.clone(),
            ),
            over,
        )
    }
}

/// Serves the agent of another node.
pub struct PeerService {
    pub context: Context,
    /// The node that the caller's certificate names.
    pub caller: String,
}

#[tonic::async_trait]
impl Moves for PeerService {
    type ReceiveStream = Pieces;

    async fn receive(
        &self,
        request: Request<Streaming<Piece>>,
    ) -> Result<Response<Pieces>, Status> {
        let [name, id] = moves::METADATA.map(|key| {
            request
                .metadata()
                .get(key)?
                .to_str()
                .ok()
                .map(str::to_owned)
        });
        let (name, id) = name
            .zip(id)
            .ok_or_else(|| Status::invalid_argument("the call names no move"))?;
        let over = self.context.process.shutdown.token().child_token();
        if let Some(id) = id.strip_prefix(standby::ID_PREFIX) {
            let members = standby::authorize(&self.context, &self.caller, &name, id).await?;
            return connect(
                request,
                standby::start_receiver(&self.context, members, over.clone()).await,
                over,
            );
        }
        let volume = moves::authorize(&self.context, &self.caller, &name, &id).await?;
        connect(
            request,
            moves::start_receiver(&self.context, &volume, over.clone()).await,
            over,
        )
    }
}

/// Passes the bytes of a call to a copier and back. `over` is cancelled when either side ends.
fn connect(
    request: Request<Streaming<Piece>>,
    copier: std::io::Result<UnixStream>,
    over: CancellationToken,
) -> Result<Response<Pieces>, Status> {
    let (output, mut input) = copier
        .map_err(|error| Status::internal(format!("cannot start a copier: {error}")))?
        .into_split();
    let (mut pieces, ending) = (request.into_inner(), over.clone());
    keelson_process::spawn(over.clone().run_until_cancelled_owned(async move {
        while let Ok(Some(piece)) = pieces.message().await
            && input.write_all(&piece.data).await.is_ok()
        {}
        ending.cancel();
    }));
    let output = ReaderStream::with_capacity(output, PIECE_BYTES).take_until(async move {
        let _when_dropped = over.drop_guard_ref();
        over.cancelled().await
    });
    Ok(Response::new(
        output
            .map_ok(|data| Piece { data })
            .map_err(Status::from)
            .boxed(),
    ))
}
