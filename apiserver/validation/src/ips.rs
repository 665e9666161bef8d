//! IP addresses and CIDRs in fields.
//!
//! What programs read differently is refused (upstream's StrictIPCIDRValidation, on since 1.36):
//! leading zeros, which some take for octal, and IPv4 in the form of IPv6. Older fields take every
//! spelling of the rest, with a warning where it is not the canonical one; newer ones take only
//! that.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::{Errors, Path};

const NO_IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const NO_CIDR: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// An address in any spelling, with leading zeros too.
pub fn parse_ip(text: &str) -> Option<IpAddr> {
    if let Ok(ip) = text.parse() {
        return Some(ip);
    }
    let mut octets = [0u8; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        *octet = decimal(parts.next()?)?;
    }
    parts
        .next()
        .is_none()
        .then(|| Ipv4Addr::from(octets).into())
}

/// A CIDR in any spelling, with the address that it was written with.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    IpNet::new(parse_ip(address)?, decimal(length)?).ok()
}

fn decimal(text: &str) -> Option<u8> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let digits = text.trim_start_matches('0');
    if digits.is_empty() {
        Some(0)
    } else {
        digits.parse().ok()
    }
}

fn is_mapped(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some())
}

/// The rule of older fields. Returns the address when it is one, also when something is wrong with
/// its spelling.
pub fn ip(text: &str, path: &Path, errors: &mut Errors) -> Option<IpAddr> {
    let Some(ip) = parse_ip(text) else {
        errors.invalid(path, text, NO_IP);
        return None;
    };
    if text.parse::<IpAddr>().is_err() {
        errors.invalid(path, text, "must not have leading 0s");
    } else if is_mapped(ip) {
        errors.invalid(path, text, "must not be an IPv4-mapped IPv6 address");
    }
    Some(ip)
}

/// The rule of newer fields.
pub fn canonical_ip(text: &str, path: &Path, errors: &mut Errors) {
    let before = errors.len();
    if let Some(ip) = ip(text, path, errors)
        && errors.len() == before
        && ip.to_string() != text
    {
        errors.invalid(
            path,
            text,
            format!("must be in canonical form ({:?})", ip.to_string()),
        );
    }
}

/// The rule of older fields. Returns the network when it is one, also when something is wrong with
/// its spelling.
pub fn cidr(text: &str, path: &Path, errors: &mut Errors) -> Option<IpNet> {
    let Some(cidr) = parse_cidr(text) else {
        errors.invalid(path, text, NO_CIDR);
        return None;
    };
    let length = text.rsplit('/').next().unwrap_or_default();
    let has_zeros = text.parse::<IpNet>().is_err() || (length.len() > 1 && length.starts_with('0'));
    if has_zeros {
        errors.invalid(
            path,
            text,
            "must not have leading 0s in IP or prefix length",
        );
    } else if is_mapped(cidr.addr()) {
        errors.invalid(path, text, "must not have an IPv4-mapped IPv6 address");
    } else if cidr.addr() != cidr.network() {
        errors.invalid(
            path,
            text,
            "must not have bits set beyond the prefix length",
        );
    }
    Some(cidr.trunc())
}

/// The rule of newer fields.
pub fn canonical_cidr(text: &str, path: &Path, errors: &mut Errors) {
    let before = errors.len();
    if let Some(cidr) = cidr(text, path, errors)
        && errors.len() == before
        && cidr.to_string() != text
    {
        errors.invalid(
            path,
            text,
            format!("must be in canonical form ({:?})", cidr.to_string()),
        );
    }
}

/// An address that others can reach: neither unspecified nor loopback nor link-local.
pub fn reachable_ip(text: &str, path: &Path, errors: &mut Errors) {
    let before = errors.len();
    let Some(ip) = ip(text, path, errors).filter(|_| errors.len() == before) else {
        return;
    };
    let (link_local, link_local_multicast) = match ip {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (
            v6.is_unicast_link_local(),
            v6.segments()[0] & 0xff0f == 0xff02,
        ),
    };
    if ip.is_unspecified() {
        errors.invalid(path, text, format!("may not be unspecified ({text})"));
    }
    if ip.is_loopback() {
        errors.invalid(
            path,
            text,
            "may not be in the loopback range (127.0.0.0/8, ::1/128)",
        );
    }
    if link_local {
        errors.invalid(
            path,
            text,
            "may not be in the link-local range (169.254.0.0/16, fe80::/10)",
        );
    }
    if link_local_multicast {
        errors.invalid(
            path,
            text,
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)",
        );
    }
}

