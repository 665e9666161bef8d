//! The two static binaries that run beside containers. The build script compiles them.

pub static PAUSE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause"));
pub static LOGGER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/logger"));
