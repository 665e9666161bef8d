//! etcdserverpb.Watch.

use std::sync::Arc;

use keelson_grpc::KNOWS_OWN_CHANGES;
use keelson_grpc::etcdserverpb::{WatchRequest, watch_server};
use tonic::{Request, Response, Status, Streaming};

use super::Requests;
use crate::watch::{ResponseStream, Settings, WatchStream, response_channel};

pub struct Watch {
    requests: Arc<Requests>,
    settings: Settings,
}

impl Watch {
    pub fn new(requests: Arc<Requests>, settings: Settings) -> Self {
        Self { requests, settings }
    }
}

#[tonic::async_trait]
impl watch_server::Watch for Watch {
    type WatchStream = ResponseStream;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (responses, stream) = response_channel(self.settings.timeout);
        let machine = self.requests.machine().clone();
        let knows_own_changes = request.metadata().contains_key(KNOWS_OWN_CHANGES);
        let settings = Settings {
            knows_own_changes,
            ..self.settings.clone()
        };
        keelson_process::spawn(async move {
            let _call = crate::metrics::Call::stream("etcdserverpb.Watch", "Watch");
            WatchStream::run(machine, settings, request.into_inner(), responses).await;
        });
        Ok(Response::new(stream))
    }
}
