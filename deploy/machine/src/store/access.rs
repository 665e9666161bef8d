//! The way to a store's members.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::Args;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use keelson_formats::host::without_brackets;
use keelson_grpc::WITNESS_SCHEME;
use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use keelson_grpc::raft::IdentifyRequest;
use keelson_grpc::raft::raft_client::RaftClient;
use keelson_process::identity::TlsFiles;
use keelson_terminal::{Error, Result, in_time};
use keelson_tls::Bundle;
use tonic::transport::{Channel, ClientTlsConfig, Identity};

use crate::cluster::{self, Cluster, Layout, servers, url};
use crate::files;
use crate::pki::{Authority, SigningRequest, Subject};

/// Each endpoint is asked so much later than the one before it: the nearest is taken if it is well.
const STAGGER: Duration = Duration::from_millis(50);
const CONNECT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The connections whose last request succeeded, keyed by URL. The supervisor asks the store every
/// few seconds, and a TLS handshake for each request would be a large part of what an idle store
/// does.
static IDLE: Mutex<BTreeMap<String, (Option<Credentials>, Channel)>> = Mutex::new(BTreeMap::new());

/// The TLS credentials of a store client, in PEM.
#[derive(Clone, PartialEq)]
struct Credentials {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Credentials {
    fn read(
        TlsFiles {
            ca,
            certificate,
            key,
        }: &TlsFiles,
    ) -> Result<Self> {
        Ok(Self {
            ca: files::read(ca)?,
            certificate: files::read(certificate)?,
            key: files::read(key)?,
        })
    }

    fn config(&self) -> ClientTlsConfig {
        ClientTlsConfig::new().identity(Identity::from_pem(&self.certificate, &self.key))
    }
}

pub struct Access {
    endpoints: Vec<String>,
    tls: Option<Credentials>,
    /// The user named the endpoints, and means no others.
    is_given: bool,
}

/// A member of the store, and what it says of itself.
pub struct Report {
    pub member: Member,
    pub status: Result<StatusResponse>,
}

/// A member that has not started yet is not known to be a witness.
pub fn is_witness(member: &Member) -> bool {
    member
        .client_ur_ls
        .iter()
        .any(|url| url.starts_with(WITNESS_SCHEME))
}

impl Report {
    pub fn url(&self) -> &str {
        self.member.client_ur_ls.first().map_or("", String::as_str)
    }

    pub fn leads(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| {
            status
                .header
                .is_some_and(|header| header.member_id == status.leader)
        })
    }
}

impl Access {
    pub fn new(layout: &Layout, given: Endpoints) -> Result<Self> {
        if given.endpoints.is_empty() {
            Cluster::load(layout)?
                .iter()
                .try_for_each(|cluster| cluster.refuse_witness("manage the store on a server"))?;
            return Self::own(layout);
        }
        let tls = match (&given.cacert, &given.cert, &given.key) {
            (None, None, None) => None,
            (Some(ca), Some(certificate), Some(key)) => {
                Some(Credentials::read(&TlsFiles::new(ca, certificate, key))?)
            }
            _ => {
                return Err(
                    Error::new("--cacert, --cert and --key belong together").hint("give all three")
                );
            }
        };
        let whole = |url: String| {
            if url.contains("://") {
                url
            } else {
                format!("http://{url}")
            }
        };
        Ok(Self {
            endpoints: given.endpoints.into_iter().map(whole).collect(),
            tls,
            is_given: true,
        })
    }

    /// To the store of this machine's cluster, as the operator. A witness reaches only its own
    /// member.
    pub fn own(layout: &Layout) -> Result<Self> {
        let hint = "name its directory with --root, or the members of a store with --endpoints";
        let cluster = Cluster::demand_or(layout, hint)?;
        if cluster.is_witness {
            let tls = Some(Credentials::read(
                &layout.identity(&cluster.identity_name()),
            )?);
            return Ok(Self {
                endpoints: vec![cluster.client_url(0)],
                tls,
                is_given: true,
            });
        }
        let others = servers::known(layout)
            .into_iter()
            .map(|server| url(server.address, server.ports().store_client));
        let endpoints = (0..cluster.members)
            .map(|index| cluster.client_url(index))
            .chain(others)
            .collect();
        Ok(Self {
            endpoints,
            tls: Some(Credentials::read(&layout.identity("operator"))?),
            is_given: false,
        })
    }

