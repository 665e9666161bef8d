//! Seeded Ingresses and requests, served by the gateway and by nginx under the configuration that
//! ingress-nginx would give it.
//!
//! `NGINX_SEED` chooses other Ingresses.

mod access;
mod paths;
mod protections;

use std::path::Path;
use std::process::{Child, Command};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::net::TcpSocket;

use super::site::USERS;
use super::*;

fn seeded() -> StdRng {
    StdRng::seed_from_u64(
        std::env::var("NGINX_SEED").map_or(3, |seed| seed.parse().expect("a number")),
    )
}

/// The socket is bound and does not listen, so that nginx can have its port and nobody else gets
/// it.
fn reserve_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .set_reuseaddr(true)
        .and_then(|()| socket.bind((LOOPBACK, 0).into()))
        .expect("a free port");
    let address = socket.local_addr().expect("bound");
    (socket, address)
}

struct Nginx(Child);

impl Nginx {
    /// `servers` go into the `http` block, and listen at the addresses.
    async fn start(directory: &Path, servers: &str, addresses: &[SocketAddr]) -> Nginx {
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|it| format!("{it}_temp_path {it};"))
            .concat();
        let frame = "daemon off; master_process off; pid pid; error_log stderr emerg; events {} http { access_log off; proxy_http_version 1.1;";
        std::fs::write(
            directory.join("nginx.conf"),
            format!("{frame} {temporary}\n{servers} }}"),
        )
        .expect("written");
        std::fs::write(directory.join("users"), USERS).expect("written");
        let mut command = Command::new("nginx");
        let mut nginx = Nginx(
            command
                .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
                .arg(directory)
                .spawn()
                .expect("nginx"),
        );
        for address in addresses {
            keelson_wait::eventually("nginx listens", async || {
                assert!(
                    nginx.0.try_wait().is_ok_and(|status| status.is_none()),
                    "nginx has ended"
                );
                TcpStream::connect(address).await.is_ok()
            })
            .await;
        }
        nginx
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn assert_none_differs(differences: &[String]) {
    assert!(
        differences.is_empty(),
        "{} hosts differ:\n{}",
        differences.len(),
        differences[..differences.len().min(6)].join("\n")
    );
}
