//! Images made of what Debian installed: a binary, the libraries that it loads, and a
//! configuration.

use std::path::Path;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::root::Root;
use super::{Result, program, run};

/// An image of one layer, ready to be pushed.
pub struct Image {
    pub layer: Vec<u8>,
    pub configuration: Vec<u8>,
    pub manifest: Vec<u8>,
}

const CONFIGURATION_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";
pub const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

impl Image {
    /// The archive that `docker save NAME` writes.
    pub fn as_docker_saves_it(&self, name: &str) -> Result<Vec<u8>> {
        let manifest =
            json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
        let mut archive = Root::new();
        archive.file("config.json", &self.configuration, 0o644)?;
        archive.file("layer.tar", &self.layer, 0o644)?;
        archive.file("manifest.json", manifest.to_string().as_bytes(), 0o644)?;
        archive.finish()
    }

    /// `process` holds the image configuration's `config`: Cmd, Entrypoint, Env, ExposedPorts, ...
    fn new(layer: Vec<u8>, process: Value) -> Result<Self> {
        let configuration = serde_json::to_vec(&json!({
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "os": "linux",
            "config": process,
            "rootfs": { "type": "layers", "diff_ids": [digest(&layer)] },
        }))?;
        let manifest = serde_json::to_vec(&json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": { "mediaType": CONFIGURATION_TYPE, "digest": digest(&configuration), "size": configuration.len() },
            "layers": [{ "mediaType": LAYER_TYPE, "digest": digest(&layer), "size": layer.len() }],
        }))?;
        Ok(Self {
            layer,
            configuration,
            manifest,
        })
    }

    /// A tar of an OCI layout.
    pub fn as_oci_layout(&self, name: &str) -> Result<Vec<u8>> {
        let index = json!({ "schemaVersion": 2, "manifests": [{
            "mediaType": MANIFEST_TYPE, "digest": digest(&self.manifest), "size": self.manifest.len(),
            "annotations": { "org.opencontainers.image.ref.name": name },
        }] });
        let mut archive = Root::new();
        for blob in [&self.layer, &self.configuration, &self.manifest] {
            archive.file(
                &format!("blobs/{}", digest(blob).replace(':', "/")),
                blob,
                0o644,
            )?;
        }
        archive.file("index.json", index.to_string().as_bytes(), 0o644)?;
        archive.file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#, 0o644)?;
        archive.finish()
    }
}

pub fn digest(content: &[u8]) -> String {
    format!(
        "sha256:{}",
        Sha256::digest(content)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    )
}

/// The static busybox with its applets in /bin: a shell and the usual tools.
pub fn busybox() -> Result<Image> {
    let mut root = Root::new();
    root.busybox()?;
    root.skeleton()?;
    Image::new(
        root.finish()?,
        json!({ "Cmd": ["/bin/sh"], "Env": ["PATH=/bin"] }),
    )
}

/// Debian's busybox has no `flock`.
pub fn with_flock() -> Result<Image> {
    let mut root = Root::new();
    root.busybox()?;
    root.program(Path::new("/usr/bin/flock"), "bin/flock")?;
    root.skeleton()?;
    Image::new(root.finish()?, json!({ "Env": ["PATH=/bin"] }))
}

/// A busybox with a layer that only this `text` gives, and with `/checksums` for `sha256sum -c`.
pub fn self_checking(text: &str) -> Result<Image> {
    let mut root = Root::new();
    root.busybox()?;
    root.skeleton()?;
    let own = text.repeat(10_000);
    root.file("own", own.as_bytes(), 0o644)?;
    let line = |content: &[u8], path: &str| {
        format!(
            "{}  {path}\n",
            digest(content).trim_start_matches("sha256:")
        )
    };
    let checksums =
        line(own.as_bytes(), "/own") + &line(&std::fs::read("/bin/busybox")?, "/bin/busybox");
    root.file("checksums", checksums.as_bytes(), 0o644)?;
    Image::new(
        root.finish()?,
        json!({ "Cmd": ["/bin/sh"], "Env": ["PATH=/bin"] }),
    )
}

/// The binary [`peer`](../../bin/peer.rs) beside a busybox: it tells who responds, and whom it saw.
pub fn peer() -> Result<Image> {
    let mut root = Root::new();
    root.busybox()?;
    root.program(&program("peer")?, "bin/peer")?;
    root.file("bin/musl-find", &musl_find()?, 0o755)?;
    root.skeleton()?;
    Image::new(
        root.finish()?,
        json!({ "Cmd": ["peer", "serve", "80"], "Env": ["PATH=/bin"] }),
    )
}

/// Does what `peer find` does, with the resolver that Alpine's images have: it asks in another way
/// than glibc's.
fn musl_find() -> Result<Vec<u8>> {
    const SOURCE: &str = "#include <netdb.h>
#include <stdio.h>
int main(int count, char **words) {
    struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *found;
    int error = count == 2 ? getaddrinfo(words[1], 0, &hints, &found) : EAI_NONAME;
    if (error) return fprintf(stderr, \"%s\\n\", gai_strerror(error)), 1;
    for (char text[64]; found; found = found->ai_next)
        if (!getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST)) puts(text);
}
";
    let directory = tempfile::tempdir()?;
    let made = directory.path().join("find").display().to_string();
    let output = run(
        "musl-gcc",
        &["-static", "-Os", "-o", &made, "-x", "c", "-"],
        Some(SOURCE),
    )?;
    if output.succeeded() {
        Ok(std::fs::read(made)?)
    } else {
        Err(format!("musl-gcc: {}", output.stderr).into())
    }
}

