//! What keys and values are made of.

/// What a part of a key or a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataType {
    Ipv4Address,
    Ipv6Address,
    EtherAddress,
    /// TCP, UDP and so on.
    Protocol,
    Port,
    Mark,
    /// The name of a network interface.
    Interface,
    /// What [`random`](crate::fields::random) gives.
    Random,
}

impl DataType {
    /// Returns the number that `nft` uses for this type, which the kernel stores on its behalf, and
    /// the type's length in bytes.
    pub fn number_and_length(self) -> (u32, usize) {
        match self {
            DataType::Random => (4, 4),
            DataType::Ipv4Address => (7, 4),
            DataType::Ipv6Address => (8, 16),
            DataType::EtherAddress => (9, 6),
            DataType::Protocol => (12, 1),
            DataType::Port => (13, 2),
            DataType::Mark => (19, 4),
            DataType::Interface => (41, 16),
        }
    }

    /// Returns true if values of this type are in host byte order, not network byte order.
    pub fn is_host_endian(self) -> bool {
        matches!(
            self,
            DataType::Interface | DataType::Mark | DataType::Random
        )
    }
}

/// The type number and the length of parts side by side. A lone value has its own length.
pub fn concatenated(parts: &[DataType]) -> (u32, usize) {
    match parts {
        [part] => part.number_and_length(),
        _ => parts.iter().fold((0, 0), |(kind, total), part| {
            let (number, length) = part.number_and_length();
            (kind << 6 | number, total + length.next_multiple_of(4))
        }),
    }
}
