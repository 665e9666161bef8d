//! A way to a server on which every connection breaks.

use std::io::{Read as _, copy};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::spawn;

use super::Result;

/// Listens until it is dropped.
pub struct Brittle {
    address: String,
    is_over: Arc<AtomicBool>,
}

impl Brittle {
    /// Each connection to `address` leads to `server`, and ends when that has sent so many bytes.
    pub fn start(address: &str, server: &str, bytes: u64) -> Result<Brittle> {
        let (listener, server) = (TcpListener::bind(address)?, server.to_owned());
        let brittle = Brittle {
            address: address.to_owned(),
            is_over: Arc::default(),
        };
        let is_over = brittle.is_over.clone();
        spawn(move || {
            for near in listener
                .incoming()
                .flatten()
                .take_while(|_| !is_over.load(Ordering::Acquire))
            {
                let Ok(far) = TcpStream::connect(&server) else {
                    continue;
                };
                let (near, far) = (Arc::new(near), Arc::new(far));
                for (from, to, limit) in [(near.clone(), far.clone(), u64::MAX), (far, near, bytes)]
                {
                    spawn(move || {
                        let _ = copy(&mut (&*from).take(limit), &mut &*to);
                        to.shutdown(Shutdown::Both)
                    });
                }
            }
        });
        Ok(brittle)
    }
}

impl Drop for Brittle {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Release);
        // Wakes the listener.
        let _ = TcpStream::connect(&self.address);
    }
}
