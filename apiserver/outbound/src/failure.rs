//! Why a server was not reached, in the words that people know from upstream and look for.

use std::error::Error;
use std::io;

use rustls::CertificateError;

/// The deepest cause that says something.
pub fn in_words(error: &(dyn Error + 'static)) -> String {
    let mut causes = vec![error];
    while let Some(cause) = causes.last().and_then(|last| source(*last)) {
        causes.push(cause);
    }
    let known = causes.iter().rev().find_map(|cause| known(*cause));
    known.unwrap_or_else(|| causes.last().map_or_else(String::new, ToString::to_string))
}

/// An I/O error keeps its cause where `source` does not look.
fn source<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    let inner = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    inner
        .map(|inner| inner as &(dyn Error + 'static))
        .or_else(|| error.source())
}

fn known(error: &(dyn Error + 'static)) -> Option<String> {
    if let Some(rustls::Error::InvalidCertificate(wrong)) = error.downcast_ref::<rustls::Error>() {
        return Some(format!(
            "tls: failed to verify certificate: x509: {}",
            of_certificate(wrong)
        ));
    }
    let words = match error.downcast_ref::<io::Error>()?.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused",
        io::ErrorKind::ConnectionReset => "read: connection reset by peer",
        io::ErrorKind::TimedOut => "i/o timeout",
        io::ErrorKind::HostUnreachable => "connect: no route to host",
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable",
        io::ErrorKind::UnexpectedEof => "EOF",
        _ => return None,
    };
    Some(words.to_owned())
}

fn of_certificate(wrong: &CertificateError) -> String {
    match wrong {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            "certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } if presented.is_empty() => {
            format!(
                "certificate is not valid for any names, but wanted to match {}",
                expected.to_str()
            )
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            // `DnsName("a.b")` and `IpAddress(1.2.3.4)`, as the library has them.
            let plain = |name: &String| {
                let inner = name
                    .split_once('(')
                    .map_or(name.as_str(), |(_, inner)| inner);
                inner.trim_end_matches(')').trim_matches('"').to_owned()
            };
            let names: Vec<String> = presented.iter().map(plain).collect();
            format!(
                "certificate is valid for {}, not {}",
                names.join(", "),
                expected.to_str()
            )
        }
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_found_wherever_they_lie() {
        let certificate = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let table = [
            (
                io::Error::new(io::ErrorKind::InvalidData, certificate),
                "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            ),
            (
                io::ErrorKind::ConnectionRefused.into(),
                "connect: connection refused",
            ),
            (
                io::Error::other(io::Error::from(io::ErrorKind::TimedOut)),
                "i/o timeout",
            ),
            (io::Error::other("no such pod"), "no such pod"),
        ];
        for (error, expected) in table {
            assert_eq!(in_words(&error), expected);
        }
    }
}
