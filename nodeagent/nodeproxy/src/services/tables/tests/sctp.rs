//! SCTP without a kernel that speaks it: packets of which only what the tables read is real.

use std::net::UdpSocket;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

const HEADER: usize = 12;

/// Sends whole packets and gets every packet of SCTP, its IP header before it.
pub fn raw() -> UdpSocket {
    let socket = socket(
        AddressFamily::Inet,
        SockType::Raw,
        SockFlag::empty(),
        SockProtocol::Sctp,
    );
    let socket = UdpSocket::from(socket.expect("a raw socket"));
    socket
        .set_read_timeout(Some(Duration::from_secs(5)))
        .expect("a timeout");
    socket
}

/// The packet that opens an association (RFC 9260, section 3.3.2).
pub fn opening(from: u16, to: u16) -> Vec<u8> {
    let ports = [from, to].map(u16::to_be_bytes).concat();
    let chunk = [1, 0, 0, 20, 0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1];
    let mut packet = [&ports[..], &[0; HEADER - 4], &chunk].concat();
    // The kernel ignores a packet with a wrong checksum.
    let sum = checksum(&packet);
    packet[8..HEADER].copy_from_slice(&sum.to_le_bytes());
    packet
}

/// The ports of the next packet.
pub fn ports(socket: &UdpSocket) -> (u16, u16) {
    let mut packet = [0; 200];
    socket.recv(&mut packet).expect("a packet");
    let at = usize::from(packet[0] & 0xf) * 4;
    let port = |at: usize| u16::from_be_bytes([packet[at], packet[at + 1]]);
    (port(at), port(at + 2))
}

/// CRC32c.
fn checksum(bytes: &[u8]) -> u32 {
    let bit = |sum: u32, _| {
        if sum & 1 == 1 {
            sum >> 1 ^ 0x82f6_3b78
        } else {
            sum >> 1
        }
    };
    !bytes
        .iter()
        .fold(!0, |sum, byte| (0..8).fold(sum ^ u32::from(*byte), bit))
}
