//! The gateway beside nginx and Traefik, and with many routes. Takes `nginx` and `traefik` from the
//! PATH.
//!
//! Each proxy has the last CPU to itself and writes no access log. The load and the backend, an
//! nginx, share the first. The load is not wrk's, which counts its own TLS handshakes into the
//! latency of each connection's first request.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use keelson_e2e::scenarios::test_flags;
use keelson_harness::{Background, Cluster, Network, Result, Shape, eventually, run};
use keelson_process::identity::TlsFiles;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::authority::Authority;
use crate::connection::{Connection, Server};
use crate::inside::inside;
use crate::load::closed_loop_on;
use crate::memory::resident;
use crate::plain::PlainConnection;
use crate::table::Table;

const NAMESPACE: &str = "bench-gateway";
pub const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/bench-gateway/ingresses";
/// The benchmarks' clients ask for this host.
pub const HOST: &str = "localhost";
/// Each request for it is first put to the backend, as to a server for sign-on.
const SIGNED_ON: &str = "/signed-on";
pub const BACKEND_PORT: u16 = 8080;
const CONNECTIONS: usize = 64;
const CHANGES: usize = 20;
const TURNS: usize = 5;

struct Proxy {
    name: &'static str,
    pid: i32,
    /// For HTTP, and for HTTPS.
    ports: [u16; 2],
}

pub async fn measure(
    cluster: &Cluster,
    server: &Server,
    routes: usize,
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    let flags = [test_flags(), vec!["gateway=--access-log=false".to_owned()]].concat();
    cluster.up(
        Shape {
            nodes: 1,
            members: 1,
            network: Network::Namespaces,
        },
        &flags,
    )?;
    let (pid, directory) = (
        cluster.pid_of("gateway-node-1")?,
        tempfile::tempdir_in(cluster.root())?,
    );
    table.add(
        "gateway without an Ingress",
        format!("{:.1} MB", resident(pid)? as f64 / 1024.0),
    );
    let last_cpu = (std::thread::available_parallelism()?.get() - 1).to_string();
    run(
        "taskset",
        &[
            "--all-tasks",
            "--cpu-list",
            "--pid",
            &last_cpu,
            &pid.to_string(),
        ],
        None,
    )?;

    let node = Node {
        network: cluster.network(1)?,
        directory: directory.path(),
    };
    let address = node_address(server).await?;
    let backend = format!("{address}:{BACKEND_PORT}");
    let tls = Authority::create(node.directory)?.issue(HOST, "")?;
    let files = (
        tls.certificate.display().to_string(),
        tls.key.display().to_string(),
    );
    // nginx closes the connection of a sign-on whose response has a body.
    let locations = "location / { return 200 'hello\\n'; } location /check { return 204; }";
    let _backend = node.nginx(
        "backend",
        "0",
        &format!("server {{ listen {backend}; {locations} }}"),
    )?;

    let mut connection = create_backend(server, &address, &tls).await?;
    let mut secured = ingress(HOST);
    secured["spec"]["tls"] = json!([{ "hosts": [HOST], "secretName": "web" }]);
    secured["metadata"]["annotations"] =
        json!({ "nginx.ingress.kubernetes.io/ssl-redirect": "false" });
    let mut guarded = secured.clone();
    guarded["metadata"]["name"] = "guarded".into();
    guarded["metadata"]["annotations"]["nginx.ingress.kubernetes.io/auth-url"] =
        "http://web/check".into();
    guarded["spec"]["rules"][0]["http"]["paths"][0]["path"] = SIGNED_ON.into();
    for ingress in [guarded, secured] {
        connection
            .call(Method::POST, INGRESSES, ingress.to_string())
            .await?;
    }
    {
        let nginx = node.nginx("proxy", &last_cpu, &nginx_proxy(&backend, &files))?;
        let file = node.file(
            "traefik.yaml",
            &traefik_routes(&backend, &files).to_string(),
        )?;
        let flags = "--entrypoints.plain.address=:8082 --entrypoints.tls.address=:8442 --global.checknewversion=false \
            --global.sendanonymoususage=false";
        let traefik = node.start(
            &last_cpu,
            &format!("traefik {flags} --providers.file.filename={file}"),
        )?;
        let proxies = [
            Proxy {
                name: "gateway",
                pid,
                ports: [80, 443],
            },
            Proxy {
                name: "nginx",
                pid: nginx.pid().try_into()?,
                ports: [8081, 8441],
            },
            Proxy {
                name: "Traefik",
                pid: traefik.pid().try_into()?,
                ports: [8082, 8442],
            },
        ];
        node.compare(&proxies, &tls, seconds, table)?;
    }
    many_routes(cluster, server, &node, routes, table).await
}

