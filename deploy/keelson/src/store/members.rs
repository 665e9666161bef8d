//! Commands that show and change the store's membership.

use clap::Subcommand;
use keelson_formats::terminal::quoted;
use keelson_grpc::etcdserverpb::Member;
use keelson_machine::store::membership::{announce, promote, remove, update};
use keelson_machine::store::{Access, is_witness};
use keelson_terminal::{Error, Result, say};

#[derive(Subcommand)]
pub enum Action {
    /// Show all members
    List,
    /// Announce a member, as a learner: it catches up and is promoted then
    Add {
        /// The name that it will be started with
        name: String,
        /// URLs at which the others will reach it
        #[arg(long, value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
    },
    /// Let a learner that has caught up vote
    Promote {
        /// Its name or its id
        member: String,
    },
    /// Remove a member permanently: it can come back only as a new one, with an empty data
    /// directory
    Remove {
        /// Its name or its id
        member: String,
    },
    /// Tell the others that a member is reached at other URLs
    Update {
        /// Its name or its id
        member: String,
        /// Its new peer URLs
        #[arg(long, value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
    },
}

fn line(member: &Member) -> String {
    let name = if member.name.is_empty() {
        "(not started)"
    } else {
        &member.name
    };
    let role = if member.is_learner {
        "learner"
    } else if is_witness(member) {
        "witness"
    } else {
        "voter"
    };
    let (peers, clients) = (member.peer_ur_ls.join(","), member.client_ur_ls.join(","));
    format!(
        "{:<16x}  {name:<20} {role:<8} {peers:<32} {clients}",
        member.id
    )
}

pub async fn act(access: &Access, action: Action) -> Result<()> {
    match action {
        Action::List => {
            say!(
                "{:<16}  {:<20} {:<8} {:<32} CLIENT URLS",
                "ID",
                "NAME",
                "ROLE",
                "PEER URLS"
            );
            for report in access.reports_of(access.members().await?).await {
                say!(
                    "{}{}",
                    line(&report.member),
                    if report.status.is_ok() {
                        ""
                    } else {
                        "  (unreachable)"
                    }
                );
            }
        }
        Action::Add { name, peer_urls } => add(access, &name, peer_urls).await?,
        Action::Promote { member } => {
            let id = access.member(&member).await?.id;
            promote(access, id).await?;
            say!("{member} ({id:x}) votes now.");
        }
        Action::Remove { member } => {
            let id = access.member(&member).await?.id;
            let mut staying = access.members().await?;
            staying.retain(|other| other.id != id && !other.is_learner);
            if !staying.is_empty() && staying.iter().all(is_witness) {
                return Err(Error::new(format!(
                    "without {member} only witnesses would vote, and no API server uses those"
                ))
                .hint("let another server join first"));
            }
            remove(access, id).await?;
            say!(
                "{member} ({id:x}) is no member any more. Stop it; to have it back, empty its data directory and\n\
                 announce it anew: keelson store member add {} --peer-urls=...",
                quoted(&member)
            );
        }
        Action::Update { member, peer_urls } => {
            let id = access.member(&member).await?.id;
            update(access, id, peer_urls).await?;
            say!("{member} ({id:x}) is updated.");
        }
    }
    Ok(())
}

async fn add(access: &Access, name: &str, peer_urls: Vec<String>) -> Result<()> {
    let added = announce(access, peer_urls.clone()).await?;
    let id = added.member.map_or(0, |member| member.id);
    let own = peer_urls.iter().map(|url| format!("{name}={url}"));
    let others = added.members.iter().filter(|member| member.id != id);
    let others = others.flat_map(|member| {
        member
            .peer_ur_ls
            .iter()
            .map(|url| format!("{}={url}", member.name))
    });
    let initial: Vec<String> = others.chain(own).collect();
    say!("{name} ({id:x}) is announced as a learner. Start it with an empty data directory and\n");
    say!("    --name={name} --initial-cluster-state=existing");
    say!("    --initial-advertise-peer-urls={}", peer_urls.join(","));
    say!("    --initial-cluster={}\n", initial.join(","));
    say!("and let it vote when it has caught up: keelson store member promote {id:x}");
    Ok(())
}
