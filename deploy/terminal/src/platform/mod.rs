//! What differs between Unix and Windows.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::{exit_code, keep_files_private, lacks_inodes, open_browser, run};
#[cfg(windows)]
pub use windows::{exit_code, keep_files_private, lacks_inodes, open_browser, run};
