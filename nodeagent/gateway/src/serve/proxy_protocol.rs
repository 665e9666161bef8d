//! HAProxy's PROXY protocol, by which a load balancer of TCP names its client before the client's
//! first byte.

use std::net::IpAddr;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const MAX_LINE_LENGTH: usize = 107;

/// Reads the header of either version, and nothing beyond it. It is `own` where the load balancer
/// speaks for itself, as in a health check. None if the connection does not begin with a header.
pub async fn read(stream: &mut TcpStream, own: IpAddr) -> Option<IpAddr> {
    // No header is shorter.
    let mut header = vec![0; 15];
    stream.read_exact(&mut header).await.ok()?;
    if header.starts_with(SIGNATURE) {
        let mut rest =
            vec![0; u16::from_be_bytes([header[14], stream.read_u8().await.ok()?]).into()];
        stream.read_exact(&mut rest).await.ok()?;
        return of_version_2(header[12], header[13], &rest, own);
    }
    while header.starts_with(b"PROXY ")
        && !header.ends_with(b"\n")
        && header.len() < MAX_LINE_LENGTH
    {
        let piece = &mut [0; MAX_LINE_LENGTH][header.len()..];
        let count = stream.peek(piece).await.ok()?;
        let count = piece[..count]
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(count.max(1), |at| at + 1);
        stream.read_exact(&mut piece[..count]).await.ok()?;
        header.extend(&piece[..count]);
    }
    of_version_1(str::from_utf8(&header).ok()?, own)
}

fn of_version_1(line: &str, own: IpAddr) -> Option<IpAddr> {
    match Vec::from_iter(line.strip_suffix("\r\n")?.split(' '))[..] {
        ["PROXY", "UNKNOWN", ..] => Some(own),
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => {
            Some(client.parse::<IpAddr>().ok()?.to_canonical())
        }
        _ => None,
    }
}

fn of_version_2(command: u8, family: u8, addresses: &[u8], own: IpAddr) -> Option<IpAddr> {
    match (command, family >> 4) {
        (0x21, 1) if addresses.len() >= 12 => Some(IpAddr::from(*addresses.first_chunk::<4>()?)),
        (0x21, 2) if addresses.len() >= 36 => {
            Some(IpAddr::from(*addresses.first_chunk::<16>()?).to_canonical())
        }
        // LOCAL, or a client without an IP address.
        (0x20, _) | (0x21, 0 | 3) => Some(own),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_client_is_only_what_a_whole_header_names(
            line in r"(PROXY )?(TCP4 |TCP6 |UNKNOWN)?(192\.0\.2\.7 |1 |é| ){0,5}2?(\r\n)?",
            (command, family, length) in (0x1f..0x23u8, 0..0x50u8, 0..40usize),
        ) {
            let own = IpAddr::from([127, 0, 0, 1]);
            assert!(of_version_1(&line, own).is_none_or(|it| it == own || line.contains(&format!(" {it} "))));
            let named = of_version_2(command, family, &vec![7; length], own).filter(|it| *it != own);
            assert!(named.is_none_or(|it| command == 0x21 && length >= if it.is_ipv4() { 12 } else { 36 }));
        }
    }
}
