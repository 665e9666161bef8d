//! Root file systems made of what Debian installed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Result, run};

/// A root file system in the making.
pub struct Root {
    archive: tar::Builder<Vec<u8>>,
    made: BTreeSet<PathBuf>,
}

impl Root {
    pub fn new() -> Self {
        Self {
            archive: tar::Builder::new(Vec::new()),
            made: BTreeSet::new(),
        }
    }

    fn header(kind: tar::EntryType, mode: u32) -> tar::Header {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header
    }

    pub fn directory(&mut self, path: &str) -> Result<()> {
        let mut whole = PathBuf::new();
        for part in Path::new(path).components() {
            whole.push(part);
            if self.made.insert(whole.clone()) {
                let mode = if whole.ends_with("tmp") {
                    0o1777
                } else {
                    0o755
                };
                let mut header = Self::header(tar::EntryType::Directory, mode);
                header.set_size(0);
                self.archive
                    .append_data(&mut header, &whole, std::io::empty())?;
            }
        }
        Ok(())
    }

    fn parent_of(&mut self, path: &str) -> Result<()> {
        match Path::new(path).parent().and_then(Path::to_str) {
            Some(parent) if !parent.is_empty() => self.directory(parent),
            _ => Ok(()),
        }
    }

    pub fn file(&mut self, path: &str, content: &[u8], mode: u32) -> Result<()> {
        self.parent_of(path)?;
        let mut header = Self::header(tar::EntryType::Regular, mode);
        header.set_size(content.len() as u64);
        Ok(self.archive.append_data(&mut header, path, content)?)
    }

    fn link(&mut self, path: &str, target: &str) -> Result<()> {
        self.parent_of(path)?;
        let mut header = Self::header(tar::EntryType::Symlink, 0o777);
        header.set_size(0);
        Ok(self.archive.append_link(&mut header, path, target)?)
    }

    /// busybox with a link for each of its applets.
    pub fn busybox(&mut self) -> Result<()> {
        self.file("bin/busybox", &fs::read("/bin/busybox")?, 0o755)?;
        for applet in run("/bin/busybox", &["--list"], None)?
            .stdout
            .lines()
            .filter(|applet| *applet != "busybox")
        {
            self.link(&format!("bin/{applet}"), "busybox")?;
        }
        Ok(())
    }

    /// A binary of this machine at a path of its own, with every library that the loader would load
    /// for it.
    pub fn program(&mut self, path: &Path, location: &str) -> Result<()> {
        self.file(location, &fs::read(path)?, 0o755)?;
        let listed = run("ldd", &[path], None)?.stdout;
        for library in listed
            .lines()
            .filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')))
        {
            self.copy(Path::new(library))?;
        }
        Ok(())
    }

    /// A library of this machine, at the same path; several binaries may want it.
    fn copy(&mut self, path: &Path) -> Result<()> {
        let location = path.strip_prefix("/")?;
        if self.made.insert(location.to_owned()) {
            self.file(
                location.to_str().ok_or("library paths are text")?,
                &fs::read(path)?,
                0o755,
            )?;
        }
        Ok(())
    }

    /// What programs expect of a root file system.
    pub fn skeleton(&mut self) -> Result<()> {
        for directory in ["tmp", "run", "proc", "sys", "dev", "root", "etc"] {
            self.directory(directory)?;
        }
        self.file(
            "etc/passwd",
            b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/sh\n",
            0o644,
        )?;
        self.file("etc/group", b"root:x:0:\nnogroup:x:65534:\n", 0o644)
    }

    pub fn finish(self) -> Result<Vec<u8>> {
        Ok(self.archive.into_inner()?)
    }
}
