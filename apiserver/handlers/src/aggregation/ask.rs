//! A request in JSON to an extension API server, in somebody's name.

use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Body;
use apiserver_registry::user::User;
use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use keelson_objects::status::{Status, StatusError};
use serde_json::Value;
use url::Url;

use super::identity;
use super::remote::Remote;

const MAX_RESPONSE_BYTES: usize = 64 << 20;

#[derive(Clone)]
pub struct Question {
    pub user: Arc<User>,
    pub method: Method,
    pub body: Body,
    /// For the head of the response, and again for its body.
    pub timeout: Duration,
    /// Only path and query count.
    url: Url,
}

impl Question {
    /// A GET of this server's own, by one who may see everything. The path is not escaped yet.
    pub fn new(path: &str) -> Question {
        let mut url = Url::parse("https://extension.invalid").expect("a URL");
        url.path_segments_mut()
            .expect("it has a host")
            .extend(path.split('/').filter(|segment| !segment.is_empty()));
        let user = Arc::new(User::new("system:kube-aggregator", &[User::MASTERS]));
        Question {
            user,
            method: Method::GET,
            body: Body::default(),
            timeout: Duration::from_secs(5),
            url,
        }
    }

    /// With one more parameter, unless that is empty.
    pub fn with(mut self, name: &str, value: &str) -> Question {
        if !value.is_empty() {
            self.url.query_pairs_mut().append_pair(name, value);
        }
        self
    }

    /// As it is sent.
    pub fn path(&self) -> &str {
        self.url.path()
    }

    /// The response as it begins, or why there is none.
    pub(super) async fn send(
        &self,
        cluster: &Cluster,
        remote: &Remote,
    ) -> Result<Response<Incoming>, apiserver_outbound::Error> {
        let destination = apiserver_cluster::reach::endpoint_of_service(
            cluster,
            &remote.namespace,
            &remote.service,
            remote.port,
        )
        .await;
        let uri = destination?.uri(&self.url[url::Position::BeforePath..]);
        let content_type = if self.body.content_type.is_empty() {
            "application/json"
        } else {
            &self.body.content_type
        };
        let mut request = Request::builder()
            .method(&self.method)
            .uri(uri?)
            .header(header::HOST, remote.host())
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, content_type);
        for (name, value) in identity::headers(&self.user) {
            request = request.header(name, value);
        }
        let request = request.body(apiserver_outbound::body(self.body.bytes.clone()))?;
        let client = remote.client(cluster)?;
        Ok(tokio::time::timeout(self.timeout, client.send(request)).await??)
    }

    /// The beginning of a good response. Any other is an error.
    #[keelson_process::boxed]
    pub(super) async fn open(
        &self,
        cluster: &Cluster,
        remote: &Remote,
    ) -> Result<Response<Incoming>, StatusError> {
        let response = self.send(cluster, remote).await.map_err(unreached)?;
        if response.status().is_success() {
            return Ok(response);
        }
        let (code, page) = self.whole(response).await?;
        Err(
            match serde_json::from_slice::<Status>(&page).map(StatusError::from) {
                Ok(error) if error.code() >= 400 => error,
                // Also for a bare 404: that an object is gone, only who speaks the API can say.
                _ => StatusError::service_unavailable(apiserver_outbound::complaint(code, &page)),
            },
        )
    }

    /// Code and body of a good response.
    #[keelson_process::boxed]
    pub async fn ask(
        &self,
        cluster: &Cluster,
        remote: &Remote,
    ) -> Result<(u16, Bytes), StatusError> {
        self.whole(self.open(cluster, remote).await?).await
    }

    /// The same, parsed.
    #[keelson_process::boxed]
    pub async fn read(&self, cluster: &Cluster, remote: &Remote) -> Result<Value, StatusError> {
        serde_json::from_slice(&self.ask(cluster, remote).await?.1).map_err(unreached)
    }

    async fn whole(&self, response: Response<Incoming>) -> Result<(u16, Bytes), StatusError> {
        let code = response.status().as_u16();
        let body = tokio::time::timeout(
            self.timeout,
            Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect(),
        )
        .await;
        Ok((
            code,
            body.map_err(unreached)?.map_err(unreached)?.to_bytes(),
        ))
    }
}

pub(super) fn unreached(why: impl std::fmt::Display) -> StatusError {
    StatusError::service_unavailable(format!("error trying to reach service: {why}"))
}
