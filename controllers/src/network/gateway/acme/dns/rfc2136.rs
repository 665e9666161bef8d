//! Dynamic updates (RFC 2136), signed with TSIG (RFC 8945).
//!
//! hickory builds and parses the messages. Its own signer comes only with all of DNSSEC, which the
//! node proxy would then carry too.

use aws_lc_rs::hmac;
use hickory_proto::op::{Header, Message, Query, ResponseCode, update_message};
use hickory_proto::rr::rdata::tsig::{TsigAlgorithm, TsigError, make_tsig_record};
use hickory_proto::rr::rdata::{TSIG, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordSet, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};
use keelson_process::BoxError;

use super::query::{self, absolute, new_query};
use super::{TTL, candidates};
use crate::network::gateway::acme::credentials::{Credentials, base64_of};
use crate::network::gateway::acme::record::Txt;
use crate::network::gateway::acme::time;

/// The TSIG fudge: how many seconds the clocks may differ. The value is the one that the RFC
/// recommends.
const FUDGE: u16 = 300;
/// Where a message's header has the number of additional records, of which the signature is the
/// last.
const ADDITIONAL_COUNT: std::ops::Range<usize> = 10..12;

pub struct Server {
    address: String,
    key_name: Name,
    key: hmac::Key,
    algorithm: TsigAlgorithm,
    /// What messages call it.
    title: String,
}

pub struct Zone<'a> {
    server: &'a Server,
    name: Name,
}

impl Server {
    pub fn read(secret: &Credentials) -> Result<Server, String> {
        let name = secret
            .get("tsig-algorithm")
            .unwrap_or("hmac-sha256")
            .to_ascii_lowercase()
            .replace('-', "");
        let (algorithm, digest) = match name.trim_end_matches('.') {
            "hmacsha256" => (TsigAlgorithm::HmacSha256, hmac::HMAC_SHA256),
            "hmacsha384" => (TsigAlgorithm::HmacSha384, hmac::HMAC_SHA384),
            "hmacsha512" => (TsigAlgorithm::HmacSha512, hmac::HMAC_SHA512),
            _ => {
                return Err(secret
                    .mistake("tsig-algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512"));
            }
        };
        let (address, key) = (
            query::with_port(secret.require("server")?),
            base64_of(secret.require("tsig-secret")?),
        );
        Ok(Server {
            address: address
                .ok_or_else(|| secret.mistake("server must be a host, with or without a port"))?,
            key_name: absolute(secret.require("tsig-name")?)
                .map_err(|_| secret.mistake("tsig-name is no DNS name"))?,
            key: hmac::Key::new(
                digest,
                &key.ok_or_else(|| secret.mistake("tsig-secret must be base64"))?,
            ),
            algorithm,
            title: format!("the DNS server of the Secret {}", secret.meta.key),
        })
    }

