//! `keelson certs revoke`.
//!
//! The list is written straight to the store, whose ports do not consult it: root on a server can
//! always undo a mistake.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::pki::Certificate;
use keelson_machine::store::{Access, is_witness};
use keelson_machine::{files, pki};
use keelson_membership::certs::{renewal, revoked};
use keelson_process::identity::revocation::Entry;
use keelson_terminal::{Error, Result, output, say};
use serde_json::Value;

use super::confirmation;
use super::holders::{self, NODE};
use crate::installation::person;

const MAY_ACCEPT: &str = "may still accept the certificates";
/// The length limit for a common name. RFC 5280 allows 64, but the names of nodes and service
/// accounts are longer.
const MAX_NAME_LENGTH: usize = 320;

#[derive(Args)]
#[command(group = ArgGroup::new("which").required(true).args(["user", "node", "file", "list"]))]
pub struct Options {
    /// All certificates that have been issued to this user, and the tokens that the user has
    /// requested; those issued later are valid
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// All certificates that have been issued to this node; it can join again with a new token
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// One certificate: a PEM file, or a kubeconfig that holds it
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Show what is revoked
    #[arg(long, conflicts_with_all = ["undo", "force"])]
    list: bool,
    /// Accept the certificates again
    #[arg(long, conflicts_with = "force")]
    undo: bool,
    /// Also revoke a name that the cluster does not know, the administrator's certificates, or one
    /// of a component that another server may be using
    #[arg(long)]
    force: bool,
}

/// What is revoked: a name's certificates for one key, or all of them.
struct Target {
    name: String,
    key_sha256: Option<String>,
}

pub async fn act(layout: &Layout, cluster: &Cluster, options: Options) -> Result<()> {
    cluster.require_server("type the command on a server")?;
    if let Some(name) = options.node.as_ref().filter(|_| !options.undo)
        && Access::own(layout)?
            .member(name)
            .await
            .is_ok_and(|member| is_witness(&member))
    {
        return Err(Error::new(format!(
            "{name} is a witness, and the store does not read the list of revoked certificates"
        ))
        .hint(
            "remove it with `keelson node remove`, and then change the CA: keelson certs ca add",
        ));
    }
    let target = match (options.user, options.node, options.file) {
        (Some(user), ..) => Target {
            name: user,
            key_sha256: None,
        },
        (_, Some(node), _) => Target {
            name: format!("{NODE}{node}"),
            key_sha256: None,
        },
        (.., Some(file)) => of_file(layout, &file)?,
        (None, None, None) => return list(layout).await,
    };
    if options.undo {
        return undo(layout, &target).await;
    }
    let own: Vec<Certificate> = pki::file_names(cluster)
        .iter()
        .map(|name| Certificate::read(layout, name))
        .collect::<Result<_>>()?;
    check(&target, &own, options.force)?;
    if target.key_sha256.is_none() && !options.force {
        holders::require_known(layout, &target.name).await?;
    }
    let unconfirmed =
        confirmation::revoke(layout, &target.name, target.key_sha256.as_deref()).await?;
    if let Some(node) = target
        .name
        .strip_prefix(NODE)
        .filter(|_| cluster.networking.is_encrypted())
    {
        crate::wireguard::revoke_key(layout, node).await?;
    }
    let confirmed = unconfirmed.into_result(MAY_ACCEPT, "this command");
    match target.key_sha256 {
        _ if confirmed.is_err() => {}
        Some(_) => say!("This certificate of {:?} is revoked.", target.name),
        None => say!(
            "All certificates that {:?} has now are revoked.",
            target.name
        ),
    }
    if is_in_use(&target, &own) {
        renewal::renew(layout, cluster, true).await?;
        person::give(layout, cluster)?;
        say!(
            "This machine has a new one, in {}.",
            layout.kubeconfig("admin").display()
        );
        say!("On the other servers, type: keelson certs renew");
    }
    confirmed
}

/// Shuts out a node that leaves the cluster. A server that does not confirm that is only named,
/// since it may be the next to go.
pub async fn revoke_node(layout: &Layout, node: &str) -> Result<()> {
    let unconfirmed = confirmation::revoke(layout, &format!("{NODE}{node}"), None).await?;
    let command = format!("`keelson certs revoke --node {}`", quoted(node));
    if let Err(error) = unconfirmed.into_result(MAY_ACCEPT, &command) {
        say!("\nWarning: revoking the certificates of {node}: {error}");
    }
    Ok(())
}

fn is_in_use(target: &Target, own: &[Certificate]) -> bool {
    own.iter().any(|own| {
        own.name == target.name
            && target
                .key_sha256
                .as_ref()
                .is_none_or(|key| *key == own.key_sha256)
    })
}

/// Refuses what would lock out the cluster itself. `own` are the certificates that this server
/// uses.
fn check(target: &Target, own: &[Certificate], force: bool) -> Result<()> {
    let name = &target.name;
    if name.is_empty() || name == NODE || name.len() > MAX_NAME_LENGTH {
        return Err(Error::new(format!(
            "a name has 1 to {MAX_NAME_LENGTH} characters"
        )));
    }
    let is_of_servers = own.iter().any(|own| own.name == *name) && !name.starts_with(NODE);
    if name == pki::ADMINISTRATOR && !force {
        return Err(Error::new("this would lock out the administrator's kubeconfigs")
            .hint("add --force: this machine then gets a new one, and other servers do by `keelson certs renew`"));
    }
    if name != pki::ADMINISTRATOR && is_in_use(target, own) {
        return Err(Error::new(format!(
            "the cluster's own component {name} uses this certificate"
        ))
        .hint(
            "copy its file, replace it with `keelson certs renew`, and revoke the copy with --file",
        ));
    }
    if is_of_servers && !force {
        return Err(Error::new(format!(
            "the component {name} of another server may be using this certificate"
        ))
        .hint("type `keelson certs renew` on every server, and then add --force"));
    }
    Ok(())
}

