//! Functions of IP addresses and networks.

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;
use crate::value::net::{Cidr, Ip};

pub(super) const TABLE: &[Row] = &[
    (
        "ip",
        ip,
        &[
            ("string_to_ip", "string -> net.IP"),
            ("cidr_ip", ".net.CIDR -> net.IP"),
        ],
    ),
    (
        "family",
        |it| with(it, |ip| Value::Int(if ip.0.is_ipv4() { 4 } else { 6 })),
        &[("ip_family", ".net.IP -> int")],
    ),
    (
        "ip.isCanonical",
        |it| {
            let written = text(&it[0])?;
            Ok(Value::Bool(Ip::parse(written)?.to_string() == written))
        },
        &[("ip_is_canonical", "string -> bool")],
    ),
    (
        "isUnspecified",
        |it| with(it, |ip| Value::Bool(ip.0.is_unspecified())),
        &[("ip_is_unspecified", ".net.IP -> bool")],
    ),
    (
        "isLoopback",
        |it| with(it, |ip| Value::Bool(ip.0.is_loopback())),
        &[("ip_is_loopback", ".net.IP -> bool")],
    ),
    (
        "isLinkLocalMulticast",
        |it| with(it, |ip| Value::Bool(ip.is_link_local_multicast())),
        &[("ip_is_link_local_multicast", ".net.IP -> bool")],
    ),
    (
        "isLinkLocalUnicast",
        |it| with(it, |ip| Value::Bool(ip.is_link_local())),
        &[("ip_is_link_local_unicast", ".net.IP -> bool")],
    ),
    (
        "isGlobalUnicast",
        |it| with(it, |ip| Value::Bool(ip.is_global_unicast())),
        &[("ip_is_global_unicast", ".net.IP -> bool")],
    ),
    (
        "isIP",
        |it| Ok(Value::Bool(Ip::parse(text(&it[0])?).is_ok())),
        &[("is_ip", "string -> bool")],
    ),
    (
        "cidr",
        |it| Cidr::parse(text(&it[0])?).map(Value::Cidr),
        &[("string_to_cidr", "string -> net.CIDR")],
    ),
    (
        "isCIDR",
        |it| Ok(Value::Bool(Cidr::parse(text(&it[0])?).is_ok())),
        &[("is_cidr", "string -> bool")],
    ),
    (
        "containsIP",
        contains_ip,
        &[
            ("cidr_contains_ip_string", ".net.CIDR string -> bool"),
            ("cidr_contains_ip_ip", ".net.CIDR net.IP -> bool"),
        ],
    ),
    (
        "containsCIDR",
        contains_cidr,
        &[
            ("cidr_contains_cidr_string", ".net.CIDR string -> bool"),
            ("cidr_contains_cidr", ".net.CIDR net.CIDR -> bool"),
        ],
    ),
    (
        "prefixLength",
        |it| Ok(Value::Int(cidr(&it[0])?.length.into())),
        &[("cidr_prefix_length", ".net.CIDR -> int")],
    ),
    (
        "masked",
        |it| Ok(Value::Cidr(cidr(&it[0])?.masked())),
        &[("cidr_masked", ".net.CIDR -> net.CIDR")],
    ),
];

type Result<T> = std::result::Result<T, Error>;

fn cidr(value: &Value<'_>) -> Result<Cidr> {
    match value {
        Value::Cidr(cidr) => Ok(*cidr),
        _ => Err(Error::NoOverload),
    }
}

fn ip<'a>(it: &[Value<'a>]) -> Result<Value<'a>> {
    match &it[0] {
        Value::Cidr(cidr) => Ok(Value::Ip(cidr.address)),
        value => Ip::parse(text(value)?).map(Value::Ip),
    }
}

fn with<'a>(it: &[Value<'a>], result: fn(Ip) -> Value<'a>) -> Result<Value<'a>> {
    match it {
        [Value::Ip(ip)] => Ok(result(*ip)),
        _ => Err(Error::NoOverload),
    }
}

fn contains_ip<'a>(it: &[Value<'a>]) -> Result<Value<'a>> {
    let ip = match &it[1] {
        Value::Ip(ip) => *ip,
        value => Ip::parse(text(value)?)?,
    };
    Ok(Value::Bool(cidr(&it[0])?.contains(ip)))
}

fn contains_cidr<'a>(it: &[Value<'a>]) -> Result<Value<'a>> {
    let (one, other) = (
        cidr(&it[0])?,
        if let Value::Cidr(other) = &it[1] {
            *other
        } else {
            Cidr::parse(text(&it[1])?)?
        },
    );
    Ok(Value::Bool(
        one.length <= other.length && one.contains(other.address),
    ))
}
