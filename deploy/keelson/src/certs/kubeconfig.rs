//! `keelson kubeconfig`: credentials for another machine, or for somebody else.

use std::fs::{File, Permissions};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use keelson_machine::cluster::{Cluster, Layout, servers, url};
use keelson_machine::pki::kubeconfig::{document, with_ca, with_keys};
use keelson_machine::pki::{Authority, SigningRequest, Subject};
use keelson_machine::{files, host, plan};
use keelson_terminal::{Error, Result, output};
use serde_json::{Value, json};

use crate::certs::holders;

#[derive(Args)]
pub struct Options {
    /// Address or name by which that machine reaches an API server; a name may stand for all
    /// servers [default: the virtual IP or this machine's address, and a further context for each
    /// server]
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<String>,

    /// Whom it is for; the cluster knows them by this name [default: the administrator]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,

    /// A group that the user is in; may be given again
    #[arg(long = "group", value_name = "NAME", requires = "user")]
    groups: Vec<String>,

    #[command(flatten)]
    oidc: Oidc,
}

#[derive(Args)]
struct Oidc {
    /// Print one without a certificate, whose user logs in at this OpenID Connect issuer; it needs
    /// the kubelogin plugin
    #[arg(
        long,
        value_name = "URL",
        requires = "oidc_client_id",
        conflicts_with = "user"
    )]
    oidc_issuer_url: Option<String>,

    /// Client ID at that issuer
    #[arg(long, value_name = "ID", requires = "oidc_issuer_url")]
    oidc_client_id: Option<String>,

    /// Client secret, if the issuer requires one; everybody who gets the kubeconfig can read it
    #[arg(long, value_name = "SECRET", requires = "oidc_issuer_url")]
    oidc_client_secret: Option<String>,

    /// A scope beside openid, such as email or groups; may be given again
    #[arg(long, value_name = "SCOPE", requires = "oidc_issuer_url")]
    oidc_extra_scope: Vec<String>,

    /// CA of the issuer's certificate [default: the CAs of the user's machine]
    #[arg(long, value_name = "FILE", requires = "oidc_issuer_url")]
    oidc_ca_file: Option<PathBuf>,
}

impl Oidc {
    /// A kubeconfig's user that gets its tokens from kubelogin. None without an issuer.
    fn user(&self) -> Result<Option<Value>> {
        let Some(issuer) = &self.oidc_issuer_url else {
            return Ok(None);
        };
        if !issuer.starts_with("https://") {
            return Err(Error::new(format!(
                "the issuer {issuer:?} does not begin with https://"
            ))
            .hint("give the URL that the API server has as --oidc-issuer-url"));
        }
        let mut arguments = vec![
            "oidc-login".to_owned(),
            "get-token".to_owned(),
            format!("--oidc-issuer-url={issuer}"),
        ];
        arguments.extend(
            self.oidc_client_id
                .iter()
                .map(|id| format!("--oidc-client-id={id}")),
        );
        arguments.extend(
            self.oidc_client_secret
                .iter()
                .map(|secret| format!("--oidc-client-secret={secret}")),
        );
        arguments.extend(
            self.oidc_extra_scope
                .iter()
                .map(|scope| format!("--oidc-extra-scope={scope}")),
        );
        if let Some(file) = &self.oidc_ca_file {
            arguments.push(format!(
                "--certificate-authority-data={}",
                STANDARD.encode(files::read(file)?)
            ));
        }
        Ok(Some(json!({ "exec": {
            "apiVersion": "client.authentication.k8s.io/v1",
            "command": "kubectl",
            "args": arguments,
            "interactiveMode": "IfAvailable",
        } })))
    }
}

/// Prints a kubeconfig for another machine, or for somebody else.
pub fn print(layout: &Layout, options: &Options) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::load(layout)?
        .filter(Cluster::is_server)
        .ok_or_else(|| {
            Error::new(format!(
                "there is no server of a cluster below {}",
                layout.root().display()
            ))
            .hint(
                "run this on the machine where `keelson up` made the cluster, or on another server",
            )
        })?;
    let port = cluster.ports().api;
    let clusters = match &options.server {
        Some(host) => {
            let server = match host.parse::<IpAddr>() {
                Ok(address) => url(address, port),
                Err(_) if host.contains(':') => {
                    format!("https://{}", host.trim_start_matches("https://"))
                }
                Err(_) => format!("https://{host}:{port}"),
            };
            // Every server's certificate has this name, whatever it is reached by.
            vec![json!({ "server": server, "tls-server-name": "kubernetes" })]
        }
        None if cluster.is_trial => {
            vec![json!({ "server": url(Ipv4Addr::LOCALHOST.into(), port) })]
        }
        None => {
            let own = cluster
                .advertise_address
                .unwrap_or_else(|| plan::host_address(&cluster, &host::facts()));
            let others = servers::known(layout)
                .into_iter()
                .map(|server| url(server.address, server.ports().api));
            let first = cluster
                .virtual_ip
                .into_iter()
                .chain([own])
                .map(|address| url(address, port));
            first
                .chain(others)
                .map(|server| json!({ "server": server }))
                .collect()
        }
    };
    let ca = files::read(&layout.pki_file("ca", "crt"))?;
    if let Some(user) = options.oidc.user()? {
        return output::show(&document("oidc", with_ca(clusters, &ca), user));
    }
    let text = match &options.user {
        None => {
            let [certificate, key] =
                ["crt", "key"].map(|extension| files::read(&layout.pki_file("admin", extension)));
            with_keys("admin", clusters, &ca, &certificate?, &key?)
        }
        Some(user) => {
            let subject = Subject {
                common_name: user.clone(),
                organizations: options.groups.clone(),
                ..Subject::default()
            };
            let request = SigningRequest::new(user)?;
            let certificate = Authority::ensure(layout)?.sign(&request.pem, &subject)?;
            holders::note_issue(layout, user)?;
            with_keys(
                user,
                clusters,
                &ca,
                certificate.as_bytes(),
                request.key.as_bytes(),
            )
        }
    };
    make_stdout_private().map_err(|error| {
        Error::tried("keep other users from reading the kubeconfig", error)
            .hint("redirect it to another file system")
    })?;
    output::show(&text)
}

/// A shell creates the file of a redirection with the user's umask, which usually lets everybody
/// read it.
fn make_stdout_private() -> std::io::Result<()> {
    let stdout = File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = stdout.metadata()?;
    if metadata.is_file() && metadata.permissions().mode() & 0o077 != 0 {
        stdout.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}
