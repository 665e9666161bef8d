//! The messages of a remote command session (KEP-4006): the first byte of each names its channel.
//!
//! The older protocols (k8s.io/apimachinery's `wsstream`) differ in two ways. A protocol with
//! base64 in its name has text messages, whose first character is the channel's digit and whose
//! rest is base64. A protocol before v4 reports an error as plain text, and sends nothing on
//! success.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use keelson_grpc::node::TerminalSize;
use keelson_grpc::node::exec_input::Input;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::link::{Gone, Link};

pub const STDIN: u8 = 0;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
pub const ERROR: u8 = 3;
pub const RESIZE: u8 = 4;
/// From v5 on: the sender closes the channel that the next byte names.
pub const CLOSE: u8 = 255;

/// The supported subprotocols, in order of preference. The last is for clients that offer none.
pub const PROTOCOLS: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
    "",
];

/// How messages look in one of the protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialect {
    base64: bool,
    /// The end of a command is a Status in JSON.
    statuses: bool,
}

impl Dialect {
    pub fn of(protocol: &str) -> Self {
        Self {
            base64: protocol.contains("base64"),
            statuses: protocol.starts_with("v4.") || protocol.starts_with("v5."),
        }
    }

    /// A client's message as the agent takes it; None for what means nothing.
    pub fn input(self, message: &Bytes) -> Option<Input> {
        if !self.base64 {
            return input(message);
        }
        let (digit, rest) = message.split_first()?;
        let data = STANDARD.decode(rest).ok()?;
        input(&framed(digit.checked_sub(b'0')?, &data))
    }

    pub async fn send(self, client: &mut Link, message: Bytes) -> Result<(), Gone> {
        match message.split_first() {
            Some((channel, data)) if self.base64 => {
                client
                    .output
                    .send(
                        framed(b'0' + channel, STANDARD.encode(data).as_bytes()),
                        true,
                    )
                    .await
            }
            _ => client.output.send(message, false).await,
        }
    }

    /// How a command ended, for the error channel; None where that is told by nothing.
    pub fn exit(self, code: i32) -> Option<Bytes> {
        let status = exit_status(code);
        if self.statuses {
            return Some(framed(ERROR, status.to_string().as_bytes()));
        }
        status["message"]
            .as_str()
            .map(|message| framed(ERROR, message.as_bytes()))
    }

    /// A session that failed instead of ending.
    pub fn failure(self, error: &StatusError) -> Bytes {
        let status = error.status();
        let text = if self.statuses {
            status.to_value().to_string()
        } else {
            status.message.clone()
        };
        framed(ERROR, text.as_bytes())
    }
}

fn input(message: &Bytes) -> Option<Input> {
    let channel = *message.first()?;
    let data = message.slice(1..);
    match channel {
        STDIN if data.is_empty() => None,
        STDIN => Some(Input::Stdin(data)),
        RESIZE => {
            let size: Value = serde_json::from_slice(&data).ok()?;
            let side = |name: &str| {
                size[name]
                    .as_u64()
                    .and_then(|side| u32::try_from(side).ok())
            };
            Some(Input::Resize(TerminalSize {
                width: side("Width")?,
                height: side("Height")?,
            }))
        }
        CLOSE if *data == [STDIN] => Some(Input::StdinClosed(true)),
        _ => None,
    }
}

pub fn framed(channel: u8, data: &[u8]) -> Bytes {
    let mut message = Vec::with_capacity(data.len() + 1);
    message.push(channel);
    message.extend_from_slice(data);
    message.into()
}

/// As clients read it from the error channel.
fn exit_status(code: i32) -> Value {
    if code == 0 {
        return json!({ "metadata": {}, "status": "Success" });
    }
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "reason": "NonZeroExitCode",
        "details": { "causes": [{ "reason": "ExitCode", "message": code.to_string() }] },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_find_their_channels() {
        let input = |message: &[u8]| super::input(&Bytes::copy_from_slice(message));
        assert_eq!(
            input(b"\0ls\n"),
            Some(Input::Stdin(Bytes::from_static(b"ls\n")))
        );
        assert_eq!(
            input(b"\x04{\"Width\":80,\"Height\":24}"),
            Some(Input::Resize(TerminalSize {
                width: 80,
                height: 24
            }))
        );
        assert_eq!(input(&[CLOSE, STDIN]), Some(Input::StdinClosed(true)));
        for meaningless in [&b""[..], b"\0", b"\x04nope", b"\x01x", &[CLOSE, STDOUT]] {
            assert_eq!(input(meaningless), None);
        }
    }

    #[test]
    fn older_protocols_have_their_own_ways() {
        let text = |text: &str| Bytes::from(text.to_owned());
        let stdin = Some(Input::Stdin(Bytes::from_static(b"ls\n")));
        let [newest, v4, v4_base64, first, first_base64, unnamed] = PROTOCOLS
            .iter()
            .map(|protocol| Dialect::of(protocol))
            .collect::<Vec<_>>()[..]
        else {
            panic!("six protocols")
        };
        for dialect in [newest, v4, first, unnamed] {
            assert_eq!(dialect.input(&text("\0ls\n")), stdin);
            assert_eq!(dialect.input(&text("0bHMK")), None);
        }
        for dialect in [v4_base64, first_base64] {
            assert_eq!(dialect.input(&text("0bHMK")), stdin);
            for meaningless in ["", "0?", "/bHMK"] {
                assert_eq!(dialect.input(&text(meaningless)), None, "{meaningless:?}");
            }
        }
        assert_eq!(unnamed, first);
        assert_eq!(first.exit(0), None, "success is silence");
        let failed = first.exit(3).expect("a message");
        assert_eq!(
            failed.as_ref(),
            b"\x03command terminated with non-zero exit code: exit status 3"
        );
        let error = StatusError::internal("the agent went");
        assert_eq!(
            first.failure(&error).slice(1..),
            error.status().message.as_bytes()
        );
    }

    #[test]
    fn an_exit_code_is_a_cause() {
        assert_eq!(exit_status(0)["status"], "Success");
        let failed = exit_status(3);
        assert_eq!(failed["reason"], "NonZeroExitCode");
        assert_eq!(
            failed["details"]["causes"][0],
            json!({"reason": "ExitCode", "message": "3"})
        );
        let message = Dialect::of("v5.channel.k8s.io").exit(3).expect("a message");
        assert_eq!(
            (
                message[0],
                serde_json::from_slice::<Value>(&message[1..]).ok()
            ),
            (ERROR, Some(failed))
        );
    }
}
