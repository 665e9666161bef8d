//! The same delivery without anything of ours: what the kernel takes for it on this machine.
//!
//! One thread reads a message, syncs it to the disk, and writes it to half of the readers; another
//! writes to the other half. No TLS, no HTTP, no other process. Whoever reads is like the watchers
//! of [`super::rows::api::watch`].

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use keelson_harness::Result;
use mio::{Events, Interest, Poll, Token};

/// As long as an event of a small ConfigMap.
const MESSAGE: usize = 300;
/// Readers that are written to before others may run, as in the API server.
const GROUP: usize = 8;

/// Each message's time from its sending until it is read, for each of `readers`, with a pause after
/// each message. What is synced is a file in `directory`.
pub fn deliveries(
    directory: &Path,
    readers: usize,
    messages: usize,
    pause: Duration,
) -> Result<Vec<Duration>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let connect = || -> Result<(TcpStream, TcpStream)> {
        let ours = TcpStream::connect(listener.local_addr()?)?;
        let (theirs, _) = listener.accept()?;
        ours.set_nodelay(true)?;
        theirs.set_nodelay(true)?;
        Ok((ours, theirs))
    };
    let (mut sender, source) = connect()?;
    let mut poll = Poll::new()?;
    let (mut reading, mut written) = (Vec::new(), Vec::new());
    for reader in 0..readers {
        let (ours, theirs) = connect()?;
        ours.set_nonblocking(true)?;
        let mut ours = mio::net::TcpStream::from_std(ours);
        poll.registry()
            .register(&mut ours, Token(reader), Interest::READABLE)?;
        reading.push(ours);
        written.push(theirs);
    }
    // Its space is written once, so that a write changes nothing but data.
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(&vec![0; MESSAGE * messages])?;
    file.sync_all()?;
    let server = std::thread::spawn(move || serve(source, &file, written));

    let mut delays = Vec::with_capacity(readers * messages);
    let mut events = Events::with_capacity(readers);
    for _ in 0..messages {
        let sent = Instant::now();
        sender.write_all(&[1; MESSAGE])?;
        while let Some(left) = pause.checked_sub(sent.elapsed()) {
            poll.poll(&mut events, Some(left))?;
            for event in &events {
                reading[event.token().0].read_exact(&mut [0; MESSAGE])?;
                delays.push(sent.elapsed());
            }
        }
    }
    drop(sender);
    server.join().map_err(|_| "the bare server panicked")??;
    Ok(delays)
}

/// Until the sender ends.
fn serve(mut source: TcpStream, file: &File, mut readers: Vec<TcpStream>) -> std::io::Result<()> {
    let mut others = readers.split_off(readers.len() / 2);
    let (tell, told) = mpsc::channel::<[u8; MESSAGE]>();
    let second = std::thread::spawn(move || {
        told.iter()
            .try_for_each(|message| write(&mut others, &message))
    });
    let mut message = [0; MESSAGE];
    let mut offset = 0;
    while source.read_exact(&mut message).is_ok() {
        file.write_all_at(&message, offset)?;
        file.sync_data()?;
        offset += MESSAGE as u64;
        let _ = tell.send(message);
        write(&mut readers, &message)?;
    }
    drop(tell);
    second
        .join()
        .map_err(|_| std::io::Error::other("the second thread panicked"))?
}

fn write(readers: &mut [TcpStream], message: &[u8]) -> std::io::Result<()> {
    for group in readers.chunks_mut(GROUP) {
        group
            .iter_mut()
            .try_for_each(|reader| reader.write_all(message))?;
        std::thread::yield_now();
    }
    Ok(())
}
