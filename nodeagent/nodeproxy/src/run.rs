//! Puts the proxy together and runs it until the process stops.

use std::net::SocketAddr;
use std::sync::Arc;

use keelson_client::Client;
use keelson_process::{BoxError, Process, supervised};

use crate::context::Parts;
use crate::options::{Options, Part};
use crate::{dns, firewall, observations, policies, scraping, services};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] keelson_client::Error),
    #[error("cannot serve health: {0}")]
    Health(#[from] std::io::Error),
    #[error("{part} failed: {source}")]
    Part {
        part: &'static str,
        source: BoxError,
    },
}

pub async fn run(mut options: Options, process: Process) -> Result<(), Error> {
    let disable = options.disable.clone();
    for part in &disable {
        part.remove(&options).await.map_err(|source| Error::Part {
            part: "the removal of a disabled part",
            source,
        })?;
    }
    if disable.contains(&Part::Dns) {
        // The address is then that of a Service like any other.
        options.cluster_dns.clear();
    }
    let synced = process.health.check("caches");
    if options.healthz_port != 0 {
        let address = SocketAddr::new(options.healthz_bind_address, options.healthz_port);
        process
            .health
            .serve(address, None, process.shutdown.clone())
            .await?;
    }
    let client = Client::from_kubeconfig(
        &options.kubeconfig,
        concat!("nodeproxy/", keelson_process::version::number!()),
    )?
    .with_offline_cache(
        options.offline_cache_dir.as_deref(),
        &options.hostname_override,
        &process.shutdown,
    );
    let context = Parts::start(process, client, options);
    let scraped = context.clone();
    keelson_process::spawn(async move {
        keelson_process::supervised!("metrics-ports", scraping::run(scraped.clone())).await;
    });
    let failures = Arc::new(dns::Failures::default());
    let (options, observed) = (context.options.clone(), failures.clone());
    keelson_process::spawn(async move {
        supervised!("observations", observations::serve(&options, &observed)).await
    });
    let part = |part| move |source| Error::Part { part, source };
    tokio::try_join!(
        async {
            if context.services.synced().await && context.endpoint_slices.synced().await {
                synced.set_ok();
            }
            context.process.shutdown.begun().await;
            Ok(())
        },
        async {
            if disable.contains(&Part::Services) {
                return Ok(());
            }
            supervised!("services", services::run(context.clone()))
                .await
                .map_err(part("the addresses of Services"))
        },
        async {
            dns::run(context.clone(), failures)
                .await
                .map_err(part("the cluster DNS"))
        },
        async {
            supervised!("firewall", firewall::keep_open(context.clone()))
                .await
                .map_err(part("the way past firewalls"))
        },
        async {
            if disable.contains(&Part::NetworkPolicy) {
                return Ok(());
            }
            policies::enforce(context.clone())
                .await
                .map_err(part("the network policies"))
        },
    )?;
    Ok(())
}
