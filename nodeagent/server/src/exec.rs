//! The streams of an exec or attach: the caller's input to the process, its output and exit code to
//! the caller.
//!
//! A command outlives its caller, as upstream: it may be a migration or a restore. What it writes
//! from then on is discarded.

use std::future::pending;
use std::time::Duration;

use futures::Stream;
use keelson_grpc::node::{ExecInput, ExecOutput, exec_input, exec_output};
use nodeagent_runtime::{Output, Resizer, Session, TerminalSize};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::quota::{Kind, Quota};

/// When a session ends with its input, what the process still says in this time is handed over.
const LAST_WORDS: Duration = Duration::from_secs(1);

type Stdin = Box<dyn tokio::io::AsyncWrite + Send + Unpin>;
type Sink = mpsc::Sender<Result<ExecOutput, Status>>;

/// What an exec has beyond an attach.
pub struct Command {
    pub namespace: String,
    pub quota: Quota,
    pub has_terminal: bool,
}

/// Runs until the process has ended and all it said was handed over, until the caller has gone, or,
/// where the session ends with its input, until the caller has ended that.
pub fn stream(
    session: Session,
    inputs: Streaming<ExecInput>,
    command: Option<Command>,
) -> impl Stream<Item = Result<ExecOutput, Status>> + Send {
    let (sink, outputs) = mpsc::channel(1);
    keelson_process::spawn(serve(session, inputs, command, sink));
    ReceiverStream::new(outputs)
}

async fn serve(
    mut session: Session,
    inputs: Streaming<ExecInput>,
    command: Option<Command>,
    sink: Sink,
) {
    let (mut stdin, resizer) = (session.stdin.take(), session.resizer());
    let (closed, closing) = oneshot::channel();
    // To close the input of a terminal would hang it up.
    let has_terminal = command.as_ref().is_some_and(|command| command.has_terminal);
    let feeding = async {
        feed(inputs, &mut stdin, resizer, closed).await;
        stdin.take_if(|_| !has_terminal);
        let _ = sink.send(Ok(ExecOutput { output: None })).await;
        pending().await
    };
    tokio::select! {
        () = relay(&mut session, closing, &sink) => return,
        () = feeding => {}
        () = sink.closed() => {}
    }
    stdin.take_if(|_| !has_terminal);
    let Some(Command {
        namespace, quota, ..
    }) = command
    else {
        return;
    };
    let Ok(_permit) = quota.take(&namespace, Kind::Detached) else {
        return tracing::warn!(
            namespace,
            "too many commands have outlived their clients, so one is killed"
        );
    };
    while session.output.recv().await.is_some() {}
    // Nobody is left to tell how it ended.
    let _ = session.wait().await;
}

/// Returns when the session is over. A caller that has gone is noticed by [`serve`].
async fn relay(session: &mut Session, closing: oneshot::Receiver<()>, sink: &Sink) {
    let ends_with_input = session.ends_with_input;
    let over = async move {
        if !ends_with_input || closing.await.is_err() {
            pending::<()>().await;
        }
        tokio::time::sleep(LAST_WORDS).await;
    };
    let running = async {
        while let Some(output) = session.output.recv().await {
            let output = match output {
                Output::Stdout(data) => exec_output::Output::Stdout(data),
                Output::Stderr(data) => exec_output::Output::Stderr(data),
            };
            let _ = sink
                .send(Ok(ExecOutput {
                    output: Some(output),
                }))
                .await;
        }
        session
            .wait()
            .await
            .map_err(|error| Status::internal(error.to_string()))
    };
    let code = tokio::select! {
        code = running => code,
        () = over => Ok(0),
    };
    let _ = sink
        .send(code.map(|code| ExecOutput {
            output: Some(exec_output::Output::ExitCode(code)),
        }))
        .await;
}

/// Forwards input and resizes in the caller's order, so that what is typed after a resize meets the
/// new size.
async fn feed(
    mut inputs: Streaming<ExecInput>,
    stdin: &mut Option<Stdin>,
    resizer: Resizer,
    closed: oneshot::Sender<()>,
) {
    let mut closed = Some(closed);
    while let Ok(Some(message)) = inputs.message().await {
        match message.input {
            Some(exec_input::Input::Stdin(data)) => {
                let Some(pipe) = stdin else { continue };
                let written = async {
                    pipe.write_all(&data).await?;
                    pipe.flush().await
                };
                if written.await.is_err() {
                    // The process has closed its input; what comes later has nowhere to go.
                    *stdin = None;
                }
            }
            Some(exec_input::Input::Resize(size)) => {
                let edge = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
                let size = TerminalSize {
                    width: edge(size.width),
                    height: edge(size.height),
                };
                if let Err(error) = resizer.resize(size).await {
                    tracing::debug!(%error, "cannot resize the terminal");
                }
            }
            Some(exec_input::Input::StdinClosed(true)) => {
                *stdin = None;
                // Nobody listens to it where the session goes on.
                let _ = closed.take().map(|closed| closed.send(()));
            }
            _ => {}
        }
    }
}
