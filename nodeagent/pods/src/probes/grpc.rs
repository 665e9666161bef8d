//! The gRPC health protocol (grpc.health.v1): `Check` must respond with SERVING.

use std::net::IpAddr;
use std::time::Duration;

use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::execution::Outcome;
use super::tcp::join;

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
            let cause = std::error::Error::source(&error)
                .map_or_else(|| error.to_string(), ToString::to_string);
            return Outcome::Failure(format!(
                "error: failed to connect service at \"{address}\": {cause}"
            ));
        }
    };
    match HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await {
        Ok(response) => match response.get_ref().status() {
            ServingStatus::Serving => Outcome::Success,
            status => Outcome::Failure(format!("service unhealthy (responded with {:?})", status.as_str_name())),
        },
        Err(status) if status.code() == Code::Unimplemented => Outcome::Failure(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health)".to_owned(),
        ),
        Err(status) => Outcome::Failure(format!("error: health rpc probe failed: {}", status.message())),
    }
}