    /// Returns the access to these members for a machine that has the key of their CA in `layout`,
    /// but no identity of their incarnation. It signs itself an operator's certificate, which is
    /// not stored.
    pub fn with_authority(
        layout: &Layout,
        endpoints: Vec<String>,
        incarnation: u64,
    ) -> Result<Self> {
        let (common_name, organizations) = (
            "keelson:operator".to_owned(),
            vec!["system:masters".to_owned()],
        );
        let SigningRequest { key, pem } = SigningRequest::new(&common_name)?;
        let subject = Subject {
            common_name,
            organizations,
            incarnation,
            ..Subject::default()
        };
        let certificate = Authority::ensure(layout)?
            .sign(&pem, &subject)?
            .into_bytes();
        let ca = files::read(&layout.pki_file("ca", "crt"))?;
        Ok(Self {
            endpoints,
            tls: Some(Credentials {
                ca,
                certificate,
                key: key.into_bytes(),
            }),
            is_given: true,
        })
    }

    pub async fn connect(&self, url: &str) -> Result<Channel> {
        let url = url.trim_start_matches(WITNESS_SCHEME);
        let failed = |error: &dyn std::fmt::Display| Error::tried(format!("reach {url}"), error);
        let endpoint = Channel::from_shared(url.to_owned()).map_err(|error| failed(&error))?;
        // So that no call waits for ever at a member that stops on the way.
        let endpoint = endpoint.http2_keep_alive_interval(RESPONSE_TIMEOUT);
        let endpoint = match &self.tls {
            Some(tls) if url.starts_with("https://") => {
                // tonic would take the brackets of an IPv6 address for a part of the name.
                let name = without_brackets(endpoint.uri().host().unwrap_or_default()).to_owned();
                let verifier = Bundle::of_cluster(&tls.ca)
                    .map_err(|error| failed(&error))?
                    .server_verifier();
                endpoint
                    .tls_config_with_verifier(tls.config().domain_name(name), verifier)
                    .map_err(|error| failed(&error))?
            }
            _ => endpoint,
        };
        in_time(&format!("reach {url}"), CONNECT, endpoint.connect()).await
    }

    /// Makes a request over the idle connection to `url`, or a new one. A connection is kept only
    /// if its request succeeds.
    async fn request<T, F>(
        &self,
        url: &str,
        send: impl FnOnce(Channel) -> F,
    ) -> Result<(Channel, T)>
    where
        F: Future<Output = Result<T>>,
    {
        let idle = || IDLE.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = idle()
            .remove(url)
            .filter(|(credentials, _)| *credentials == self.tls);
        let channel = match kept {
            Some((_, channel)) => channel,
            None => self.connect(url).await?,
        };
        let response = send(channel.clone()).await?;
        idle().insert(url.to_owned(), (self.tls.clone(), channel.clone()));
        Ok((channel, response))
    }

    /// The first member that responds, if possible one that is in touch with a leader.
    pub async fn any(&self) -> Result<Channel> {
        Ok(self.best().await?.0)
    }

    /// As the member that responds knows them, also without a quorum.
    pub async fn members(&self) -> Result<Vec<Member>> {
        Ok(self.best().await?.1)
    }

    /// As the store has agreed on them.
    pub async fn members_now(&self) -> Result<Vec<Member>> {
        Ok(self.first(true).await?.1)
    }

    async fn best(&self) -> Result<(Channel, Vec<Member>)> {
        match tokio::time::timeout(CONNECT, self.first(true)).await {
            Ok(Ok(found)) => Ok(found),
            _ => self.first(false).await,
        }
    }

    async fn first(&self, linearizable: bool) -> Result<(Channel, Vec<Member>)> {
        let mut responses = FuturesUnordered::new();
        for (index, url) in (0..).zip(&self.endpoints) {
            responses.push(async move {
                tokio::time::sleep(STAGGER * index).await;
                let list = |channel| async move {
                    let listed = async {
                        let listed = ClusterClient::new(channel)
                            .member_list(MemberListRequest { linearizable })
                            .await;
                        listed.map_err(|status| status.message().to_owned())
                    };
                    Ok(in_time(&format!("ask {url}"), RESPONSE_TIMEOUT, listed)
                        .await?
                        .into_inner()
                        .members)
                };
                self.request(url, list).await
            });
        }
        let mut reasons = Vec::new();
        while let Some(response) = responses.next().await {
            match response {
                Ok(found) => return Ok(found),
                Err(error) => reasons.push(error.to_string()),
            }
        }
        Err(Error::new(format!("no member responds: {}", reasons.join("; "))).hint(
            "start the members (`keelson up`); if most of them are lost for good, see `keelson store recover --help`",
        ))
    }

    /// Returns a report on each member. Reports on the endpoints instead if they were given
    /// explicitly or the members cannot be listed.
    pub async fn reports(&self) -> Vec<Report> {
        let members = if self.is_given {
            None
        } else {
            self.members().await.ok()
        };
        let at = |url: &String| Member {
            client_ur_ls: vec![url.clone()],
            ..Member::default()
        };
        self.reports_of(members.unwrap_or_else(|| self.endpoints.iter().map(at).collect()))
            .await
    }

