//! What packets take from pod to pod: new connections, straight and through a Service, and how much
//! goes through one.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use keelson_harness::{MACHINE, Result, on_a_machine_of_its_own, on_the_machine_beside};

use super::pods::{PORT, Pair};
use crate::inside::inside;
use crate::load::percentile;
use crate::table::Table;

const CONNECTIONS: usize = 4000;
const TIMEOUT: Duration = Duration::from_secs(10);
/// A connection goes through its Service when the endpoint is written.
const UNTIL_SERVED: Duration = Duration::from_secs(60);
const CHUNK: usize = 256 << 10;

pub fn measure(pair: &Pair, services: usize, table: &mut Table) -> Result<()> {
    let listener = inside(&pair.server, || Ok(TcpListener::bind(("0.0.0.0", PORT))?))?;
    listener.set_nonblocking(true)?;
    let is_over = AtomicBool::new(false);
    let mut times = thread::scope(|scope| {
        // The kernel greets clients by itself; who was greeted only has to go.
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                while listener.accept().is_ok() {}
                thread::sleep(Duration::from_micros(500));
            }
        });
        let measured = inside(&pair.client, || in_turns([pair.address, pair.service]));
        is_over.store(true, Ordering::Relaxed);
        measured
    })?;
    let [straight, through] =
        [0, 1].map(|index| percentile(&mut times[index], 50).as_secs_f64() * 1e6);
    let text = format!("median {through:.0} µs ({straight:.0} µs straight to the pod)");
    table.add(
        format!("a new connection through a Service, {services} Services"),
        text,
    );
    Ok(())
}

/// One to each target, again and again, so that the machine's moods meet both.
fn in_turns(targets: [SocketAddr; 2]) -> Result<[Vec<Duration>; 2]> {
    let until = Instant::now() + UNTIL_SERVED;
    while let Err(error) = TcpStream::connect_timeout(&targets[1], TIMEOUT) {
        if Instant::now() > until {
            return Err(format!("the Service at {} does not respond: {error}", targets[1]).into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..CONNECTIONS {
        for (target, times) in targets.iter().zip(&mut times) {
            let begin = Instant::now();
            let stream = TcpStream::connect_timeout(target, TIMEOUT)?;
            times.push(begin.elapsed());
            drop(stream);
        }
    }
    Ok(times)
}

/// `far` is the network of a pod on another node.
pub fn throughput(pair: &Pair, far: &Path, seconds: u64, table: &mut Table) -> Result<()> {
    let time = Duration::from_secs(seconds);
    let between = |listener: TcpListener, send: &(dyn Fn() -> Result<()> + Sync)| -> Result<f64> {
        thread::scope(|scope| {
            let receiving = scope.spawn(|| receive(&listener));
            send()?;
            receiving.join().map_err(|_| "the receiver panicked")?
        })
    };
    let listener = inside(&pair.server, || Ok(TcpListener::bind(("0.0.0.0", PORT))?))?;
    let across = between(listener.try_clone()?, &|| {
        inside(far, || send(pair.address, time))
    })?;
    let pods = between(listener, &|| {
        inside(&pair.client, || send(pair.address, time))
    })?;
    let mut bare = 0.0;
    on_a_machine_of_its_own(|| {
        let address: SocketAddr = format!("{MACHINE}:{PORT}").parse()?;
        bare = between(TcpListener::bind(address)?, &|| {
            on_the_machine_beside(|| send(address, time))
        })?;
        Ok(())
    })?;
    table.add(
        "throughput pod to pod",
        format!("{pods:.1} Gbit/s on a node, {across:.1} across two (a bare veth pair {bare:.1})"),
    );
    Ok(())
}

fn send(address: SocketAddr, time: Duration) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let chunk = vec![0; CHUNK];
    let end = Instant::now() + time;
    while Instant::now() < end {
        stream.write_all(&chunk)?;
    }
    Ok(())
}

/// Gigabits a second of one connection, to its end.
fn receive(listener: &TcpListener) -> Result<f64> {
    listener.set_nonblocking(true)?;
    let until = Instant::now() + TIMEOUT;
    let mut stream = loop {
        match listener.accept() {
            Ok((stream, _)) => break stream,
            Err(_) if Instant::now() < until => thread::sleep(Duration::from_millis(1)),
            Err(error) => return Err(format!("nobody connected: {error}").into()),
        }
    };
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut chunk = vec![0; CHUNK];
    let (begin, mut bytes) = (Instant::now(), 0);
    loop {
        match stream.read(&mut chunk)? {
            0 => return Ok(bytes as f64 * 8.0 / 1e9 / begin.elapsed().as_secs_f64()),
            length => bytes += length,
        }
    }
}
