//! The API server's rows on upstream's binaries, so that both are of one machine and one minute.

use std::net::TcpListener;
use std::time::Duration;

use http::Method;
use keelson_harness::{Background, Cluster, Result};

use super::{api, writes};
use crate::connection::Server;
use crate::memory::resident;
use crate::plain::find;
use crate::table::Table;

/// Takes the control plane from the PATH, and the keys of `cluster`. It writes no audit log and
/// encrypts nothing, which is to its advantage.
pub async fn measure(cluster: &Cluster, seconds: u64, table: &mut Table) -> Result<()> {
    let free = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
    let [clients, peers, port] =
        free.map(|listener| listener?.local_addr().map(|address| address.port()));
    let (clients, peers, port) = (format!("http://127.0.0.1:{}", clients?), peers?, port?);
    let data = tempfile::tempdir_in(cluster.root())?;
    let pki = cluster.configuration().join("pki").display().to_string();
    let start = |program, flags: String| {
        Background::start(program, &flags.split_whitespace().collect::<Vec<_>>())
    };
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
    ready.map_err(|error| {
        format!(
            "kube-apiserver is not ready: {error}\n{}",
            api_server.printed()
        )
    })?;
    let kubeconfig = cluster
        .configuration()
        .join("admin.kubeconfig")
        .display()
        .to_string();
    let common =
        format!("--kubeconfig={kubeconfig} --master=https://127.0.0.1:{port} --secure-port=0");
    let controllers = start(
        "kube-controller-manager",
        format!(
            "{common} --root-ca-file={pki}/ca.crt --service-account-private-key-file={pki}/sa.key"
        ),
    )?;
    let scheduler = start("kube-scheduler", common)?;
    until_roles_are_aggregated(&server)
        .await
        .map_err(|error| format!("{error}\n{}", controllers.printed()))?;
    table.about = "upstream: ";
    api::watch(&server, cluster.root(), table).await?;
    let created = api::create_and_get(&server, seconds, table).await?;
    let processes = [&store, &api_server, &controllers, &scheduler].into_iter();
    let kilobytes: u64 = processes
        .map(|process| resident(process.pid().try_into()?))
        .sum::<Result<_>>()?;
    table.add(
        "after the load",
        format!("{} MB with {created} ConfigMaps", kilobytes / 1024),
    );
    api::list(&server, table).await?;
    writes::measure(&server, table).await?;
    table.about = "";
    Ok(())
}

/// The role `edit` is empty until a controller has filled it.
async fn until_roles_are_aggregated(server: &Server) -> Result<()> {
    const EDIT: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles/edit";
    let mut connection = server.connect().await?;
    let filled = async {
        while find(
            &connection.call(Method::GET, EDIT, "").await?,
            b"configmaps",
        )
        .is_none()
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(60), filled)
        .await
        .map_err(|_| "kube-controller-manager does not work")?
}
