//! `keelson token`: creates, lists and revokes the tokens with which machines join.

use std::net::SocketAddr;

use clap::Subcommand;
use jiff::{SignedDuration, Timestamp};
use keelson_backup::trial;
use keelson_machine::cluster::{Cluster, Layout, Network};
use keelson_machine::processes::supervisor;
use keelson_machine::{files, host, plan};
use keelson_membership::incarnation::superseded;
use keelson_membership::join::line::{ID, SECRET, Token};
use keelson_membership::join::pinned::fingerprint;
use keelson_membership::join::token::{Kept, Role, directory, kept};
use keelson_membership::join::{pinned, protocol};
use keelson_membership::keys;
use keelson_terminal::{Error, Result, output};

use crate::up;

const MAX_TTL: SignedDuration = SignedDuration::from_hours(24 * 365);

#[derive(Subcommand)]
pub enum TokenAction {
    /// Make a token, and print the command that another machine joins with
    Create {
        /// What the machine becomes: a worker runs pods, a server also has a part in running the
        /// cluster, a witness only votes in the store
        #[arg(long, value_enum, default_value_t = Role::Worker)]
        role: Role,
        /// How long it is valid, such as 30m or 24h [default: 24h for workers, else 1h]
        #[arg(long, value_parser = time_to_live)]
        ttl: Option<SignedDuration>,
        /// How many machines may join with it [default: any number of workers, or one server or
        /// witness]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
        machines: Option<u32>,
    },
    /// Show the tokens that are valid
    List,
    /// Make a token worthless
    Revoke {
        /// Its first part, as `list` shows it
        id: String,
    },
}

fn time_to_live(text: &str) -> Result<SignedDuration, String> {
    match text.parse::<SignedDuration>() {
        Ok(time) if time > SignedDuration::ZERO && time <= MAX_TTL => Ok(time),
        Ok(_) => Err("a token is valid for a year at most".to_owned()),
        Err(_) => Err("write a time such as 30m or 24h".to_owned()),
    }
}

pub async fn act(layout: &Layout, action: TokenAction) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    cluster.require_server("make tokens on a server of the cluster")?;
    trial::refuse(&cluster)?;
    superseded::refuse(layout, &cluster)?;
    match action {
        TokenAction::Create {
            role,
            ttl,
            machines,
        } => {
            // Any other role gets at the store, or at the CA's key.
            let (hours, max_machines) = if role == Role::Worker {
                (24, None)
            } else {
                (1, Some(1))
            };
            let ttl = ttl.unwrap_or(SignedDuration::from_hours(hours));
            create(layout, &cluster, role, ttl, machines.or(max_machines)).await
        }
        TokenAction::List => {
            let mut lines = vec![format!("{:<10} {:<8} EXPIRES", "TOKEN", "ROLE")];
            lines.extend(kept(layout).iter().map(|(id, kept)| {
                let end = Timestamp::from_second(kept.expires)
                    .map(|end| end.to_string())
                    .unwrap_or_default();
                format!("{id:<10} {:<8} {end}", kept.role)
            }));
            output::lines(lines)
        }
        TokenAction::Revoke { id } => {
            let id = id.split('.').next().unwrap_or_default().to_owned();
            if !kept(layout).iter().any(|(known, _)| *known == id) {
                return Err(
                    Error::new(format!("there is no token {id}")).hint("see `keelson token list`")
                );
            }
            files::remove(&directory(layout).join(&id))?;
            output::show(&format!("Token {id} is revoked.\n"))
        }
    }
}

/// Makes a token, and opens the port. Returns that port's address, the token and its end.
pub async fn issue(
    layout: &Layout,
    role: Role,
    ttl: SignedDuration,
    max_machines: Option<u32>,
) -> Result<(SocketAddr, Token, Timestamp)> {
    let _alone = files::lock(&layout.configuration())?;
    let mut cluster =
        Cluster::load(layout)?.ok_or_else(|| Error::new("the cluster was removed just now"))?;
    if cluster.network == Network::Namespaces {
        return Err(Error::new(
            "the nodes of this cluster live in namespaces of this machine, where others cannot reach them",
        )
        .hint("make a cluster of one node with `keelson up --network=host`, and let machines join that"));
    }
    if plan::host_address(&cluster, &host::facts()).is_loopback() {
        return Err(Error::new("this machine has no address by which others could reach it")
            .hint("connect it to their network, and name its address there: keelson up --node-ip ADDRESS"));
    }
    if role != Role::Witness {
        up::encrypt_network_if_alone(layout, &mut cluster).await?;
    }
    if role != Role::Worker {
        up::open_store(layout, &mut cluster).await?;
    }
    let file = layout.pki_file("ca", "crt");
    let authority =
        std::fs::read_to_string(&file).map_err(|error| Error::file("read", &file, error))?;
    let authority = pinned::certificate(&authority)?;
    let random =
        |bytes: usize| hex::encode((0..bytes).map(|_| rand::random::<u8>()).collect::<Vec<_>>());
    let token = Token {
        id: random(ID),
        secret: random(SECRET),
        authority: fingerprint(&authority),
    };
    let end = Timestamp::now() + ttl;
    let (secret_hash, expires) = (role.hash(&token.secret), end.as_second());
    Kept {
        secret_hash,
        expires,
        role,
        max_machines,
        machines: Vec::new(),
    }
    .save(layout, &token.id)?;
    // It opens the port for as long as there are tokens.
    supervisor::start(layout)?;
    let address = SocketAddr::new(
        plan::api_address(&cluster, &host::facts()),
        cluster.ports().join,
    );
    // The command may be typed the moment it is printed.
    let open = async {
        while tokio::net::TcpStream::connect(("127.0.0.1", address.port()))
            .await
            .is_err()
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(protocol::TIMEOUT.min(ttl.unsigned_abs()), open)
        .await
        .is_err()
    {
        let log = layout.log(supervisor::NAME);
        output::warn(format_args!(
            "Port {} is not open yet: check {}",
            address.port(),
            log.display()
        ));
    }
    Ok((address, token, end))
}

async fn create(
    layout: &Layout,
    cluster: &Cluster,
    role: Role,
    ttl: SignedDuration,
    max_machines: Option<u32>,
) -> Result<()> {
    let (address, token, end) = issue(layout, role, ttl, max_machines).await?;
    if role == Role::Witness
        && keys::load(layout)?.encryption.keys().0.is_none()
        && keys::users_configuration(cluster).is_none()
    {
        output::warn(format_args!(
            "Warning: Secrets are not encrypted on the witness's disk until: keelson keys encrypt"
        ));
    }
    let flag = if role == Role::Witness {
        " --witness"
    } else {
        ""
    };
    let secrecy = match role {
        Role::Worker => "",
        Role::Witness => " Whoever has it can read and change the store: keep it secret.",
        Role::Server => " Whoever has it can take over the cluster: keep it secret.",
    };
    let limit = max_machines
        .map(|count| format!(", for {count} machine(s)"))
        .unwrap_or_default();
    output::show(&format!(
        "On the machine that shall join as a {role}, with Keelson installed:\n\n    \
         sudo keelson join {address} --token {token}{flag}\n\nThe token is valid until {end:.0}{limit}.{secrecy}\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_bound() {
        assert_eq!(time_to_live("90m"), Ok(SignedDuration::from_mins(90)));
        for wrong in ["", "1", "-1h", "9000h"] {
            assert!(time_to_live(wrong).is_err(), "{wrong}");
        }
    }
}
