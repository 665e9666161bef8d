//! A client with keys of its own, and its record of what each of them may hold.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use keelson_harness::Result;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use tonic::transport::Channel;

const KEYS: u32 = 100;
const LIMIT: Duration = Duration::from_secs(180);

pub struct Progress {
    pub acknowledged: AtomicU64,
    pub is_cut: AtomicBool,
}

impl Progress {
    pub async fn reach(&self, writes: u64) -> Result<()> {
        let began = Instant::now();
        while self.acknowledged.load(Ordering::Acquire) < writes {
            if began.elapsed() > LIMIT {
                return Err("the store takes no writes".into());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }
}

pub struct Writer {
    prefix: String,
    random: StdRng,
    /// The last acknowledged value, and those that were sent and got no response. None is a key
    /// that does not exist.
    possible: BTreeMap<Bytes, Vec<Option<Bytes>>>,
    /// The revision of the last acknowledged write.
    revision: i64,
}

impl Writer {
    pub fn new(number: u64, seed: u64) -> Self {
        let prefix = format!("/{number}/");
        let possible = (0..KEYS)
            .map(|key| (format!("{prefix}{key}").into(), vec![None]))
            .collect();
        Self {
            prefix,
            random: StdRng::seed_from_u64(seed),
            possible,
            revision: 0,
        }
    }

    /// Returns only if it cannot connect.
    pub async fn write(&mut self, url: &str, progress: &Progress) -> Result<()> {
        let channel = Channel::from_shared(url.to_owned())?.connect().await?;
        let mut kv = KvClient::new(channel.clone());
        loop {
            // What these come to is seen in the keys.
            match self.random.random_range(0..400) {
                0 => drop(
                    MaintenanceClient::new(channel.clone())
                        .defragment(DefragmentRequest {})
                        .await,
                ),
                1..6 => drop(
                    kv.compact(CompactionRequest {
                        revision: self.revision,
                        physical: true,
                    })
                    .await,
                ),
                _ => self.change_a_key(&mut kv, progress).await,
            }
        }
    }

    async fn change_a_key(&mut self, kv: &mut KvClient<Channel>, progress: &Progress) {
        let key = Bytes::from(format!(
            "{}{}",
            self.prefix,
            self.random.random_range(0..KEYS)
        ));
        let largest = [200, 4_000, 60_000][self.random.random_range(0..3)];
        let mut bytes = vec![0; self.random.random_range(8..largest)];
        self.random.fill_bytes(&mut bytes);
        let value = self.random.random_bool(0.9).then_some(Bytes::from(bytes));
        let possible = self.possible.entry(key.clone()).or_default();
        possible.push(value.clone());
        let header = match value.clone() {
            Some(value) => kv
                .put(PutRequest {
                    key,
                    value,
                    ..Default::default()
                })
                .await
                .map(|it| it.into_inner().header),
            None => kv
                .delete_range(DeleteRangeRequest {
                    key,
                    ..Default::default()
                })
                .await
                .map(|it| it.into_inner().header),
        };
        match header {
            Ok(Some(header)) if !progress.is_cut.load(Ordering::Acquire) => {
                (*possible, self.revision) = (vec![value], header.revision);
                progress.acknowledged.fetch_add(1, Ordering::AcqRel);
            }
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }

    /// What a member has now is what the others and all later starts must have.
    pub async fn check(&mut self, url: &str) -> Result<()> {
        let mut kv = KvClient::connect(url.to_owned())
            .await?
            .max_decoding_message_size(usize::MAX);
        let range_end = format!("{}~", self.prefix).into();
        let request = RangeRequest {
            key: self.prefix.clone().into(),
            range_end,
            ..Default::default()
        };
        let began = Instant::now();
        let response = loop {
            match kv.range(request.clone()).await {
                Err(status)
                    if status.code() == tonic::Code::Unavailable && began.elapsed() < LIMIT => {}
                outcome => break outcome?.into_inner(),
            }
        };
        let revision = response.header.map_or(0, |header| header.revision);
        if revision < self.revision {
            return Err(format!(
                "{url} is at revision {revision}, and {} was acknowledged",
                self.revision
            )
            .into());
        }
        let mut found: BTreeMap<Bytes, Bytes> = response
            .kvs
            .into_iter()
            .map(|pair| (pair.key, pair.value))
            .collect();
        for (key, possible) in &mut self.possible {
            let value = found.remove(key);
            if !possible.contains(&value) {
                return Err(format!("{url} has lost the last write of {key:?}").into());
            }
            *possible = vec![value];
        }
        Ok(())
    }
}
