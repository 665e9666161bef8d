//! Time and chance, replaced below all code by defining the C library's functions here.
//!
//! So `Instant`, timestamps, timers, UIDs, generated names and the order of hash maps are all
//! simulated, and no component has to know. Time stands still while anything can run, and jumps
//! when the runtime would sleep. There is one thread.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{FromRawFd as _, IntoRawFd as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use libc::{c_int, c_uint, c_void};

/// 2030-01-01, in seconds.
const EPOCH: u64 = 1_893_456_000;
/// A run that needs more CPU seconds is in a loop that lets no time pass.
const CPU_LIMIT: u64 = 60;

static NANOSECONDS: AtomicU64 = AtomicU64::new(0);
static RANDOM: AtomicU64 = AtomicU64::new(0);

/// Since the simulation began.
pub fn now() -> Duration {
    Duration::from_nanos(NANOSECONDS.load(Relaxed))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(_clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let now = now();
    // SAFETY: the caller gives a buffer for a timespec.
    unsafe {
        time.write(libc::timespec {
            tv_sec: (EPOCH + now.as_secs()) as _,
            tv_nsec: now.subsec_nanos().into(),
        })
    };
    0
}

/// Where the runtime sleeps until its next timer. Nothing here has a socket, so there is never an
/// event.
#[unsafe(no_mangle)]
extern "C" fn epoll_wait(
    _epoll: c_int,
    _events: *mut c_void,
    _room: c_int,
    milliseconds: c_int,
) -> c_int {
    // Without any timer, nothing would ever happen again.
    let Ok(milliseconds) = u64::try_from(milliseconds) else {
        std::process::abort()
    };
    NANOSECONDS.fetch_add(milliseconds * 1_000_000, Relaxed);
    0
}

/// Takes as long as on a busy machine, which ends the polling of those who wait eagerly.
#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> c_int {
    NANOSECONDS.fetch_add(50_000, Relaxed);
    0
}

/// SplitMix64.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    for index in 0..length {
        let mut bits = RANDOM.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // SAFETY: the caller gives a buffer for `length` bytes.
        unsafe { buffer.add(index).write((bits ^ (bits >> 31)) as u8) };
    }
    length as isize
}

/// From here on, all that is drawn follows from the seed.
pub fn reseed(seed: u64) {
    RANDOM.store(seed, Relaxed);
    rand::rng().reseed().expect("getrandom does not fail");
}

/// Runs `work` in a copy of this process, while this one stands still. So every seed starts from
/// the same running cluster, and none pays for starting it.
pub async fn in_copy(work: impl Future<Output = String>) -> Result<String, String> {
    let (mut reader, mut writer) = std::io::pipe().map_err(|error| error.to_string())?;
    // SAFETY: the process has one thread, so the copy is whole.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: the structure outlives the call.
        unsafe {
            libc::setrlimit(
                libc::RLIMIT_CPU,
                &libc::rlimit {
                    rlim_cur: CPU_LIMIT,
                    rlim_max: CPU_LIMIT,
                },
            )
        };
        let written = writer.write_all(work.await.as_bytes());
        // SAFETY: it takes a plain number. Nothing that is shared with the original may be cleaned
        // up.
        unsafe { libc::_exit(written.is_err().into()) };
    }
    if child < 0 {
        return Err(format!("cannot fork: {}", std::io::Error::last_os_error()));
    }
    drop(writer);
    let (mut output, mut status) = (String::new(), 0);
    reader
        .read_to_string(&mut output)
        .map_err(|error| error.to_string())?;
    // SAFETY: the status outlives the call.
    unsafe { libc::waitpid(child, &mut status, 0) };
    if status == 0 {
        Ok(output)
    } else {
        Err(format!(
            "the run crashed or used up its CPU time (wait status {status})"
        ))
    }
}

/// The path of a file in memory, which lasts as long as the process.
pub fn file(content: &str) -> String {
    // SAFETY: the name is a C string.
    let descriptor = unsafe { libc::memfd_create(c"simulated".as_ptr(), 0) };
    assert!(descriptor >= 0, "cannot make a file in memory");
    // SAFETY: the descriptor is new, and nobody else's.
    let mut file = unsafe { File::from_raw_fd(descriptor) };
    file.write_all(content.as_bytes()).expect("there is memory");
    format!("/proc/self/fd/{}", file.into_raw_fd())
}

pub async fn sleep(milliseconds: std::ops::Range<u64>) {
    let milliseconds = rand::random_range(milliseconds);
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}

pub async fn sleep_until(time: Duration) {
    if time > now() {
        tokio::time::sleep(time - now()).await;
    }
}
