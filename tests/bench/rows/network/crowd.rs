//! Services that are only there, so that there are many.

use std::ops::Range;

use keelson_harness::Result;
use serde_json::{Value, json};

use super::NAMESPACE;
use crate::connection::Server;
use crate::crowd::{Write, write};

const ENDPOINTS: usize = 5;

pub fn name(number: usize) -> String {
    format!("s{number}")
}

/// Makes the Services of these numbers. Who has no selector says himself where its traffic goes.
pub async fn fill(server: &Server, numbers: Range<usize>) -> Result<()> {
    let writes = |number| {
        let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name(number) },
            "spec": { "ports": [{ "port": 80 }] } });
        vec![
            Write::Create(format!("/api/v1/namespaces/{NAMESPACE}/services"), service),
            Write::Create(
                format!("/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"),
                slice(number),
            ),
        ]
    };
    write(server, numbers, writes).await
}

/// Returns an EndpointSlice with addresses that no pod of the cluster has.
pub fn slice(number: usize) -> Value {
    let endpoint =
        |index| json!({ "addresses": [format!("10.244.{}.{}", 100 + number % 100, 1 + index)] });
    json!({ "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": name(number), "labels": { "kubernetes.io/service-name": name(number) } },
        "ports": [{ "name": "", "port": 8080 }],
        "endpoints": (0..ENDPOINTS).map(endpoint).collect::<Vec<_>>() })
}
