//! A remote command over SPDY, where each channel is a stream. It is made to look like one over a
//! WebSocket, where the first byte of a message names the channel.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream, StreamExt};
use tokio::{sync::mpsc, time::timeout};

use super::frame::{self, Frame, Reader};
use super::upgrade::Upgraded;
use crate::streams::link::{Gone, Link, Output};
use crate::streams::session::{CLOSE, RESIZE, STDIN, framed};

pub const PROTOCOLS: &[&str] = &[
    "v4.channel.k8s.io",
    "v3.channel.k8s.io",
    "v2.channel.k8s.io",
];
/// What the header `streamType` calls the channels, by their numbers.
const TYPES: [&str; 5] = ["stdin", "stdout", "stderr", "error", "resize"];
/// So long a client may take to open its streams, and to go when it has heard the end.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The stream of each channel.
type Streams = [Option<u32>; TYPES.len()];

/// Waits until the client has opened the channels that are `wanted`. None: it did not.
pub async fn open(connection: Upgraded, wanted: [bool; TYPES.len()]) -> Option<Link> {
    let mut reading = Reading {
        connection,
        reader: Reader::new(),
        streams: Streams::default(),
    };
    let opening = async {
        while wanted
            .iter()
            .zip(reading.streams)
            .any(|(is_wanted, stream)| *is_wanted && stream.is_none())
        {
            reading.step().await?;
        }
        Some(())
    };
    timeout(TIMEOUT, opening).await.ok()??;
    let output = Box::new(Writing {
        frames: reading.connection.frames.clone(),
        streams: reading.streams,
    });
    let input = stream::unfold(reading, |mut reading| async move {
        Some((reading.step().await?, reading))
    });
    Some(Link {
        input: input.flat_map(stream::iter).fuse().boxed_local(),
        output,
    })
}

struct Reading {
    connection: Upgraded,
    reader: Reader,
    streams: Streams,
}

impl Reading {
    /// Takes one frame, and returns the messages that it comes to. None: the client has gone, or
    /// makes no sense.
    async fn step(&mut self) -> Option<Vec<Bytes>> {
        let frame = loop {
            match self.reader.next().ok()? {
                Some(frame) => break frame,
                None => self.reader.push(&self.connection.input.next().await?),
            }
        };
        let response = match frame {
            Frame::Data { stream, data, fin } => return Some(self.messages(stream, &data, fin)),
            Frame::Reset { stream } => return Some(self.messages(stream, &[], true)),
            Frame::GoAway => return None,
            Frame::Open {
                stream, headers, ..
            } => self.opened(stream, &headers),
            Frame::Ping { id } => frame::pong(id),
        };
        // A client that has gone may have sent more before it went.
        let _ = mpsc::Sender::send(&self.connection.frames, response).await;
        Some(Vec::new())
    }

    fn opened(&mut self, stream: u32, headers: &[(String, String)]) -> Bytes {
        let named = headers.iter().find(|(name, _)| name == "streamtype");
        let channel = named.and_then(|(_, named)| TYPES.iter().position(|known| known == named));
        let Some(channel) = channel.filter(|channel| self.streams[*channel].is_none()) else {
            return frame::reset(stream, frame::REFUSED);
        };
        let is_first = self.streams == Streams::default();
        self.streams[channel] = Some(stream);
        frame::reply(stream, is_first)
    }

    fn messages(&self, stream: u32, data: &[u8], is_last: bool) -> Vec<Bytes> {
        let channel = [STDIN, RESIZE]
            .into_iter()
            .find(|channel| self.streams[usize::from(*channel)] == Some(stream));
        let Some(channel) = channel else {
            return Vec::new();
        };
        [framed(channel, data)]
            .into_iter()
            .chain(is_last.then(|| framed(CLOSE, &[channel])))
            .collect()
    }
}

struct Writing {
    frames: mpsc::Sender<Bytes>,
    streams: Streams,
}

#[async_trait(?Send)]
impl Output for Writing {
    async fn send(&mut self, message: Bytes, _is_text: bool) -> Result<(), Gone> {
        let Some((channel, data)) = message.split_first().filter(|(_, data)| !data.is_empty())
        else {
            return Ok(());
        };
        let Some(Some(stream)) = self.streams.get(usize::from(*channel)) else {
            return Ok(());
        };
        Output::send(&mut self.frames, frame::data(*stream, data, false), false).await
    }

    async fn close(self: Box<Self>, input: LocalBoxStream<'static, Bytes>, _failure: Option<&str>) {
        let ends: Vec<u8> = self
            .streams
            .into_iter()
            .flatten()
            .flat_map(frame::fin)
            .collect();
        if mpsc::Sender::send(&self.frames, ends.into()).await.is_ok() {
            // To close with input unread would reset the connection, and the client would lose the
            // end of the output.
            let _ = timeout(TIMEOUT, input.count()).await;
        }
    }
}
