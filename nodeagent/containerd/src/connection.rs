//! One connection to containerd, shared by all calls.
//!
//! The channel connects again by itself when containerd was restarted; calls that were under way
//! fail and are the caller's to repeat. Each call has a deadline, which containerd passes on to the
//! shim, and at which the shim kills runc.

use std::path::Path;
use std::time::Duration;

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::diff_client::DiffClient;
use containerd_client::services::v1::events_client::EventsClient;
use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::introspection_client::IntrospectionClient;
use containerd_client::services::v1::leases_client::LeasesClient;
use containerd_client::services::v1::namespaces_client::NamespacesClient;
use containerd_client::services::v1::sandbox::store_client::StoreClient;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::tasks_client::TasksClient;
use containerd_client::services::v1::version_client::VersionClient;
use containerd_client::services::v1::{
    AbortRequest, CreateNamespaceRequest, CreateRequest, DeleteRequest, ListRequest,
    ListStatusesRequest, Namespace,
};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::Error;
use super::error::is_inconclusive;

/// What the names of our leases and of content on its way begin with.
pub const OURS: &str = "keelson-";
/// containerd's own limit, in both directions.
const MESSAGE_LIMIT: usize = 16 << 20;
/// The kubelet's `--runtime-request-timeout`. runc waits for ever where a volume gives it a named
/// pipe as /etc/passwd.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// For calls that only ask whether containerd or a shim responds.
pub const QUICK_TIMEOUT: Duration = Duration::from_secs(10);
/// For calls that read or unpack a whole layer.
pub const LAYER_TIMEOUT: Duration = Duration::from_secs(3600);
/// The life of a lease, and so the longest that a download can take.
pub const LEASE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct Containerd {
    channel: Channel,
    headers: Headers,
}

/// Gives each request our namespace and its deadline.
#[derive(Clone)]
pub struct Headers {
    namespace: MetadataValue<Ascii>,
    timeout: Option<Duration>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request
            .metadata_mut()
            .insert("containerd-namespace", self.namespace.clone());
        if let Some(timeout) = self.timeout {
            request.set_timeout(timeout);
        }
        Ok(request)
    }
}

macro_rules! service {
    ($name:ident, $client:ident) => {
        pub fn $name(&self) -> $client<InterceptedService<Channel, Headers>> {
            let client = $client::with_interceptor(self.channel.clone(), self.headers.clone());
            client.max_decoding_message_size(MESSAGE_LIMIT)
        }
    };
}

impl Containerd {
    pub async fn connect(socket: &Path, namespace: &str) -> Result<Self, Error> {
        let unreachable = |error: &dyn std::error::Error| Error::Unreachable {
            endpoint: socket.display().to_string(),
            reason: super::error::chain(error),
        };
        let channel = channel_to(socket)
            .await
            .map_err(|error| unreachable(&error))?;
        let value = namespace
            .parse()
            .map_err(|_| Error::InvalidSpec(format!("{namespace:?} is no containerd namespace")))?;
        let containerd = Containerd {
            channel,
            headers: Headers {
                namespace: value,
                timeout: Some(TIMEOUT),
            },
        };
        // The kernel accepts connections for a process that hangs.
        let version = containerd
            .with_timeout(Some(QUICK_TIMEOUT))
            .version()
            .version(())
            .await;
        version.map_err(|status| unreachable(&status))?;
        containerd.ensure_namespace(namespace).await?;
        Ok(containerd)
    }

    /// The same connection with another deadline. `None` is for calls that wait for an event.
    pub fn with_timeout(&self, timeout: Option<Duration>) -> Containerd {
        Containerd {
            channel: self.channel.clone(),
            headers: Headers {
                timeout,
                ..self.headers.clone()
            },
        }
    }

    async fn ensure_namespace(&self, name: &str) -> Result<(), Error> {
        let namespace = Namespace {
            name: name.to_string(),
            labels: Default::default(),
        };
        let request = CreateNamespaceRequest {
            namespace: Some(namespace),
        };
        match self.namespaces().create(request).await {
            Err(status) if status.code() != Code::AlreadyExists => {
                Err(failed("creating namespace")(status))
            }
            _ => Ok(()),
        }
    }

