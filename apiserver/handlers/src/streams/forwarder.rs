//! The streams of a port-forward within a tunnel, as a pure part: frames and outputs in, what to
//! send where out.

use std::collections::HashMap;

use bytes::Bytes;
use keelson_grpc::node::PortForwardOutput;
use keelson_grpc::node::port_forward_input::{Input, Open};
use keelson_grpc::node::port_forward_output::Output;

use super::spdy::{self, Frame, PROTOCOL_ERROR, REFUSED};

/// Connections that one port-forward may have at a time.
const CONNECTIONS: usize = 1024;

/// What to send, to the client or to the agent for one of its connections.
#[derive(Debug, PartialEq)]
pub enum Action {
    Client(Bytes),
    Agent(u32, Input),
}

/// The connections of one port-forward. A connection's number is its data stream's.
#[derive(Default)]
pub struct Forwarder {
    replied: bool,
    /// Error streams that wait for their data stream, by request id.
    waiting: HashMap<String, u32>,
    /// Error streams by data stream.
    open: HashMap<u32, u32>,
}

impl Forwarder {
    pub fn frame(&mut self, frame: Frame) -> Vec<Action> {
        match frame {
            Frame::Open {
                stream, headers, ..
            } => self.open(stream, &headers),
            Frame::Data { stream, data, fin } => self.data(stream, data, fin),
            Frame::Reset { stream } => self.reset(stream),
            Frame::Ping { id } => vec![Action::Client(spdy::pong(id))],
            Frame::GoAway => Vec::new(),
        }
    }

    fn open(&mut self, stream: u32, headers: &[(String, String)]) -> Vec<Action> {
        let header = |name: &str| {
            headers
                .iter()
                .find(|(own, _)| own == name)
                .map_or("", |(_, value)| value.as_str())
        };
        let port = header("port").parse::<u16>().ok().filter(|port| *port > 0);
        let (Some(port), request) = (port, header("requestid").to_owned()) else {
            return vec![Action::Client(spdy::reset(stream, PROTOCOL_ERROR))];
        };
        match header("streamtype") {
            "error" if self.waiting.len() + self.open.len() < CONNECTIONS => {
                self.waiting.insert(request, stream);
                vec![self.reply(stream)]
            }
            "data" => match self.waiting.remove(&request) {
                Some(errors) => {
                    self.open.insert(stream, errors);
                    vec![
                        self.reply(stream),
                        Action::Agent(stream, Input::Open(Open { port: port.into() })),
                    ]
                }
                None => vec![Action::Client(spdy::reset(stream, PROTOCOL_ERROR))],
            },
            _ => vec![Action::Client(spdy::reset(stream, REFUSED))],
        }
    }

    fn reply(&mut self, stream: u32) -> Action {
        let is_first = !std::mem::replace(&mut self.replied, true);
        Action::Client(spdy::reply(stream, is_first))
    }

    fn data(&mut self, stream: u32, data: Bytes, fin: bool) -> Vec<Action> {
        // what comes on an error stream is only its end
        if !self.open.contains_key(&stream) {
            return Vec::new();
        }
        let mut actions = Vec::new();
        if !data.is_empty() {
            actions.push(Action::Agent(stream, Input::Data(data)));
        }
        if fin {
            actions.push(Action::Agent(stream, Input::Closed(true)));
        }
        actions
    }

    fn reset(&mut self, stream: u32) -> Vec<Action> {
        self.waiting.retain(|_, errors| *errors != stream);
        match self.open.remove(&stream) {
            Some(_) => vec![Action::Agent(stream, Input::Closed(true))],
            None => Vec::new(),
        }
    }

    pub fn output(&mut self, output: PortForwardOutput) -> Vec<Action> {
        let stream = output.connection;
        let Some(errors) = self.open.get(&stream).copied() else {
            return Vec::new();
        };
        match output.output {
            Some(Output::Data(data)) => vec![Action::Client(spdy::data(stream, &data, false))],
            Some(Output::Closed(_)) => {
                self.open.remove(&stream);
                vec![
                    Action::Client(spdy::fin(stream)),
                    Action::Client(spdy::fin(errors)),
                ]
            }
            Some(Output::Error(text)) => {
                self.open.remove(&stream);
                vec![
                    Action::Client(spdy::data(errors, text.as_bytes(), true)),
                    Action::Client(spdy::fin(stream)),
                ]
            }
            None => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opening(stream: u32, kind: &str) -> Frame {
        let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let headers = vec![
            header("streamtype", kind),
            header("port", "80"),
            header("requestid", "0"),
        ];
        Frame::Open {
            stream,
            headers,
            fin: false,
        }
    }

    fn from_agent(connection: u32, output: Output) -> PortForwardOutput {
        PortForwardOutput {
            connection,
            output: Some(output),
        }
    }

    #[test]
    fn a_connection_is_a_pair_of_streams() {
        let mut forwarder = Forwarder::default();
        assert_eq!(
            forwarder.frame(opening(1, "error")),
            [Action::Client(spdy::reply(1, true))]
        );
        assert_eq!(
            forwarder.frame(opening(3, "data")),
            [
                Action::Client(spdy::reply(3, false)),
                Action::Agent(3, Input::Open(Open { port: 80 }))
            ]
        );
        let data = Frame::Data {
            stream: 3,
            data: Bytes::from_static(b"GET"),
            fin: true,
        };
        assert_eq!(
            forwarder.frame(data),
            [
                Action::Agent(3, Input::Data(Bytes::from_static(b"GET"))),
                Action::Agent(3, Input::Closed(true))
            ]
        );
        assert_eq!(
            forwarder.output(from_agent(3, Output::Data(Bytes::from_static(b"200")))),
            [Action::Client(spdy::data(3, b"200", false))]
        );
        assert_eq!(
            forwarder.output(from_agent(3, Output::Closed(true))),
            [Action::Client(spdy::fin(3)), Action::Client(spdy::fin(1))]
        );
        assert_eq!(
            forwarder.output(from_agent(3, Output::Data(Bytes::from_static(b"late")))),
            []
        );
    }

    #[test]
    fn errors_go_to_the_error_stream() {
        let mut forwarder = Forwarder::default();
        forwarder.frame(opening(1, "error"));
        forwarder.frame(opening(3, "data"));
        assert_eq!(
            forwarder.output(from_agent(3, Output::Error("refused".to_owned()))),
            [
                Action::Client(spdy::data(1, b"refused", true)),
                Action::Client(spdy::fin(3))
            ]
        );
    }

    #[test]
    fn strays_are_refused() {
        let mut forwarder = Forwarder::default();
        assert_eq!(
            forwarder.frame(opening(3, "data")),
            [Action::Client(spdy::reset(3, PROTOCOL_ERROR))]
        );
        assert_eq!(
            forwarder.frame(opening(5, "other")),
            [Action::Client(spdy::reset(5, REFUSED))]
        );
        assert_eq!(
            forwarder.frame(Frame::Ping { id: 9 }),
            [Action::Client(spdy::pong(9))]
        );
        assert_eq!(
            forwarder.frame(Frame::Data {
                stream: 9,
                data: Bytes::new(),
                fin: true
            }),
            []
        );
        forwarder.frame(opening(7, "error"));
        forwarder.frame(opening(9, "data"));
        assert_eq!(
            forwarder.frame(Frame::Reset { stream: 9 }),
            [Action::Agent(9, Input::Closed(true))]
        );
    }
}
