//! The members of a store on one disk.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keelson_harness::{Background, Result, program};

const START_LIMIT: Duration = Duration::from_secs(180);

pub struct Members {
    directory: PathBuf,
    processes: Vec<Option<Background>>,
    bug: Option<String>,
    pub checkpoint_entries: u32,
}

impl Members {
    pub fn new(directory: &Path, count: usize, bug: Option<&str>) -> Self {
        let processes = (0..count).map(|_| None).collect();
        Self {
            directory: directory.to_owned(),
            processes,
            bug: bug.map(str::to_owned),
            checkpoint_entries: 10_000,
        }
    }

    pub fn count(&self) -> usize {
        self.processes.len()
    }

    pub fn url(&self, member: usize) -> String {
        format!("http://127.0.0.1:{}", 2379 + member)
    }

    pub fn start(&mut self, member: usize) -> Result<()> {
        let peer_url = |member: usize| format!("http://127.0.0.1:{}", 2479 + member);
        let founders: Vec<String> = (0..self.count())
            .map(|other| format!("m{other}={}", peer_url(other)))
            .collect();
        let mut words: Vec<String> = self
            .bug
            .iter()
            .map(|bug| format!("RAFTSTORE_BUG={bug}"))
            .collect();
        words.extend([
            program(if self.bug.is_some() {
                "raftstore-failpoints"
            } else {
                "raftstore"
            })?
            .display()
            .to_string(),
            format!("--name=m{member}"),
            format!("--data-dir={}/m{member}", self.directory.display()),
            format!("--listen-client-urls={}", self.url(member)),
            format!("--listen-peer-urls={}", peer_url(member)),
            format!("--initial-advertise-peer-urls={}", peer_url(member)),
            format!("--initial-cluster={}", founders.join(",")),
            format!("--snapshot-count={}", self.checkpoint_entries),
            "--snapshot-catchup-entries=10".to_owned(),
            "--state-cache-bytes=1000000".to_owned(),
        ]);
        self.processes[member] = Some(Background::start("env", &words)?);
        Ok(())
    }

    pub fn start_all(&mut self) -> Result<()> {
        (0..self.count()).try_for_each(|member| self.start(member))
    }

    pub fn kill(&mut self, member: usize) {
        self.processes[member] = None;
    }

    pub fn kill_all(&mut self) {
        self.processes.fill_with(|| None);
    }

    /// The client URLs, when all members serve. One that repairs itself has found its data damaged,
    /// which no cut may bring about.
    pub async fn ready(&self) -> Result<Vec<String>> {
        let began = Instant::now();
        loop {
            let logs: Vec<String> = self
                .processes
                .iter()
                .flatten()
                .map(Background::printed)
                .collect();
            let is_bad = |line: &&str| {
                line.contains("ERROR") && line.contains("raftstore") || line.contains("panicked")
            };
            if let Some(log) = logs
                .iter()
                .find(|log| log.ends_with('\n') && log.lines().any(|line| is_bad(&line)))
            {
                return Err(format!("a member does not start as it was:\n{log}").into());
            }
            if logs.iter().all(|log| log.contains("ready for clients")) {
                return Ok((0..self.count()).map(|member| self.url(member)).collect());
            }
            if began.elapsed() > START_LIMIT {
                return Err(format!("the members do not start:\n{}", logs.join("\n")).into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
