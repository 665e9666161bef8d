//! The guard's requests for promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keelson_client::{ClientOptions, Kubeconfig};
use keelson_fencing::holder::Holder;
use keelson_fencing::membership;
use keelson_fencing::polling::{self, Asker};
use keelson_grpc::promises::RenewRequest;
use keelson_process::BoxError;
use nodeagent_volumes::kernel::boot_time;
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Status;
use tonic::transport::Channel;

use super::exchange::Orders;

/// How soon the guard has a renewed certificate or a new CA.
const IDENTITY_PERIOD: Duration = Duration::from_secs(3);

/// What the guard's threads share. None does I/O under its lock.
pub struct State {
    pub orders: Orders,
    pub holder: Holder,
    pub errors: BTreeMap<String, String>,
    pub is_ending: bool,
    identity: Result<ClientOptions, String>,
}

impl State {
    pub fn new(orders: Orders, holder: Holder) -> State {
        let identity = Err("the node's kubeconfig has not been read yet".to_owned());
        State {
            orders,
            holder,
            errors: BTreeMap::new(),
            is_ending: false,
            identity,
        }
    }
}

/// Returns only with an error.
pub fn run(state: &Mutex<State>) -> Result<(), BoxError> {
    keelson_tls::provider();
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let mut termination = signal(SignalKind::terminate())?;
            let await_termination = async {
                termination.recv().await;
                state.lock().is_ending = true;
            };
            read_identity(state).await;
            let follow_identity = async {
                loop {
                    tokio::time::sleep(IDENTITY_PERIOD).await;
                    read_identity(state).await;
                }
            };
            let renewer = Renewer(state);
            let ((), (), ()) =
                tokio::join!(await_termination, follow_identity, polling::poll(&renewer));
            Ok(())
        })
}

/// Keeps the last identity if the files cannot be read.
async fn read_identity(state: &Mutex<State>) {
    let path = state.lock().orders.settings.kubeconfig.clone();
    let Ok(read) = keelson_process::spawn_blocking(|| Kubeconfig::read(path)).await else {
        return;
    };
    let identity = &mut state.lock().identity;
    if read.is_ok() || identity.is_err() {
        *identity = read
            .map(|kubeconfig| kubeconfig.into_options("nodeagent"))
            .map_err(|error| error.to_string());
    }
}

struct Renewer<'a>(&'a Mutex<State>);

impl Asker for Renewer<'_> {
    fn urls(&self) -> BTreeSet<String> {
        let State {
            orders,
            holder,
            errors,
            ..
        } = &mut *self.0.lock();
        holder.follow(orders.voters.cluster);
        let urls: BTreeSet<String> = membership::urls(&holder.membership)
            .chain(orders.voters.urls.clone())
            .collect();
        errors.retain(|url, _| urls.contains(url));
        urls
    }

    fn connect(&self, url: &str) -> Result<Channel, String> {
        let identity = self.0.lock().identity.clone()?;
        identity.channel_to(url).map_err(|error| error.to_string())
    }

    async fn ask(&self, _: &str, mut voter: polling::Client) -> Result<(), Status> {
        let asked_at = boot_time();
        let promise = voter.renew(RenewRequest {}).await?.into_inner();
        self.0.lock().holder.count(promise, asked_at);
        Ok(())
    }

    fn note(&self, url: &str, error: Option<String>) {
        let errors = &mut self.0.lock().errors;
        errors.remove(url);
        errors.extend(error.map(|error| (url.to_owned(), error)));
    }
}
