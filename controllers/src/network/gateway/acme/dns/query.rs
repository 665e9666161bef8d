//! One DNS message and its response, over TCP: nothing is truncated, and nothing has to be
//! repeated.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use keelson_formats::host::without_brackets;
use keelson_host_claims::reservations::is_host;
use keelson_process::BoxError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::network::gateway::acme::record::Txt;

const PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(10);

/// None if it is not a name or an address, with or without a port.
pub fn with_port(server: &str) -> Option<String> {
    if let Ok(address) = without_brackets(server).parse::<IpAddr>() {
        return Some(SocketAddr::new(address, PORT).to_string());
    }
    if server.parse::<SocketAddr>().is_ok() {
        return Some(server.to_owned());
    }
    let (host, port) = server
        .split_once(':')
        .map_or(Some((server, PORT)), |(host, port)| {
            Some((host, port.parse().ok()?))
        })?;
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    (is_host(&host) && !host.starts_with('*')).then(|| format!("{host}:{port}"))
}

pub fn absolute(name: &str) -> Result<Name, BoxError> {
    Ok(Name::from_ascii(format!(
        "{}.",
        name.trim_end_matches('.')
    ))?)
}

pub fn new_query(name: Name, kind: RecordType) -> Message {
    let (mut message, mut query) = (Message::query(), Query::new());
    query.set_name(name).set_query_type(kind);
    message.metadata.recursion_desired = false;
    message.add_query(query);
    message
}

pub async fn exchange(server: &str, request: &[u8]) -> Result<Vec<u8>, BoxError> {
    let exchange = async {
        let mut stream = keelson_process::dial(server, TIMEOUT).await?;
        stream
            .write_all(&[&u16::try_from(request.len())?.to_be_bytes(), request].concat())
            .await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Ok(response)
    };
    tokio::time::timeout(TIMEOUT, exchange)
        .await
        .map_err(|_| "no response within 10 s")?
}

/// None without an authoritative response: a resolver that intercepts the query would cache that
/// there is no record.
pub async fn has_txt(server: &str, txt: &Txt) -> Option<bool> {
    let request = new_query(absolute(&txt.name).ok()?, RecordType::TXT)
        .to_vec()
        .ok()?;
    let response = Message::from_vec(&exchange(server, &request).await.ok()?).ok()?;
    let is_it = |data: &RData| matches!(data, RData::TXT(it) if it.txt_data.concat() == txt.value.as_bytes());
    response
        .metadata
        .authoritative
        .then(|| response.answers.iter().any(|record| is_it(&record.data)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_name_or_an_address_and_may_have_a_port() {
        for (text, read) in [
            ("192.0.2.1", Some("192.0.2.1:53")),
            ("2001:db8::1", Some("[2001:db8::1]:53")),
            ("[2001:db8::1]:5353", Some("[2001:db8::1]:5353")),
            ("NS1.example.", Some("ns1.example:53")),
            ("ns1.example:5353", Some("ns1.example:5353")),
            ("ns1.example:99999", None),
            ("dns://ns1.example", None),
        ] {
            assert_eq!(with_port(text).as_deref(), read);
        }
    }
}
