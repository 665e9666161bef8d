//! A real registry: Debian's docker-registry, with a password, on an address of the test's.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::http::{Reply, exchange};
use super::images::{Image, MANIFEST_TYPE, digest};
use super::{Result, eventually, run};

pub const USER: &str = "keel";
pub const PASSWORD: &str = "son of a ship";

pub struct Registry {
    address: String,
    process: Child,
    directory: PathBuf,
}

impl Registry {
    /// Starts the registry at `host:port` with its data in `directory`.
    pub fn start(host: &str, port: u16, directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let password_file = directory.join("htpasswd");
        let entry = run("htpasswd", &["-Bbn", USER, PASSWORD], None)?;
        std::fs::write(&password_file, entry.stdout)?;
        let address = format!("{host}:{port}");
        let configuration = format!(
            "version: 0.1\nlog: {{level: warn}}\nstorage:\n  filesystem: {{rootdirectory: {data}}}\n  delete: {{enabled: true}}\n\
             http: {{addr: \"{address}\"}}\nauth:\n  htpasswd: {{realm: test, path: {password}}}\n",
            data = directory.join("data").display(),
            password = password_file.display(),
        );
        let configuration_file = directory.join("config.yml");
        std::fs::write(&configuration_file, configuration)?;
        let log = std::fs::File::create(directory.join("registry.log"))?;
        let process = Command::new("docker-registry")
            .arg("serve")
            .arg(&configuration_file)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .map_err(|error| format!("cannot start docker-registry: {error}"))?;
        let registry = Self {
            address,
            process,
            directory: directory.to_owned(),
        };
        eventually("the registry responds", || {
            registry.demand("GET", "/v2/", &[], &[], 200).map(drop)
        })?;
        Ok(registry)
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Pushes an image as `<address>/<name>:<tag>` and returns that reference.
    pub fn push(&self, image: &Image, name: &str, tag: &str) -> Result<String> {
        for blob in [&image.layer, &image.configuration] {
            let upload =
                self.demand("POST", &format!("/v2/{name}/blobs/uploads/"), &[], &[], 202)?;
            let location = upload
                .header("location")
                .ok_or("an upload has a location")?;
            let path = location
                .find("/v2/")
                .map(|at| &location[at..])
                .ok_or("an upload's location has a path")?;
            let separator = if path.contains('?') { '&' } else { '?' };
            let target = format!("{path}{separator}digest={}", digest(blob));
            self.demand(
                "PUT",
                &target,
                &[("Content-Type", "application/octet-stream")],
                blob,
                201,
            )?;
        }
        self.demand(
            "PUT",
            &format!("/v2/{name}/manifests/{tag}"),
            &[("Content-Type", MANIFEST_TYPE)],
            &image.manifest,
            201,
        )?;
        Ok(format!("{}/{name}:{tag}", self.address))
    }

    /// One request, and the response if it has this code.
    fn demand(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
        code: u16,
    ) -> Result<Reply> {
        let credentials = format!("Basic {}", STANDARD.encode(format!("{USER}:{PASSWORD}")));
        let own = [
            ("Host", self.address.as_str()),
            ("Authorization", &credentials),
        ];
        let response = exchange(
            TcpStream::connect(&self.address)?,
            method,
            target,
            &[&own, headers].concat(),
            body,
        )?;
        if response.code == code {
            return Ok(response);
        }
        let said = String::from_utf8_lossy(&response.body);
        Err(format!(
            "the registry responded to {method} {target} with {}: {said}",
            response.code
        )
        .into())
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}