pub async fn node_address(server: &Server) -> Result<String> {
    let node = server
        .connect()
        .await?
        .call(Method::GET, "/api/v1/nodes/node-1", "")
        .await?;
    let node: Value = serde_json::from_slice(&node)?;
    let internal = node["status"]["addresses"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|it| it["type"] == "InternalIP");
    Ok(internal
        .and_then(|it| it["address"].as_str())
        .ok_or("the node has no InternalIP")?
        .to_owned())
}

/// Creates the namespace, and in it a Service with one endpoint and a TLS Secret, which are both
/// named `web`.
pub async fn create_backend(server: &Server, address: &str, tls: &TlsFiles) -> Result<Connection> {
    let (chain, key) = (
        std::fs::read_to_string(&tls.certificate)?,
        std::fs::read_to_string(&tls.key)?,
    );
    let mut connection = super::api::namespace(server, NAMESPACE).await?;
    let metadata = json!({ "name": "web", "labels": { "kubernetes.io/service-name": "web" } });
    let slice = json!({ "metadata": metadata, "addressType": "IPv4", "endpoints": [{ "addresses": [address] }],
        "ports": [{ "name": "", "port": BACKEND_PORT }] });
    for (api, resource, object) in [
        (
            "api/v1",
            "secrets",
            json!({ "metadata": metadata, "stringData": { "tls.crt": chain, "tls.key": key } }),
        ),
        (
            "api/v1",
            "services",
            json!({ "metadata": metadata, "spec": { "ports": [{ "port": 80 }] } }),
        ),
        ("apis/discovery.k8s.io/v1", "endpointslices", slice),
    ] {
        connection
            .call(
                Method::POST,
                &format!("/{api}/namespaces/{NAMESPACE}/{resource}"),
                object.to_string(),
            )
            .await?;
    }
    Ok(connection)
}

