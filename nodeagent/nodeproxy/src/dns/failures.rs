//! The names for which clients have lately got no address. Most are a resolver's tries with its
//! search domains: the agent, which knows each pod's, tells them from the lookups that failed.

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use keelson_grpc::observation::{Lookup, Seen};
use keelson_process::recent::{RETENTION, Recent};

use super::request::Request;

const OF_ONE: usize = 128;
const OF_ALL: usize = 4096;

/// Recent failed queries, keyed by client and by the name in wire format.
pub struct Failures(Recent<IpAddr, Vec<u8>, ResponseCode>);

impl Default for Failures {
    fn default() -> Failures {
        Failures(Recent::new(OF_ONE, OF_ALL, RETENTION))
    }
}

impl Failures {
    pub(super) fn note(&self, client: IpAddr, request: &Request, code: ResponseCode) {
        if code != ResponseCode::NoError
            && matches!(request.kind(), RecordType::A | RecordType::AAAA)
        {
            self.0
                .note(&client, request.wire(0, request.labels()), code);
        }
    }

    pub fn lookups(&self) -> Vec<Lookup> {
        let entries = self.0.entries(|_| true).into_iter();
        let lookups = entries.filter_map(|(client, wire, entry)| {
            let name = Name::from_bytes(&[&wire[..], &[0]].concat())
                .ok()?
                .to_ascii();
            Some(Lookup {
                client: client.to_string(),
                name: name.trim_end_matches('.').to_owned(),
                is_server_failure: entry.detail != ResponseCode::NXDomain,
                seen: Some(Seen {
                    count: entry.count,
                    seconds_ago: entry.seconds_ago(),
                }),
            })
        });
        lookups.collect()
    }
}
