//! A FUSE file system whose server reads requests and never responds, like one that has lost its
//! network. A thread that calls it cannot be killed.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use keelson_harness::Result;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// When it is dropped, the calls that wait fail.
pub struct HungMount(PathBuf);

impl HungMount {
    pub fn at(point: &Path) -> Result<HungMount> {
        let mut device = File::options().read(true).write(true).open("/dev/fuse")?;
        let options = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0",
            device.as_raw_fd()
        );
        mount(
            Some("hung"),
            point,
            Some("fuse"),
            MsFlags::empty(),
            Some(options.as_str()),
        )?;
        let mounted = HungMount(point.to_owned());

        // The response to FUSE_INIT in fuse(4): its length, no error, the request's ID, and the
        // protocol's version.
        let mut request = vec![0; 1 << 16];
        let length = device.read(&mut request)?;
        let [size, error, major, minor] = [24_u32, 0, 7, 4].map(u32::to_ne_bytes);
        device.write_all(&[&size, &error, &request[..length][8..16], &major, &minor].concat())?;
        std::thread::spawn(move || while device.read(&mut request).is_ok() {});
        Ok(mounted)
    }
}

impl Drop for HungMount {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH);
    }
}
