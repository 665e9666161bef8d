//! Port-forward over the channels of a WebSocket (`v4.channel.k8s.io`), as client libraries other
//! than Go's have it: the first byte of a message names its channel. Port n of the request has
//! channel 2n for data and 2n+1 for errors, and each begins with the port's number, in two bytes of
//! which the lower comes first.

use std::collections::HashSet;

use bytes::Bytes;
use keelson_grpc::node::PortForwardOutput;
use keelson_grpc::node::port_forward_input::{Input, Open};
use keelson_grpc::node::port_forward_output::Output;

use super::forwarder::Action;
use super::session::framed;

/// One connection to each port, whose number among the agent's connections is its index here.
pub struct Channels {
    ports: Vec<u16>,
    ended: HashSet<u32>,
}

impl Channels {
    /// At most 127 ports.
    pub fn new(ports: Vec<u16>) -> Self {
        Self {
            ports,
            ended: HashSet::new(),
        }
    }

    pub fn begin(&self) -> Vec<Action> {
        let of_port = |(index, port): (u8, &u16)| {
            let number = port.to_le_bytes();
            [
                Action::Client(framed(2 * index, &number)),
                Action::Client(framed(2 * index + 1, &number)),
                Action::Agent(
                    index.into(),
                    Input::Open(Open {
                        port: (*port).into(),
                    }),
                ),
            ]
        };
        (0..).zip(&self.ports).flat_map(of_port).collect()
    }

    pub fn message(&self, message: &Bytes) -> Vec<Action> {
        let Some(channel) = message.first() else {
            return Vec::new();
        };
        let connection = u32::from(channel / 2);
        let is_open =
            usize::from(channel / 2) < self.ports.len() && !self.ended.contains(&connection);
        // Nobody has anything to say on a channel for errors.
        if channel % 2 == 1 || !is_open || message.len() == 1 {
            return Vec::new();
        }
        vec![Action::Agent(connection, Input::Data(message.slice(1..)))]
    }

    pub fn output(&mut self, output: PortForwardOutput) -> Vec<Action> {
        let connection = output.connection;
        let Some(data) = u8::try_from(connection)
            .ok()
            .and_then(|index| index.checked_mul(2))
        else {
            return Vec::new();
        };
        match output.output {
            Some(Output::Data(bytes)) => vec![Action::Client(framed(data, &bytes))],
            Some(Output::Error(text)) => {
                self.ended.insert(connection);
                vec![Action::Client(framed(data + 1, text.as_bytes()))]
            }
            Some(Output::Closed(_)) => {
                self.ended.insert(connection);
                Vec::new()
            }
            None => Vec::new(),
        }
    }

    pub fn are_over(&self) -> bool {
        self.ended.len() == self.ports.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_has_two_channels() {
        let mut channels = Channels::new(vec![80, 443]);
        let client = |message: &'static [u8]| Action::Client(Bytes::from_static(message));
        let open = |connection, port| Action::Agent(connection, Input::Open(Open { port }));
        let begin = [
            client(b"\0\x50\0"),
            client(b"\x01\x50\0"),
            open(0, 80),
            client(b"\x02\xbb\x01"),
            client(b"\x03\xbb\x01"),
            open(1, 443),
        ];
        assert_eq!(channels.begin(), begin);

        let said = |channels: &Channels, message: &'static [u8]| {
            channels.message(&Bytes::from_static(message))
        };
        assert_eq!(
            said(&channels, b"\x02GET"),
            [Action::Agent(1, Input::Data(Bytes::from_static(b"GET")))]
        );
        for meaningless in [&b""[..], b"\0", b"\x01x", b"\x04x"] {
            assert_eq!(said(&channels, meaningless), []);
        }

        let response = |connection, output| PortForwardOutput {
            connection,
            output: Some(output),
        };
        assert_eq!(
            channels.output(response(1, Output::Data(Bytes::from_static(b"200")))),
            [client(b"\x02200")]
        );
        assert_eq!(channels.output(response(1, Output::Closed(true))), []);
        assert!(!channels.are_over() && said(&channels, b"\x02late").is_empty());
        assert_eq!(
            channels.output(response(0, Output::Error("refused".to_owned()))),
            [client(b"\x01refused")]
        );
        assert!(channels.are_over());
    }
}
