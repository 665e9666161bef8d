//! etcdserverpb.Watch.

use std::sync::Arc;

use keelson_wire::KNOWS_OWN_CHANGES;
use keelson_wire::etcdserverpb::{WatchRequest, watch_server};
use tonic::{Request, Response, Status, Streaming};

use super::Requests;
use crate::watch::{AnswerStream, Settings, WatchStream, answer_channel};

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
    type WatchStream = AnswerStream;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let (answers, stream) = answer_channel(self.settings.patience);
        let machine = self.requests.machine().clone();
        let is_patient = request.metadata().contains_key(KNOWS_OWN_CHANGES);
        let settings = Settings { is_patient, ..self.settings.clone() };
        tokio::spawn(async move {
            let _call = crate::metrics::Call::stream("etcdserverpb.Watch", "Watch");
            WatchStream::run(machine, settings, request.into_inner(), answers).await;
        });
        Ok(Response::new(stream))
    }
}