    /// All are asked at once.
    pub async fn reports_of(&self, mut members: Vec<Member>) -> Vec<Report> {
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let report = |member: Member| async move {
            let status = match member.client_ur_ls.first() {
                Some(url) => self.status(url).await,
                None => Err(Error::new("it has not started yet")),
            };
            Report { member, status }
        };
        join_all(members.into_iter().map(report)).await
    }

    /// A member by its name or by its id.
    pub async fn member(&self, wanted: &str) -> Result<Member> {
        let members = self.members().await?;
        let is_wanted =
            |member: &&Member| member.name == wanted || format!("{:x}", member.id) == wanted;
        let known: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        let found = members.iter().find(is_wanted).cloned();
        found.ok_or_else(|| {
            Error::new(format!("the store has no member {wanted}")).hint(format!(
                "it has {}; `keelson store member list` shows their ids",
                known.join(", ")
            ))
        })
    }

    pub async fn status(&self, url: &str) -> Result<StatusResponse> {
        let ask = |channel| async move {
            // One that has stopped takes the call and says nothing.
            let response = tokio::time::timeout(
                RESPONSE_TIMEOUT,
                MaintenanceClient::new(channel).status(StatusRequest {}),
            )
            .await;
            let response = response
                .unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("it does not respond")));
            response
                .map(tonic::Response::into_inner)
                .map_err(|status| refused("ask the member", &status))
        };
        Ok(self.request(url, ask).await?.1)
    }

    /// Whether a member takes part in Raft. This asks its peer port, which is the only one that
    /// admits a witness.
    pub async fn takes_part(&self, member: &Member) -> bool {
        let asked = async {
            let channel = self.connect(member.peer_ur_ls.first()?).await.ok()?;
            RaftClient::new(channel)
                .identify(IdentifyRequest { asker: 0 })
                .await
                .ok()
        };
        matches!(tokio::time::timeout(RESPONSE_TIMEOUT, asked).await, Ok(Some(response)) if !response.get_ref().is_young)
    }

    /// The endpoint that leads.
    pub async fn leader(&self) -> Result<String> {
        if let Some(leader) = self.reports().await.iter().find(|report| report.leads()) {
            return Ok(leader.url().to_owned());
        }
        Err(Error::new("none of the endpoints leads")
            .hint("name all members in --endpoints; without a quorum there is no leader: start the other members"))
    }
}

/// What the store said, with what a person can do about it.
pub fn refused(what: &str, status: &tonic::Status) -> Error {
    let error = Error::tried(what, status.message());
    let advice = [
        (
            "in sync with leader",
            "it is still catching up: try again in a moment",
        ),
        (
            "not enough started members",
            "start the members that are down first: the change would cost the quorum",
        ),
        (
            "no leader",
            "start enough members for a quorum; if they are lost for good, see `keelson store recover --help`",
        ),
        (
            "permission denied",
            "use a certificate whose name is in --client-cert-allowed-cn",
        ),
        (
            "required revision has been compacted",
            "that history is gone already; there is nothing to do",
        ),
        (
            "future revision",
            "`keelson store status` shows the present revision",
        ),
        (
            "Peer URLs already exists",
            "remove the member that has these URLs first: keelson store member remove NAME",
        ),
        (
            "can only promote a learner",
            "it is a voter already; there is nothing to do",
        ),
    ];
    match advice
        .iter()
        .find(|(words, _)| status.message().contains(words))
    {
        Some((_, advice)) => error.hint(*advice),
        None => error,
    }
}

/// Leaves the witnesses out.
pub fn of_servers(mut members: Vec<cluster::Member>) -> Vec<cluster::Member> {
    members.retain(|member| !member.client_url.starts_with(WITNESS_SCHEME));
    members
}

/// All members that have been started, as other machines reach them.
pub async fn members(layout: &Layout) -> Result<Vec<cluster::Member>> {
    let members = Access::own(layout)?.members_now().await?;
    let known = members.into_iter().filter_map(|member| {
        let (peer_url, client_url) = (
            member.peer_ur_ls.into_iter().next()?,
            member.client_ur_ls.into_iter().next()?,
        );
        Some(cluster::Member {
            name: member.name,
            peer_url,
            client_url,
        })
    });
    Ok(known.collect())
}

/// How the store is reached when it is not the one of the cluster below --root.
#[derive(Args, Default)]
pub struct Endpoints {
    /// Client URLs of the members of any raftstore, instead of the cluster below --root
    #[arg(long, value_delimiter = ',', value_name = "URL,...", global = true)]
    endpoints: Vec<String>,
    /// The CA of the members' certificates
    #[arg(long, value_name = "FILE", global = true)]
    cacert: Option<PathBuf>,
    /// This client's certificate
    #[arg(long, value_name = "FILE", global = true)]
    cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", global = true)]
    key: Option<PathBuf>,
}
