//! Takes snapshots, in a copier. The agent sends it one frame with the [`Order`]s, and gets a
//! [`Reply`].

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use jiff::Timestamp;
use keelson_volumes::copier::frame;
use serde::{Deserialize, Serialize};
use xattr::FileExt as _;

use super::images::{Images, Slot};
use super::mirror::{self, Mirror};
use crate::agent::{Request, ask};

/// The first argument that makes the agent's binary take snapshots.
pub const ARGUMENT: &str = "snapshot-volumes";
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The attribute of a snapshot's file that has its [`Facts`].
const FACTS: &str = "user.keelson.snapshot";

#[derive(Serialize, Deserialize)]
pub struct Order {
    pub volume: String,
    pub capacity: u64,
    pub id: String,
}

/// The copier's reply: for how long the pods were paused, or the text of an error.
pub type Reply = Result<Duration, String>;

#[derive(Serialize, Deserialize)]
pub struct Facts {
    pub time: Timestamp,
    pub capacity: u64,
}

impl Facts {
    pub(crate) fn write(&self, snapshot: &std::fs::File) -> io::Result<()> {
        snapshot.set_xattr(FACTS, &serde_json::to_vec(self)?)
    }
}

/// Returns a snapshot's time and capacity, or `None` if the node has no such snapshot.
pub fn facts(images: &Images, id: &str) -> io::Result<Option<Facts>> {
    let Some((file, _)) = images.find(&Slot::Snapshot(id.to_owned()))? else {
        return Ok(None);
    };
    Ok(Some(serde_json::from_slice(
        &file.get_xattr(FACTS)?.unwrap_or_default(),
    )?))
}

pub(crate) fn serve(images: &Images, peer: UnixStream, agent: &UnixStream) -> io::Result<()> {
    let (orders, _): (Vec<Order>, _) = frame::read(&peer)?;
    let reply: Reply = take(images, agent, &orders).map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => {
            format!("the volume's writes did not reach its disk within a pause of {MAX_PAUSE:?}")
        }
        _ => error.to_string(),
    });
    frame::write(&peer, &reply, &[])
}

/// Takes snapshots of one point in time. Snapshots that an interrupted attempt has left are
/// retired, because they are of another time.
pub(super) fn take(images: &Images, agent: &UnixStream, orders: &[Order]) -> io::Result<Duration> {
    let slot = |order: &Order| Slot::Snapshot(order.id.clone());
    orders
        .iter()
        .try_for_each(|order| images.retire_snapshot(&order.id, None))?;
    ask::<()>(
        agent,
        &Request::Hold(orders.iter().map(|order| order.volume.clone()).collect()),
    )?;
    let mirrors = orders
        .iter()
        .map(|order| Mirror::new(images, &order.volume))
        .collect::<io::Result<Vec<_>>>()?;
    mirror::approach(&mirrors)?;
    let (time, pause) = mirror::settle(agent, &mirrors, MAX_PAUSE)?;
    ask::<()>(agent, &Request::End)?;
    for (order, mirror) in orders.iter().zip(&mirrors) {
        Facts {
            time,
            capacity: order.capacity,
        }
        .write(&mirror.copy)?;
        images.publish(&mirror.copy, &slot(order), mirror.mode)?;
    }
    Ok(pause)
}
