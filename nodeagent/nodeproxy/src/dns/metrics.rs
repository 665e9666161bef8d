//! What CoreDNS's dashboard reads, under its names. As with its usual Corefile there is one server
//! and one zone.

use std::time::Instant;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use keelson_process::metrics::{Buckets, Counters, Gauges, Histograms};

use super::request::Request;

const SERVER: &str = "dns://:53";
const ZONE: &str = ".";
const SECONDS: Buckets = Buckets::Exponential(0.00025, 2.0, 16);
const BYTES: Buckets = Buckets::Listed(&[
    0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16000.0, 32000.0,
    48000.0, 64000.0,
]);
const BY_PROTOCOL: &[&str] = &["server", "zone", "proto"];
const OF_CACHE: &[&str] = &["server", "zones", "type"];

static REQUESTS: Counters = Counters::new(
    "coredns_dns_requests_total",
    "Queries",
    &["server", "zone", "proto", "type"],
);
static DNSSEC_REQUESTS: Counters = Counters::new(
    "coredns_dns_do_requests_total",
    "Queries with the DO bit",
    &["server", "zone"],
);
static RESPONSES: Counters = Counters::new(
    "coredns_dns_responses_total",
    "Responses",
    &["server", "zone", "rcode"],
);
static DURATION: Histograms = Histograms::new(
    "coredns_dns_request_duration_seconds",
    "Latency of queries",
    &["server", "zone"],
    SECONDS,
);
static REQUEST_SIZE: Histograms = Histograms::new(
    "coredns_dns_request_size_bytes",
    "Queries",
    BY_PROTOCOL,
    BYTES,
);
static RESPONSE_SIZE: Histograms = Histograms::new(
    "coredns_dns_response_size_bytes",
    "Responses",
    BY_PROTOCOL,
    BYTES,
);
static HITS: Counters = Counters::new(
    "coredns_cache_hits_total",
    "External names found in the cache",
    OF_CACHE,
);
static MISSES: Counters = Counters::new(
    "coredns_cache_misses_total",
    "External names not found in the cache",
    &["server", "zones"],
);
static ENTRIES: Gauges = Gauges::new("coredns_cache_entries", "Responses in the cache", OF_CACHE);
static FORWARDED: Histograms = Histograms::new(
    "coredns_proxy_request_duration_seconds",
    "Latency of upstream name servers",
    &["proxy_name", "to", "rcode"],
    SECONDS,
);

/// A query until its response.
#[derive(Clone, Copy)]
pub struct Query {
    protocol: &'static str,
    began: Instant,
}

impl Query {
    pub fn begin(request: &Request, protocol: &'static str, bytes: usize) -> Query {
        use RecordType::*;
        let kind = match request.kind() {
            kind @ (A | AAAA | CNAME | MX | NS | PTR | SOA | SRV | TXT | ANY | HTTPS | DS
            | DNSKEY | AXFR | IXFR) => kind.into(),
            _ => "other",
        };
        REQUESTS.inc(&[SERVER, ZONE, protocol, kind]);
        REQUEST_SIZE.observe(&[SERVER, ZONE, protocol], bytes as f64);
        if request.is_dnssec_ok() {
            DNSSEC_REQUESTS.inc(&[SERVER, ZONE]);
        }
        Query {
            protocol,
            began: Instant::now(),
        }
    }

    pub fn end(self, code: ResponseCode, bytes: usize) {
        RESPONSES.inc(&[SERVER, ZONE, name(code)]);
        RESPONSE_SIZE.observe(&[SERVER, ZONE, self.protocol], bytes as f64);
        DURATION.time(&[SERVER, ZONE], self.began.elapsed());
    }
}

fn name(code: ResponseCode) -> &'static str {
    const NAMES: [&str; 6] = [
        "NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED",
    ];
    NAMES.get(usize::from(u16::from(code))).unwrap_or(&"other")
}

/// `found`: whether the cached response has records, if there is one.
pub fn cache_was_asked(found: Option<bool>) {
    match found {
        Some(has_records) => {
            HITS.inc(&[SERVER, ZONE, if has_records { "success" } else { "denial" }])
        }
        None => MISSES.inc(&[SERVER, ZONE]),
    }
}

pub fn cache_holds(with_records: usize, without: usize) {
    ENTRIES.set(&[SERVER, ZONE, "success"], with_records as f64);
    ENTRIES.set(&[SERVER, ZONE, "denial"], without as f64);
}

pub fn forwarded(to: std::net::SocketAddr, code: ResponseCode, began: Instant) {
    FORWARDED.time(&["forward", &to.to_string(), name(code)], began.elapsed());
}
