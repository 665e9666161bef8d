//! A real ACME server: Debian's pebble, with a name server that knows one name.

use serde_json::json;

use super::{Background, Result, eventually, program, run};

/// Stops when it is dropped.
pub struct Pebble {
    address: String,
    _processes: [Background; 2],
    directory: tempfile::TempDir,
}

impl Pebble {
    /// Listens at `address`, and validates `host` at port 80 of `host_address`.
    pub fn start(address: &str, host: &str, host_address: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name).display().to_string();
        let own = rcgen::generate_simple_self_signed([address.to_owned()])?;
        let settings = json!({ "listenAddress": format!("{address}:14000"), "managementListenAddress": format!("{address}:15000"),
            "certificate": file("pebble.crt"), "privateKey": file("pebble.key"), "httpPort": 80, "tlsPort": 443 });
        std::fs::write(file("pebble.crt"), own.cert.pem())?;
        std::fs::write(file("pebble.key"), own.signing_key.serialize_pem())?;
        std::fs::write(
            file("pebble.json"),
            json!({ "pebble": settings }).to_string(),
        )?;

        let resolver = format!("{address}:8053");
        let names = Background::start(
            program("peer")?,
            &["names", &resolver, &format!("{host}={host_address}")],
        )?;
        let pebble = format!(
            "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config {} -dnsserver {resolver}",
            file("pebble.json")
        );
        let pebble = Background::start("env", &pebble.split(' ').collect::<Vec<_>>())?;
        let fetch = format!(
            "-fsS --noproxy * --max-time 20 --cacert {} --output {} https://{address}:15000/roots/0",
            file("pebble.crt"),
            file("root.crt")
        );
        eventually("pebble runs", || {
            let output = run("curl", &fetch.split(' ').collect::<Vec<_>>(), None)?;
            if output.succeeded() {
                Ok(())
            } else {
                Err(output.stderr.into())
            }
        })?;
        Ok(Self {
            address: address.to_owned(),
            _processes: [names, pebble],
            directory,
        })
    }

    /// The file of the root of the certificates that it issues.
    pub fn root_certificate(&self) -> String {
        self.directory.path().join("root.crt").display().to_string()
    }

    /// What names this server in `kubectl create configmap keelson-acme`.
    pub fn configmap_flags(&self) -> String {
        let authority = self.directory.path().join("pebble.crt");
        format!(
            "--from-literal=directory=https://{}:14000/dir --from-file=ca.crt={}",
            self.address,
            authority.display()
        )
    }
}
