//! What rules do with the packets that they match.

use std::net::IpAddr;
use std::time::Duration;

use crate::fields::Field;
use crate::rule::{REGISTER, Rule};
use crate::wire::Attributes;
use crate::{Data, DataType, Set, Verdict};

const VERDICT: u32 = 0;

impl Rule {
    pub fn verdict(self, verdict: Verdict) -> Rule {
        let data = Attributes::default().nested(2, verdict.attributes());
        self.push(
            "immediate",
            Attributes::default().number(1, VERDICT).nested(2, data),
        )
    }

    /// The verdict that a map has for the packet; goes on with the next rule where it has none.
    pub fn verdict_by(self, fields: &[Field], map: &Set) -> Rule {
        let lookup = Attributes::default()
            .text(1, &map.name)
            .number(2, REGISTER)
            .number(3, VERDICT);
        self.load(fields).push("lookup", lookup)
    }

    pub fn counter(self) -> Rule {
        self.push("counter", Attributes::default().long(1, 0).long(2, 0))
    }

    /// Conntrack does not see the packet. Only in chains that come before it, at
    /// [`priority::RAW`](crate::priority::RAW).
    pub fn notrack(self) -> Rule {
        self.push("notrack", Attributes::default())
    }

    pub fn log(self, prefix: &str) -> Rule {
        self.push("log", Attributes::default().text(2, prefix))
    }

    /// Sets `bits` of a mark (`meta::MARK`, `ct::MARK`) and leaves the others as they are.
    pub fn set_bits(self, mark: Field, bits: u32) -> Rule {
        self.load(&[mark])
            .mask(&(!bits).to_ne_bytes(), &bits.to_ne_bytes())
            .store(mark)
    }

    pub fn clear_bits(self, mark: Field, bits: u32) -> Rule {
        self.load(&[mark])
            .mask(&(!bits).to_ne_bytes(), &[0; 4])
            .store(mark)
    }

    /// Writes a value into the packet, its metadata or its connection. Checksums of IP and above
    /// are not mended.
    pub fn set(self, field: Field, value: impl Into<Data>) -> Rule {
        self.immediate(REGISTER, &value.into(), field.length())
            .store(field)
    }

    /// Writes `th::SPORT` or `th::DPORT` of a TCP or UDP packet and mends its checksum, without
    /// conntrack. The rule has to have matched `protocol` before.
    pub fn set_port(self, protocol: u8, port: Field, value: u16) -> Rule {
        /// `NFT_PAYLOAD_CSUM_INET`
        const INTERNET_CHECKSUM: u32 = 1;
        let Field::Payload {
            base,
            offset,
            length,
        } = port
        else {
            return self.set(port, value);
        };
        let checksum_offset = if protocol == libc::IPPROTO_TCP as u8 {
            16
        } else {
            6
        };
        let list = Attributes::default()
            .number(5, REGISTER)
            .number(2, base as u32)
            .number(3, offset)
            .number(4, length);
        let list = list
            .number(6, INTERNET_CHECKSUM)
            .number(7, checksum_offset)
            .number(8, 0);
        self.immediate(REGISTER, &value.into(), port.length())
            .push("payload", list)
    }

    fn store(self, field: Field) -> Rule {
        let list = Attributes::default();
        match field {
            Field::Payload {
                base,
                offset,
                length,
            } => {
                let list = list
                    .number(5, REGISTER)
                    .number(2, base as u32)
                    .number(3, offset)
                    .number(4, length);
                self.push("payload", list.number(6, 0).number(7, 0).number(8, 0))
            }
            Field::Meta { key, .. } => self.push("meta", list.number(2, key).number(3, REGISTER)),
            Field::Connection { key, .. } => {
                self.push("ct", list.number(2, key).number(4, REGISTER))
            }
            // These are results and not locations; the kernel refuses the rule.
            Field::Route { .. } | Field::Random { .. } | Field::Hash { .. } => {
                self.push("meta", list)
            }
        }
    }

    /// Gives the connection another source.
    pub fn snat(self, address: IpAddr) -> Rule {
        const SOURCE: u32 = 0;
        self.translate(SOURCE, address, None)
    }

    fn translate(self, kind: u32, address: IpAddr, port: Option<u16>) -> Rule {
        let data = Data::from(address);
        let length = data.as_bytes().len();
        let port_register = REGISTER + length as u32 / 4;
        let rule = self.immediate(REGISTER, &data, length);
        let rule = match port {
            Some(port) => rule.immediate(port_register, &port.into(), 2),
            None => rule,
        };
        rule.push("nat", translation(kind, address.is_ipv6(), port.is_some()))
    }

    /// Sends the connection to the address that a map has for it, with a port if the map has ports;
    /// goes on with the next rule where it has none.
    pub fn dnat_by(self, fields: &[Field], map: &Set) -> Rule {
        let lookup = Attributes::default()
            .text(1, &map.name)
            .number(2, REGISTER)
            .number(3, REGISTER);
        let types = map.value_types();
        let nat = translation(
            1,
            types.contains(&DataType::Ipv6Address),
            types.contains(&DataType::Port),
        );
        self.load(fields).push("lookup", lookup).push("nat", nat)
    }

    /// Gives the connection the address of the interface that it leaves by, and a port that nobody
    /// can guess.
    pub fn masquerade(self) -> Rule {
        const FULLY_RANDOM: u32 = 0x10;
        self.push("masq", Attributes::default().number(1, FULLY_RANDOM))
    }

    /// Puts an element into a dynamic set, or makes it young again. `value` is for maps.
    pub fn update(self, set: &Set, key: &[Field], value: &[Field], timeout: Duration) -> Rule {
        const UPDATE: u32 = 1;
        let value_register = REGISTER
            + key
                .iter()
                .map(|field| field.length().div_ceil(4) as u32)
                .sum::<u32>();
        let fields: Vec<Field> = key.iter().chain(value).copied().collect();
        let mut list = Attributes::default()
            .text(1, &set.name)
            .number(3, UPDATE)
            .number(4, REGISTER);
        if !value.is_empty() {
            list = list.number(5, value_register);
        }
        if !timeout.is_zero() {
            list = list.long(6, timeout.as_millis() as u64);
        }
        self.load(&fields).push("dynset", list)
    }
}

fn translation(kind: u32, ipv6: bool, port: bool) -> Attributes {
    let family = if ipv6 {
        libc::NFPROTO_IPV6
    } else {
        libc::NFPROTO_IPV4
    };
    let list = Attributes::default()
        .number(1, kind)
        .number(2, family as u32)
        .number(3, REGISTER);
    if port {
        list.number(5, REGISTER + if ipv6 { 4 } else { 1 })
    } else {
        list
    }
}
