//! Clients outside the cluster, which write rows and read the page all the time, and remember what
//! was acknowledged.

use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use keelson_harness::{Result, eventually, exchange};

use crate::scenarios::sites::WORD;

const TIMEOUT: Duration = Duration::from_secs(3);
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Row {
    pub id: String,
    pub acknowledged: Instant,
}

#[derive(Default)]
struct Record {
    rows: Vec<Row>,
    /// A command has said that it discards the rows from this time on.
    discarded_from: Option<Instant>,
    entrances: Vec<Entrance>,
}

struct Entrance {
    address: String,
    /// When the last request was sent that has succeeded here.
    served: Option<Instant>,
    last_error: String,
}

/// The clients stop when this is dropped.
#[derive(Default)]
pub struct Clients(Arc<Mutex<Record>>);

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Clients {
    /// Starts one client for each address, in the network namespace of this thread.
    pub fn start(addresses: Vec<String>) -> Clients {
        let clients = Clients::default();
        for (index, address) in addresses.into_iter().enumerate() {
            lock(&clients.0).entrances.push(Entrance {
                address: address.clone(),
                served: None,
                last_error: String::new(),
            });
            let record = Arc::downgrade(&clients.0);
            std::thread::spawn(move || keep_writing(&record, index, &address));
        }
        clients
    }

    /// Waits until each address has taken a new row.
    pub fn are_served(&self) -> Result<()> {
        let since = Some(Instant::now());
        eventually("the clients are served", || {
            match lock(&self.0).entrances.iter().find(|it| it.served < since) {
                Some(entrance) => {
                    Err(format!("{}: {}", entrance.address, entrance.last_error).into())
                }
                None => Ok(()),
            }
        })
    }

    pub fn acknowledged(&self) -> Vec<Row> {
        lock(&self.0).rows.clone()
    }

    pub fn announce_loss_from(&self, time: Instant) {
        lock(&self.0).discarded_from = Some(time);
    }

    pub fn take_announced_loss(&self) -> Option<Instant> {
        lock(&self.0).discarded_from.take()
    }

    /// Later checks no longer ask for these rows.
    pub fn forget(&self, lost: &[Row]) {
        lock(&self.0)
            .rows
            .retain(|row| lost.iter().all(|other| other.id != row.id));
    }
}

fn keep_writing(record: &Weak<Mutex<Record>>, index: usize, address: &str) {
    for number in 0.. {
        let (id, sent) = (format!("{WORD}-{index}-{number}-"), Instant::now());
        let written = request(address, &format!("/cgi-bin/write?{id}"), "stored");
        let row = written.is_ok().then(|| Row {
            id,
            acknowledged: Instant::now(),
        });
        // Only the gateways serve the page.
        let outcome = written.and(if address.ends_with(":80") {
            request(address, &format!("/?{WORD}"), WORD)
        } else {
            Ok(())
        });
        let Some(record) = record.upgrade() else {
            return;
        };
        let mut record = lock(&record);
        record.rows.extend(row);
        match outcome {
            Ok(()) => record.entrances[index].served = Some(sent),
            Err(error) => record.entrances[index].last_error = error.to_string(),
        }
        drop(record);
        std::thread::sleep(PERIOD);
    }
}

fn request(address: &str, target: &str, expected: &str) -> Result<()> {
    let stream = TcpStream::connect_timeout(&address.parse()?, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let reply = exchange(stream, "GET", target, &[("Host", "shop.example")], &[])?;
    if reply.body.starts_with(expected.as_bytes()) {
        Ok(())
    } else {
        Err(format!("{target} gets {}", reply.code).into())
    }
}