fn of_file(layout: &Layout, file: &Path) -> Result<Target> {
    let mut found = certificates_in(&files::text(file)?);
    let authorities = Certificate::all(&files::text(&layout.pki_file("ca", "crt"))?);
    found.retain(|found| {
        found.name != found.issuer && authorities.iter().any(|ca| ca.name == found.issuer)
    });
    match &found[..] {
        [only] => Ok(Target {
            name: only.name.clone(),
            key_sha256: Some(only.key_sha256.clone()),
        }),
        _ => Err(Error::new(format!(
            "{} holds {} client certificates of this cluster",
            file.display(),
            found.len()
        ))
        .hint("name a PEM file or a kubeconfig with exactly one, or revoke by --user or --node")),
    }
}

/// Returns the certificates of a kubeconfig's users, or the certificates in a PEM file.
fn certificates_in(text: &str) -> Vec<Certificate> {
    let parsed = keelson_formats::yaml::parse_yaml(text.as_bytes(), &Default::default());
    let kubeconfig = parsed.map_or(Value::Null, |parsed| parsed.value);
    let Some(users) = kubeconfig["users"].as_array() else {
        return Certificate::all(text);
    };
    let encoded = users
        .iter()
        .filter_map(|user| user["user"]["client-certificate-data"].as_str());
    let decoded = encoded.filter_map(|data| BASE64_STANDARD.decode(data.trim()).ok());
    decoded
        .flat_map(|pem| Certificate::all(&String::from_utf8_lossy(&pem)))
        .collect()
}

async fn undo(layout: &Layout, Target { name, key_sha256 }: &Target) -> Result<()> {
    let remove = |entries: &mut Vec<Entry>| {
        let is_meant = |entry: &mut Entry| {
            entry.name == *name && (key_sha256.is_none() || entry.key_sha256 == *key_sha256)
        };
        match entries.extract_if(.., is_meant).count() {
            0 => Err(Error::new(format!("the list has no such entry for {name:?}"))
                .hint("see `keelson certs revoke --list`; --user and --node undo all entries of a name")),
            _ => Ok(()),
        }
    };
    let unconfirmed = confirmation::change(layout, remove).await?;
    unconfirmed.into_result(
        "may still reject the certificates",
        "`keelson status --cluster`",
    )?;
    say!("The revocation for {name:?} is undone.");
    Ok(())
}

async fn list(layout: &Layout) -> Result<()> {
    let mut lines = vec![format!("{:<36} {:<21} CERTIFICATES", "NAME", "REVOKED")];
    for entry in revoked::read(layout)
        .await?
        .0
        .into_iter()
        .filter(|entry| entry.name != revoked::CANARY)
    {
        let time = format!(
            "{:.0}",
            Timestamp::from_millisecond(entry.revoked_at).unwrap_or_default()
        );
        let which = entry
            .key_sha256
            .map_or("all issued until then".to_owned(), |key| {
                format!("key SHA256={key}")
            });
        lines.push(format!("{:<36} {time:<21} {which}", entry.name));
    }
    output::lines(lines)
}

#[cfg(test)]
mod tests {
    use keelson_machine::pki::{Authority, SigningRequest, Subject};

    use super::*;

    #[test]
    fn the_cluster_is_not_locked_out_by_accident() {
        let own =
            [pki::ADMINISTRATOR, "keelson:operator", "system:node:here"].map(|name| Certificate {
                name: name.to_owned(),
                key_sha256: "own".to_owned(),
                ..Certificate::default()
            });
        // Allowed without --force, and with it.
        for (name, key, allowed) in [
            ("ada", None, [true, true]),
            ("system:node:there", None, [true, true]),
            ("system:node:here", None, [false, false]),
            ("system:node:here", Some("old"), [true, true]),
            ("keelson:operator", None, [false, false]),
            ("keelson:operator", Some("own"), [false, false]),
            ("keelson:operator", Some("old"), [false, true]),
            (pki::ADMINISTRATOR, None, [false, true]),
            (pki::ADMINISTRATOR, Some("own"), [false, true]),
            ("", None, [false, false]),
        ] {
            let target = Target {
                name: name.to_owned(),
                key_sha256: key.map(str::to_owned),
            };
            assert_eq!(
                [false, true].map(|force| check(&target, &own, force).is_ok()),
                allowed,
                "{name} {key:?}"
            );
        }
    }

    #[test]
    fn certificates_are_found_in_files_and_know_when_they_were_issued() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (authority, before) = (
            Authority::ensure(&Layout::new(root.path()))?,
            Timestamp::now().as_millisecond(),
        );
        let pem = authority.sign(
            &SigningRequest::new("a")?.pem,
            &Subject::of_node("a", [192, 0, 2, 1].into()),
        )?;
        let kubeconfig = format!(
            "# a\nusers:\n- user:\n    client-certificate-data: {}\n",
            BASE64_STANDARD.encode(&pem)
        );
        for text in [pem, kubeconfig] {
            let found = certificates_in(&text.replace('\n', "\r\n"));
            let entry = |revoked_at| Entry {
                name: "system:node:a".to_owned(),
                revoked_at,
                key_sha256: None,
            };
            assert!(
                !found[0].is_revoked_by(&entry(before - 1))
                    && found[0].is_revoked_by(&entry(Timestamp::now().as_millisecond()))
            );
        }
        Ok(())
    }
}
