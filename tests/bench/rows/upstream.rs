//! The API server's rows on upstream's binaries, so that both are of one machine and one minute.

use std::net::TcpListener;

use keelson_tests::harness::{Background, Cluster, Result};

use super::{api, writes};
use crate::connection::Server;
use crate::memory::resident;
use crate::table::Table;

/// Takes `etcd` and `kube-apiserver` from the PATH, and the keys of `cluster`. No controllers watch them, which is to their advantage.
pub async fn measure(cluster: &Cluster, seconds: u64, table: &mut Table) -> Result<()> {
    let free = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
    let [clients, peers, port] = free.map(|listener| listener?.local_addr().map(|address| address.port()));
    let (clients, peers, port) = (format!("http://127.0.0.1:{}", clients?), peers?, port?);
    let data = tempfile::tempdir_in(cluster.root())?;
    let pki = cluster.configuration().join("pki").display().to_string();
    let start = |program, flags: String| Background::start(program, &flags.split_whitespace().collect::<Vec<_>>());
    let store = start(
        "etcd",
        format!(
            "--data-dir={} --listen-client-urls={clients} --advertise-client-urls={clients}
             --listen-peer-urls=http://127.0.0.1:{peers}",
            data.path().display()
        ),
    )?;
    let api_server = start(
        "kube-apiserver",
        format!(
            "--etcd-servers={clients} --secure-port={port} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
             --endpoint-reconciler-type=none --authorization-mode=Node,RBAC --service-cluster-ip-range=10.96.0.0/16
             --client-ca-file={pki}/ca.crt --tls-cert-file={pki}/apiserver.crt --tls-private-key-file={pki}/apiserver.key
             --service-account-key-file={pki}/sa.pub --service-account-signing-key-file={pki}/sa.key
             --service-account-issuer=https://kubernetes.default.svc"
        ),
    )?;
    let server = Server::new(&cluster.configuration(), port)?;
    let ready = server.until_ready().await;
    ready.map_err(|error| format!("kube-apiserver is not ready: {error}\n{}", api_server.printed()))?;
    table.about = "kube-apiserver on etcd: ";
    api::watch(&server, cluster.root(), table).await?;
    let created = api::create_and_get(&server, seconds, table).await?;
    let kilobytes = resident(store.pid().try_into()?)? + resident(api_server.pid().try_into()?)?;
    table.add("after the load", format!("{} MB with {created} ConfigMaps", kilobytes / 1024));
    api::list(&server, table).await?;
    writes::measure(&server, table).await?;
    table.about = "";
    Ok(())
}