/// What is said of a good address of an older field that has another canonical form.
pub fn ip_warning(text: &str, path: &Path) -> Option<String> {
    let canonical = text
        .parse::<IpAddr>()
        .ok()
        .filter(IpAddr::is_ipv6)?
        .to_string();
    (canonical != text).then(|| {
        format!(
            "{path}: IPv6 address {text:?} should be in RFC 5952 canonical format ({canonical:?})"
        )
    })
}

/// The same of a CIDR.
pub fn cidr_warning(text: &str, path: &Path) -> Option<String> {
    let canonical = text
        .parse::<IpNet>()
        .ok()
        .filter(|cidr| cidr.addr().is_ipv6())?
        .to_string();
    (canonical != text)
        .then(|| format!("{path}: IPv6 CIDR value {text:?} should be in RFC 5952 canonical format ({canonical:?})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(validate: impl Fn(&Path, &mut Errors)) -> Option<String> {
        let mut errors = Errors::new();
        validate(&Path::root("x"), &mut errors);
        errors.into_vec().first().map(|error| error.detail.clone())
    }

    #[test]
    fn addresses_are_read_by_everybody_alike() {
        let table = [
            ("10.0.0.1", None),
            ("FE80:0::1", Some("must be in canonical form (\"fe80::1\")")),
            ("010.0.0.1", Some("must not have leading 0s")),
            (
                "::ffff:10.0.0.1",
                Some("must not be an IPv4-mapped IPv6 address"),
            ),
            ("10.0.0", Some(NO_IP)),
            ("10.0.0.256", Some(NO_IP)),
            ("", Some(NO_IP)),
        ];
        for (text, expected) in table {
            let found = said(|path, errors| canonical_ip(text, path, errors));
            assert_eq!(found.as_deref(), expected, "{text}");
        }
        let older =
            |path: &Path, errors: &mut Errors| assert!(ip("FE80:0::1", path, errors).is_some());
        assert_eq!(said(older), None);
        assert!(
            ip_warning("FE80:0::1", &Path::root("x"))
                .is_some_and(|text| text.ends_with("(\"fe80::1\")"))
        );
    }

    #[test]
    fn networks_have_no_bits_of_hosts() {
        let table = [
            ("10.0.0.0/8", None),
            (
                "2001:DB8::/32",
                Some("must be in canonical form (\"2001:db8::/32\")"),
            ),
            (
                "10.0.0.0/08",
                Some("must not have leading 0s in IP or prefix length"),
            ),
            (
                "10.0.0.1/8",
                Some("must not have bits set beyond the prefix length"),
            ),
            (
                "::ffff:10.0.0.0/104",
                Some("must not have an IPv4-mapped IPv6 address"),
            ),
            ("10.0.0.0/33", Some(NO_CIDR)),
            ("10.0.0.0", Some(NO_CIDR)),
        ];
        for (text, expected) in table {
            let found = said(|path, errors| canonical_cidr(text, path, errors));
            assert_eq!(found.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn some_addresses_are_out_of_reach() {
        let table = [
            ("10.0.0.1", None),
            ("2001:db8::1", None),
            ("127.0.0.1", Some("loopback range")),
            ("169.254.1.1", Some("link-local range")),
            ("fe80::1", Some("link-local range")),
            ("224.0.0.5", Some("link-local multicast range")),
            ("0.0.0.0", Some("may not be unspecified")),
            ("10.0.0.01", Some("must not have leading 0s")),
            ("x", Some("must be a valid IP address")),
        ];
        for (address, expected) in table {
            let found = said(|path, errors| reachable_ip(address, path, errors));
            assert_eq!(found.is_some(), expected.is_some(), "{address}: {found:?}");
            assert!(
                found
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default()),
                "{address}"
            );
        }
    }
}
