//! Before a server becomes a member of the store, its API server's binary compares its encryption
//! of Secrets with the cluster's.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::plan::Facts;
use keelson_machine::{pki, plan};
use keelson_membership::keys;
use keelson_terminal::{Error, Result};

const FLAG: &str = "--compare-encryption";
const SERVERS: &str = "--etcd-servers=";

pub async fn check(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    pki::ensure(layout, cluster, &plan::host_addresses(cluster, facts))?;
    keys::ensure(layout, cluster)?;
    let processes = plan::processes(cluster, layout, facts);
    let server = plan::named(&processes, "apiserver")?[0];
    let run = async |arguments: &[String]| {
        let output = tokio::process::Command::new(&server.binary)
            .args(arguments)
            .current_dir("/")
            .output()
            .await;
        output.map_err(|error| Error::file("run", &server.binary, error))
    };
    let members = cluster
        .joined
        .iter()
        .flat_map(|joined| joined.members.iter().flatten());
    let urls: Vec<&str> = members.map(|member| member.client_url.as_str()).collect();
    let mut arguments = server.arguments.clone();
    arguments
        .retain(|argument| !argument.starts_with(SERVERS) && !argument.starts_with("--trace-dir="));
    arguments.extend([format!("{SERVERS}{}", urls.join(",")), FLAG.to_owned()]);
    let output = run(&arguments).await?;
    if output.status.success() {
        return Ok(());
    }
    let said = [output.stdout, output.stderr].concat();
    Err(Error::new("this server cannot join with its settings for the encryption of Secrets")
        .quoting(String::from_utf8_lossy(&said).lines().last().unwrap_or_default())
        .hint(
            "copy the servers' EncryptionConfiguration here, and type the command again with --flag \
               apiserver=--encryption-provider-config=FILE; if they have none of their own, give this one none either",
        ))
}