/// The tests' CSI driver.
pub fn csi_driver() -> Result<Image> {
    let mut root = Root::new();
    root.program(&program("csi-driver")?, "csi-driver")?;
    root.skeleton()?;
    Image::new(root.finish()?, json!({ "Cmd": ["/csi-driver"] }))
}

/// The tests' device plugins and DRA driver, beside a busybox.
pub fn device_driver() -> Result<Image> {
    let mut root = Root::new();
    root.busybox()?;
    root.program(&program("device-driver")?, "device-driver")?;
    root.skeleton()?;
    Image::new(root.finish()?, json!({ "Cmd": ["/device-driver"] }))
}

/// Debian's redis, server and client, beside a busybox.
pub fn redis() -> Result<Image> {
    let mut root = Root::new();
    root.busybox()?;
    for name in ["redis-server", "redis-cli"] {
        root.program(
            &Path::new("/usr/bin").join(name),
            &format!("usr/bin/{name}"),
        )?;
    }
    root.skeleton()?;
    Image::new(
        root.finish()?,
        json!({ "Cmd": ["redis-server"], "Env": ["PATH=/usr/bin:/bin"] }),
    )
}

/// Debian's PostgreSQL with its tools. Like the official image, it creates a database in an empty
/// volume.
pub fn postgres() -> Result<Image> {
    let installed = std::fs::read_dir("/usr/lib/postgresql")?
        .flatten()
        .map(|entry| entry.path());
    let home = installed
        .filter(|home| home.join("bin/initdb").exists())
        .max()
        .ok_or("PostgreSQL is not installed")?;
    let (home, mut root) = (home.to_string_lossy(), Root::new());
    root.busybox()?;
    let tools = [
        "postgres",
        "initdb",
        "psql",
        "pg_isready",
        "pgbench",
        "pg_amcheck",
        "pg_basebackup",
        "pg_dump",
        "pg_dumpall",
    ]
    .map(|name| format!("{home}/bin/{name}"));
    for path in tools.into_iter().chain(
        ["plpgsql", "dict_snowball", "amcheck", "libpqwalreceiver"]
            .map(|name| format!("{home}/lib/{name}.so")),
    ) {
        root.program(path.as_ref(), &path[1..])?;
    }
    for path in run(
        "find",
        &[&*home.replace("/lib/", "/share/"), "-type", "f"],
        None,
    )?
    .stdout
    .lines()
    {
        root.file(&path[1..], &std::fs::read(path)?, 0o644)?;
    }
    root.skeleton()?;
    let script = r#"if [ ! -e $PGDATA ]; then
            echo "${POSTGRES_PASSWORD:-unused}" | initdb -U postgres --data-checksums --pwfile=/dev/stdin
            echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
            sync $PGDATA/pg_hba.conf
        fi
        exec postgres -k /tmp -h '*' -cjit=off "$@""#;
    let path = format!("PATH={home}/bin:/bin");
    let variables = [
        &path,
        "PGDATA=/var/lib/postgresql/data/own",
        "PGHOST=/tmp",
        "PGUSER=postgres",
    ];
    let process = json!({ "Entrypoint": ["sh", "-ec", script, "sh"], "Env": variables, "User": "nobody", "StopSignal": "SIGINT" });
    Image::new(root.finish()?, process)
}

/// Debian's nginx on port 80, which responds with `greeting`.
pub fn nginx(greeting: &str) -> Result<Image> {
    let mut root = Root::new();
    root.program(Path::new("/usr/sbin/nginx"), "usr/sbin/nginx")?;
    root.busybox()?;
    root.skeleton()?;
    let configuration = "user root;\nworker_processes 1;\ndaemon off;\npid /run/nginx.pid;\nerror_log /dev/stderr notice;\n\
        events { worker_connections 64; }\n\
        http {\n  access_log /dev/stdout;\n  client_body_temp_path /tmp/body;\n  proxy_temp_path /tmp/proxy;\n\
        fastcgi_temp_path /tmp/fastcgi;\n  uwsgi_temp_path /tmp/uwsgi;\n  scgi_temp_path /tmp/scgi;\n\
        server { listen 80; location / { root /usr/share/nginx/html; index index.html; } }\n}\n";
    root.file("etc/nginx/nginx.conf", configuration.as_bytes(), 0o644)?;
    root.file(
        "usr/share/nginx/html/index.html",
        format!("{greeting}\n").as_bytes(),
        0o644,
    )?;
    root.directory("var/log/nginx")?;
    root.directory("var/lib/nginx")?;
    Image::new(
        root.finish()?,
        json!({
            "Entrypoint": ["/usr/sbin/nginx"],
            "Cmd": ["-c", "/etc/nginx/nginx.conf"],
            "Env": ["PATH=/usr/sbin:/bin"],
            "ExposedPorts": { "80/tcp": {} },
            "StopSignal": "SIGQUIT",
        }),
    )
}