async fn many_routes(
    cluster: &Cluster,
    server: &Server,
    node: &Node<'_>,
    routes: usize,
    table: &mut Table,
) -> Result<()> {
    let mut connection = server.connect().await?;
    let create = async |connection: &mut Connection, number| {
        connection
            .call(
                Method::POST,
                INGRESSES,
                ingress(&format!("{number}.{HOST}")).to_string(),
            )
            .await
    };
    for number in 0..routes {
        create(&mut connection, number).await?;
    }
    let last = format!(
        "get ingress --namespace={NAMESPACE} --output=jsonpath={{.items[*].status.loadBalancer.ingress[0].ip}}"
    );
    eventually("all Ingresses have an address", || {
        let count = cluster.kubectl()?.run(&last)?.split_whitespace().count();
        if count > routes + 1 {
            Ok(())
        } else {
            Err(format!("{count} have").into())
        }
    })?;
    let (mut connection, mut times) = (server.connect().await?, Vec::new());
    for number in routes..routes + CHANGES {
        let started = Instant::now();
        create(&mut connection, number).await?;
        node.until_served(80, &format!("{number}.{HOST}"))?;
        times.push(started.elapsed());
        // Its status is a second change, which is not to delay the next one.
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    times.sort();
    let megabytes = resident(cluster.pid_of("gateway-node-1")?)? as f64 / 1024.0;
    table.add(
        format!("gateway with {routes} Ingresses"),
        format!("{megabytes:.1} MB"),
    );
    let result = format!(
        "median {:.1?}, worst of {CHANGES} {:.1?}",
        times[CHANGES / 2],
        times[CHANGES - 1]
    );
    table.add(
        format!("from creating an Ingress to its first response, beside {routes}"),
        result,
    );
    connection
        .call(
            Method::DELETE,
            &format!("/api/v1/namespaces/{NAMESPACE}"),
            "",
        )
        .await
        .map(drop)
}

pub fn ingress(host: &str) -> Value {
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let rule = json!({ "host": host, "http": { "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] } });
    json!({ "metadata": { "name": host }, "spec": { "rules": [rule] } })
}

/// It sends the same headers as the other two.
fn nginx_proxy(backend: &str, (chain, key): &(String, String)) -> String {
    let headers = [
        "Connection ''",
        "Host $http_host",
        "X-Real-IP $remote_addr",
        "X-Forwarded-For $remote_addr",
        "X-Forwarded-Proto $scheme",
        "X-Forwarded-Host $http_host",
        "X-Forwarded-Port $server_port",
    ];
    let headers = headers
        .map(|header| format!("proxy_set_header {header};"))
        .concat();
    format!(
        "upstream web {{ server {backend}; keepalive 256; keepalive_requests 100000000; }}
         server {{ listen 8081; listen 8441 ssl; ssl_protocols TLSv1.3; ssl_certificate {chain}; ssl_certificate_key {key};
             proxy_http_version 1.1; {headers}
             location / {{ proxy_pass http://web; }}
             location {SIGNED_ON} {{ auth_request /check; proxy_pass http://web; }}
             location = /check {{ internal; proxy_pass_request_body off; proxy_pass http://web; }} }}"
    )
}

fn traefik_routes(backend: &str, (chain, key): &(String, String)) -> Value {
    let router = |entry: &str| json!({ "rule": format!("Host(`{HOST}`)"), "service": "web", "entryPoints": [entry] });
    let mut secure = router("tls");
    secure["tls"] = json!({});
    let mut guarded = router("plain");
    (guarded["rule"], guarded["middlewares"]) = (
        format!("Host(`{HOST}`) && PathPrefix(`{SIGNED_ON}`)").into(),
        json!(["check"]),
    );
    let middlewares =
        json!({ "check": { "forwardAuth": { "address": format!("http://{backend}/check") } } });
    let services = json!({ "web": { "loadBalancer": { "servers": [{ "url": format!("http://{backend}") }] } } });
    json!({ "http": { "routers": { "plain": router("plain"), "tls": secure, "guarded": guarded },
        "middlewares": middlewares, "services": services },
        "tls": { "certificates": [{ "certFile": chain, "keyFile": key }] } })
}

/// The node's network, in which everything runs.
struct Node<'a> {
    network: String,
    directory: &'a Path,
}

impl Node<'_> {
    fn file(&self, name: &str, content: &str) -> Result<String> {
        std::fs::write(self.directory.join(name), content)?;
        Ok(self.directory.join(name).display().to_string())
    }

    fn start(&self, cpu: &str, command: &str) -> Result<Background> {
        let words = format!("--net={} taskset --cpu-list {cpu} {command}", self.network);
        Background::start("nsenter", &Vec::from_iter(words.split_whitespace()))
    }

    fn nginx(&self, name: &str, cpu: &str, http: &str) -> Result<Background> {
        let (directory, frame) = (
            self.directory.display(),
            "daemon off; master_process off; error_log stderr;",
        );
        let text = format!(
            "{frame} pid {directory}/{name}.pid; events {{ worker_connections 4096; }}
             http {{ access_log off; keepalive_requests 100000000; {http} }}"
        );
        self.start(
            cpu,
            &format!(
                "nginx -e stderr -c {}",
                self.file(&format!("{name}.conf"), &text)?
            ),
        )
    }

    fn until_served(&self, port: u16, host: &str) -> Result<()> {
        let ask = || -> Result<bool> {
            let (mut stream, mut response) =
                (TcpStream::connect(("127.0.0.1", port))?, String::new());
            stream.write_all(
                format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes(),
            )?;
            stream.read_to_string(&mut response)?;
            Ok(response.starts_with("HTTP/1.1 200"))
        };
        let deadline = Instant::now() + Duration::from_secs(120);
        inside(self.network.as_ref(), || {
            while !ask().unwrap_or(false) {
                if Instant::now() > deadline {
                    return Err(format!("{host} is not served on port {port}").into());
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        })
    }

    /// The proxies take turns, because the machine's speed drifts.
    fn compare(
        &self,
        proxies: &[Proxy; 3],
        tls: &TlsFiles,
        seconds: u64,
        table: &mut Table,
    ) -> Result<()> {
        proxies
            .iter()
            .try_for_each(|proxy| self.until_served(proxy.ports[0], HOST))?;
        for (scheme, path) in [("http", "/"), ("https", "/"), ("http", SIGNED_ON)] {
            let mut turns = proxies.each_ref().map(|_| Vec::new());
            for _ in 0..TURNS {
                for (proxy, own) in proxies.iter().zip(&mut turns) {
                    let is_tls = scheme == "https";
                    let server = Server::with_identity(tls, proxy.ports[usize::from(is_tls)])?;
                    own.push(self.on_first_cpu(load(proxy.pid, &server, is_tls, path, seconds))?);
                }
            }
            for (proxy, mut own) in proxies.iter().zip(turns) {
                own.sort_by(|one, other| one.0.total_cmp(&other.0));
                let result = format!(
                    "{}; turns from {:.0} to {:.0}/s",
                    own[TURNS / 2].1,
                    own[0].0,
                    own[TURNS - 1].0
                );
                table.add(
                    format!("{}, {scheme} {path}, {CONNECTIONS} connections", proxy.name),
                    result,
                );
            }
        }
        Ok(())
    }

    fn on_first_cpu<T: Send>(&self, work: impl Future<Output = Result<T>> + Send) -> Result<T> {
        inside(self.network.as_ref(), || {
            let (mut first, this_thread) = (CpuSet::new(), Pid::from_raw(0));
            first.set(0)?;
            sched_setaffinity(this_thread, &first)?;
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(work)
        })
    }
}

/// Returns the requests a second, and all figures in words. No request is sent before all
/// connections are open.
async fn load(
    pid: i32,
    proxy: &Server,
    is_tls: bool,
    path: &'static str,
    seconds: u64,
) -> Result<(f64, String)> {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(match is_tls {
            true => PlainConnection::open(proxy).await?,
            false => PlainConnection::over(proxy.tcp_stream().await?),
        });
    }
    let before = cpu_seconds(pid)?;
    let load = closed_loop_on(connections, seconds, move |_, _| {
        (Method::GET, path.to_owned(), Bytes::new())
    })
    .await?;
    let microseconds = (cpu_seconds(pid)? - before) * 1e6 / load.requests as f64;
    let megabytes = resident(pid)? as f64 / 1024.0;
    Ok((
        load.per_second,
        format!(
            "{}, {microseconds:.1} µs of CPU each, {megabytes:.1} MB",
            load.text()
        ),
    ))
}

/// Returns a process's user and system CPU time. The kernel counts it in hundredths of a second.
fn cpu_seconds(pid: i32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat
        .rsplit(") ")
        .next()
        .unwrap_or_default()
        .split(' ')
        .skip(11)
        .take(2);
    Ok(fields
        .map(str::parse::<f64>)
        .sum::<std::result::Result<f64, _>>()?
        / 100.0)
}
