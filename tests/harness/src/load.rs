//! Clients that connect again and again while a test does something, and count what fails.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{Result, eventually};

const PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
pub enum Attempt {
    /// A TCP handshake, given up after this time. What becomes of the connection afterwards does
    /// not count.
    Connect(Duration),
    /// `GET /`, which has to get 200.
    Request,
}

#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub succeeded: usize,
    pub failures: Vec<String>,
    /// The longest time between two attempts that succeeded.
    pub longest_gap: Duration,
}

pub struct Load {
    counts: Arc<Mutex<Counts>>,
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Attempt {
    pub fn make(self, target: SocketAddr) -> Result<()> {
        const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
        let mut stream = match self {
            Attempt::Connect(timeout) => {
                return match TcpStream::connect_timeout(&target, timeout) {
                    // Only an established connection is reset. A handshake that gets a reset is
                    // refused.
                    Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error.into()),
                    _ => Ok(()),
                };
            }
            Attempt::Request => TcpStream::connect_timeout(&target, REQUEST_TIMEOUT)?,
        };
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        if response.split(' ').nth(1) == Some("200") {
            Ok(())
        } else {
            Err(format!("response {response:?}").into())
        }
    }
}

impl Load {
    /// One client for each target, in the caller's network namespace. Counting begins when all
    /// targets respond.
    pub fn start(targets: &[SocketAddr], attempt: Attempt) -> Result<Load> {
        for target in targets {
            eventually(&format!("{target} responds"), || attempt.make(*target))?;
        }
        let (counts, is_stopped) = (
            Arc::<Mutex<Counts>>::default(),
            Arc::<AtomicBool>::default(),
        );
        let client = |&target: &SocketAddr| {
            let (counts, is_stopped) = (counts.clone(), is_stopped.clone());
            std::thread::spawn(move || {
                let mut last_success = Instant::now();
                while !is_stopped.load(Ordering::Relaxed) {
                    match (attempt.make(target), &mut *lock(&counts)) {
                        (Ok(()), counts) => {
                            counts.succeeded += 1;
                            counts.longest_gap = counts.longest_gap.max(last_success.elapsed());
                            last_success = Instant::now();
                        }
                        (Err(error), counts) => counts.failures.push(format!("{target}: {error}")),
                    }
                    std::thread::sleep(PAUSE);
                }
            })
        };
        Ok(Load {
            threads: targets.iter().map(client).collect(),
            counts,
            is_stopped,
        })
    }

    /// Waits until some more attempts have succeeded, and stops.
    pub fn finish(self) -> Result<Counts> {
        let enough = lock(&self.counts).succeeded + 20;
        eventually("the clients get responses", || {
            let counts = lock(&self.counts).clone();
            if counts.succeeded >= enough {
                Ok(counts)
            } else {
                Err(format!("{:?}", counts.failures.last()).into())
            }
        })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.threads
            .drain(..)
            .for_each(|thread| drop(thread.join()));
    }
}

fn lock(counts: &Mutex<Counts>) -> MutexGuard<'_, Counts> {
    counts.lock().unwrap_or_else(PoisonError::into_inner)
}
