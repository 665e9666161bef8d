//! The gRPC health protocol (grpc.health.v1): `Check` must respond with SERVING.

use std::net::IpAddr;
use std::time::Duration;

use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::execution::Outcome;
use super::tcp::join;

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    /// UNKNOWN, SERVING, NOT_SERVING, SERVICE_UNKNOWN.
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;
const CHECK: &str = "/grpc.health.v1.Health/Check";

pub async fn check(ip: IpAddr, port: u16, service: &str, timeout: Duration) -> Outcome {
    let address = join(&ip.to_string(), port);
    match tokio::time::timeout(timeout, call(&address, service)).await {
        Ok(outcome) => outcome,
        Err(_) => Outcome::Failure(format!(
            "timeout: failed to connect service \"{address}\" within {}s: context deadline exceeded",
            timeout.as_secs()
        )),
    }
}

async fn call(address: &str, service: &str) -> Outcome {
    let endpoint = match Endpoint::from_shared(format!("http://{address}")) {
        Ok(endpoint) => endpoint,
        Err(error) => return Outcome::Unknown(error.to_string()),
    };
    let channel = match endpoint.connect().await {
        Ok(channel) => channel,
        Err(error) => {
            let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            return Outcome::Failure(format!("error: failed to connect service at \"{address}\": {cause}"));
        }
    };
    let mut client = Grpc::new(channel);
    if let Err(error) = client.ready().await {
        return Outcome::Failure(format!("error: failed to connect service at \"{address}\": {error}"));
    }
    let request = Request::new(HealthCheckRequest { service: service.to_owned() });
    let codec = ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    match client.unary(request, PathAndQuery::from_static(CHECK), codec).await {
        Ok(response) if response.get_ref().status == SERVING => Outcome::Success,
        Ok(response) => {
            let status = match response.get_ref().status {
                0 => "UNKNOWN",
                2 => "NOT_SERVING",
                3 => "SERVICE_UNKNOWN",
                _ => "unrecognized",
            };
            Outcome::Failure(format!("service unhealthy (responded with \"{status}\")"))
        }
        Err(status) if status.code() == Code::Unimplemented => Outcome::Failure(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health)".to_owned(),
        ),
        Err(status) => Outcome::Failure(format!("error: health rpc probe failed: {}", status.message())),
    }
}