    service!(containers, ContainersClient);
    service!(content, ContentClient);
    service!(diff, DiffClient);
    service!(events, EventsClient);
    service!(images, ImagesClient);
    service!(introspection, IntrospectionClient);
    service!(leases, LeasesClient);
    service!(namespaces, NamespacesClient);
    service!(sandboxes, StoreClient);
    service!(snapshots, SnapshotsClient);
    service!(tasks, TasksClient);
    service!(version, VersionClient);

    /// What the request makes is kept from containerd's garbage collector as long as the lease
    /// lives.
    pub fn leased<T>(&self, message: T, lease: &Lease) -> Request<T> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("containerd-lease", lease.value.clone());
        request
    }

    /// One that expires by itself, should the agent die before [`Containerd::release`].
    #[keelson_process::boxed]
    pub async fn lease(&self, purpose: &str) -> Result<Lease, Error> {
        let expiry = jiff::Timestamp::now() + LEASE_TIMEOUT;
        let request = CreateRequest {
            id: format!("{OURS}{purpose}-{}", super::random_id(8)),
            labels: [("containerd.io/gc.expire".to_string(), expiry.to_string())].into(),
        };
        let id = request.id.clone();
        self.leases()
            .create(request)
            .await
            .map_err(failed("creating lease"))?;
        let value = id
            .parse()
            .map_err(|_| Error::InvalidSpec(format!("lease id {id:?}")))?;
        Ok(Lease { id, value })
    }

    /// Deletes the leases of a previous agent, which nothing else will release, and with them any
    /// half-pulled content.
    pub async fn drop_leases(&self) -> Result<(), Error> {
        let mut leases = self.leases();
        let listed = leases
            .list(ListRequest {
                filters: Vec::new(),
            })
            .await;
        let listed = listed
            .map_err(failed("listing leases"))?
            .into_inner()
            .leases;
        for lease in listed
            .into_iter()
            .filter(|lease| lease.id.starts_with(OURS))
        {
            let request = DeleteRequest {
                id: lease.id,
                sync: false,
            };
            missing_is_fine(leases.delete(request).await, "removing lease")?;
        }
        let mut content = self.content();
        let listed = content
            .list_statuses(ListStatusesRequest {
                filters: Vec::new(),
            })
            .await;
        let listed = listed
            .map_err(failed("listing unfinished content"))?
            .into_inner()
            .statuses;
        for unfinished in listed
            .into_iter()
            .filter(|status| status.r#ref.starts_with(OURS))
        {
            let request = AbortRequest {
                r#ref: unfinished.r#ref,
            };
            missing_is_fine(content.abort(request).await, "dropping unfinished content")?;
        }
        Ok(())
    }

    /// Returns when containerd has removed from the disk what nothing refers to.
    #[keelson_process::boxed]
    pub async fn collect_garbage(&self) -> Result<(), Error> {
        // No call asks for just that.
        let request = DeleteRequest {
            id: self.lease("collect").await?.id,
            sync: true,
        };
        let deleted = self.leases().delete(request).await;
        deleted.map(drop).map_err(failed("collecting garbage"))
    }

    #[keelson_process::boxed]
    pub async fn release(&self, lease: Lease) {
        let request = DeleteRequest {
            id: lease.id,
            sync: false,
        };
        if let Err(status) = self.leases().delete(request).await {
            tracing::debug!(%status, "cannot delete a lease; it expires by itself");
        }
    }
}

/// Opens a gRPC channel to any Unix socket.
#[keelson_process::boxed]
pub async fn channel_to(socket: &Path) -> Result<Channel, tonic::transport::Error> {
    containerd_client::connect(socket).await
}

pub struct Lease {
    id: String,
    value: MetadataValue<Ascii>,
}

/// Turns a status into our error.
pub fn failed(action: &'static str) -> impl Fn(Status) -> Error {
    move |status| Error::Containerd {
        action,
        status: Box::new(status),
    }
}

/// Converts containerd's error for creating or starting a task into an error in upstream's wording.
/// An inconclusive error stays inconclusive.
pub fn oci_failure(status: tonic::Status) -> Error {
    if is_inconclusive(&status) {
        return failed("starting task")(status);
    }
    Error::Oci(format!(
        "failed to create containerd task: {}",
        status.message()
    ))
}

pub fn no_response(action: &'static str) -> Error {
    failed(action)(Status::deadline_exceeded("no response"))
}

pub fn missing_is_fine<T>(
    outcome: Result<T, Status>,
    action: &'static str,
) -> Result<Option<T>, Error> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(failed(action)(status)),
    }
}