    pub async fn zone(&self, domain: &str) -> Result<Zone<'_>, BoxError> {
        for candidate in candidates(domain) {
            let name = absolute(candidate)?;
            let response = self.send(&new_query(name.clone(), RecordType::SOA)).await?;
            let is_apex =
                |record: &Record| record.name == name && record.record_type() == RecordType::SOA;
            if response.metadata.authoritative && response.answers.iter().any(is_apex) {
                return Ok(Zone { server: self, name });
            }
        }
        Err(format!("{} has no zone for {domain}", self.title).into())
    }

    /// Queries are signed too, because a server may choose its view by the key.
    async fn send(&self, message: &Message) -> Result<Message, BoxError> {
        let title = &self.title;
        let (request, mac) = self.sign(message)?;
        let response = query::exchange(&self.address, &request).await;
        let bytes = response.map_err(|error| format!("cannot reach {title}: {error}"))?;
        let response =
            Message::from_vec(&bytes).map_err(|error| format!("cannot read {title}: {error}"))?;
        let signature = response
            .additionals
            .last()
            .and_then(|record| match &record.data {
                RData::TSIG(signature) => Some(signature),
                _ => None,
            });
        let why = match signature.and_then(|signature| signature.error) {
            Some(TsigError::BadTime) => "and this machine disagree about the time",
            Some(TsigError::BadKey) => {
                "does not know the TSIG key, or does not allow it this (BADKEY)"
            }
            Some(_) => "does not accept the TSIG signature (BADSIG)",
            // An error need not be signed, since nothing is built on it.
            None if response.metadata.response_code != ResponseCode::NoError => {
                return Ok(response);
            }
            None if signature.is_some_and(|it| self.verify(&bytes, it, &mac).is_ok()) => {
                return Ok(response);
            }
            None => "sent a response that is not signed with the TSIG key",
        };
        Err(format!("{title} {why}").into())
    }

    /// The signed message, and its MAC.
    fn sign(&self, message: &Message) -> Result<(Vec<u8>, Vec<u8>), BoxError> {
        let (mut bytes, now, id) = (
            message.to_vec()?,
            u64::try_from(time::now())?,
            message.metadata.id,
        );
        let signature = TSIG::new(
            self.algorithm.clone(),
            now,
            FUDGE,
            Vec::new(),
            id,
            None,
            Vec::new(),
        );
        let mac = hmac::sign(
            &self.key,
            &[&bytes[..], &self.variables(&signature)?].concat(),
        )
        .as_ref()
        .to_vec();
        bytes[ADDITIONAL_COUNT].copy_from_slice(&1_u16.to_be_bytes());
        bytes.extend(
            make_tsig_record(self.key_name.clone(), signature.set_mac(mac.clone())).to_bytes()?,
        );
        Ok((bytes, mac))
    }

    /// The MAC covers the request's, so an old response cannot be replayed.
    fn verify(
        &self,
        response: &[u8],
        signature: &TSIG,
        request_mac: &[u8],
    ) -> Result<(), BoxError> {
        let mut decoder = BinDecoder::new(response);
        let counts = Header::read(&mut decoder)?.counts;
        let additionals = counts.additionals.saturating_sub(1);
        for _ in 0..counts.queries {
            Query::read(&mut decoder)?;
        }
        for _ in
            0..u32::from(counts.answers) + u32::from(counts.authorities) + u32::from(additionals)
        {
            Record::read(&mut decoder)?;
        }
        let mut unsigned = response[..response.len() - decoder.len()].to_vec();
        unsigned[..2].copy_from_slice(&signature.oid.to_be_bytes());
        unsigned[ADDITIONAL_COUNT].copy_from_slice(&additionals.to_be_bytes());
        let length = u16::try_from(request_mac.len())?.to_be_bytes();
        let signed = [
            &length[..],
            request_mac,
            &unsigned,
            &self.variables(signature)?,
        ]
        .concat();
        hmac::verify(&self.key, &signed, &signature.mac).map_err(|_| "the MAC is wrong".into())
    }

    fn variables(&self, signature: &TSIG) -> Result<Vec<u8>, BoxError> {
        let mut bytes = Vec::new();
        signature.emit_tsig_for_mac(&mut BinEncoder::new(&mut bytes), &self.key_name)?;
        Ok(bytes)
    }
}

impl Zone<'_> {
    pub async fn set(&self, txt: &Txt, is_present: bool) -> Result<(), BoxError> {
        // A name that is too long for DNS has no record that could be removed.
        let Some(name) = absolute(&txt.name)
            .ok()
            .filter(|name| self.name.zone_of(name))
        else {
            return if is_present {
                Err(format!("{} cannot be a name in the zone", txt.name).into())
            } else {
                Ok(())
            };
        };
        let data = RData::TXT(TXT::try_new([txt.value.as_bytes()].into_iter())?);
        let (records, zone) = (
            RecordSet::from(Record::from_rdata(name, TTL, data)),
            self.name.clone(),
        );
        let update = match is_present {
            true => update_message::append(records, zone, false, false),
            false => update_message::delete_by_rdata(records, zone, false),
        };
        match self.server.send(&update).await?.metadata.response_code {
            ResponseCode::NoError => Ok(()),
            code => Err(format!(
                "{} rejects the update of {}: {code}",
                self.server.title, txt.name
            )
            .into()),
        }
    }

    pub async fn name_servers(&self) -> Result<Vec<String>, BoxError> {
        let response = self
            .server
            .send(&new_query(self.name.clone(), RecordType::NS))
            .await?;
        let name = |record: Record| match record.data {
            RData::NS(server) => Some(server.0.to_ascii()),
            _ => None,
        };
        Ok(response.answers.into_iter().filter_map(name).collect())
    }
}
