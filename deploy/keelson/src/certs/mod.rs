//! `keelson certs`: shows, renews and revokes certificates, and changes the CA.

mod confirmation;
mod copies;
pub mod holders;
pub mod kubeconfig;
mod revoke;

use clap::Subcommand;
use jiff::Timestamp;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::pki::Certificate;
use keelson_machine::{files, host};
use keelson_membership::certs::authorities::Step;
use keelson_membership::certs::{authorities, renewal, report};
use keelson_terminal::{Progress, Result, output, say};
pub use revoke::revoke_node;

use crate::installation::person;

#[derive(Subcommand)]
pub enum Action {
    /// Give this machine new keys and certificates now; it does so by itself after half a year
    Renew,
    /// Change the cluster's CA while it runs: add, then switch, then retire
    Ca {
        #[arg(value_enum)]
        step: Step,
        /// Do not wait for machines that are away; they will have to join again
        #[arg(long)]
        force: bool,
    },
    /// Make all servers refuse the certificates of a user or a node, and close their connections
    Revoke(revoke::Options),
}

pub async fn act(layout: &Layout, action: Option<Action>) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    match action {
        None => return list(layout).await,
        Some(Action::Revoke(options)) => return revoke::act(layout, &cluster, options).await,
        Some(Action::Renew) => {
            renewal::renew(layout, &cluster, true).await?;
            say!("This machine has new keys and certificates, and its processes use them.");
        }
        Some(Action::Ca { step, force }) => change(layout, &cluster, step, force).await?,
    }
    if cluster.is_server() {
        person::give(layout, &cluster).map(drop)
    } else {
        Ok(())
    }
}

async fn change(layout: &Layout, cluster: &Cluster, step: Step, force: bool) -> Result<()> {
    cluster.require_server("change the CA on a server of the cluster")?;
    let (before, revision) = authorities::agreed(layout).await?;
    let after = before.clone().after(step)?;
    let mut progress = Progress::new(if force { 1 } else { 4 });
    if !force {
        progress
            .step(
                "Checking that every machine is ready for it",
                report::until_all_have(layout, &before.bundle()),
            )
            .await?;
    }
    let taken = async {
        authorities::agree(layout, &after, revision).await?;
        renewal::renew(layout, cluster, false).await?;
        report::send(layout, cluster, &report::of_this_machine(layout, cluster)?).await
    };
    progress.step("Taking the step", taken).await?;
    if !force {
        progress
            .step(
                "Waiting for every machine",
                report::until_all_have(layout, &after.bundle()),
            )
            .await?;
        let behind = progress
            .step(
                "Waiting for the copies in objects",
                copies::behind(layout, &after.bundle()),
            )
            .await?;
        output::lines(
            behind
                .iter()
                .map(|copy| format!("Warning: the {copy} still has the CAs of before.")),
        )?;
    }
    say!("\n{}", after.advice());
    Ok(())
}

async fn list(layout: &Layout) -> Result<()> {
    let now = Timestamp::now();
    let day = |time: Timestamp| time.strftime("%F").to_string();
    let mut lines = vec![format!(
        "{:<24} {:<11} {:<11} SIGNED BY",
        "CERTIFICATE", "ENDS", "RENEWAL"
    )];
    for name in files::names(&layout.pki())
        .iter()
        .filter_map(|file| file.strip_suffix(".crt"))
    {
        for certificate in Certificate::all(&files::text(&layout.pki_file(name, "crt"))?) {
            let renewal = if name == "ca" {
                "by command".to_owned()
            } else {
                day(certificate.renewal())
            };
            let mark = if certificate.ends < now {
                "  (has ended)"
            } else {
                ""
            };
            lines.push(format!(
                "{name:<24} {:<11} {renewal:<11} {}{mark}",
                day(certificate.ends),
                certificate.issuer
            ));
        }
    }
    lines.push(String::new());
    lines.push(format!(
        "{:<24} {:<11} TRUSTS (THE FIRST SIGNS)",
        "NODE", "ENDS"
    ));
    match report::all(layout).await {
        Ok(all) => lines.extend(
            all.iter()
                .map(|(node, its)| format!("{node:<24} {:<11} {}", its.ends, its.trusts)),
        ),
        Err(error) => lines.push(error.to_string()),
    }
    output::lines(lines)
}
