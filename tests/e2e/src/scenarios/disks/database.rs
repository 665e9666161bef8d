//! PostgreSQL under pgbench, as a pod with the claim `db`.

use std::collections::HashSet;

use keelson_harness::{Machine, Result, eventually};
use serde_json::{Value, json};

/// Each transaction of pgbench adds the same amount to all four.
const SUMS: &str = "select count(distinct sum) from (select sum(abalance) from pgbench_accounts union all \
    select sum(tbalance) from pgbench_tellers union all select sum(bbalance) from pgbench_branches union all \
    select sum(delta) from pgbench_history) sums";

pub fn pod(image: &str) -> Value {
    // Frequent checkpoints make the tables change too, and recycle the log.
    let settings = [
        "-cshared_buffers=4MB",
        "-cmax_wal_size=32MB",
        "-cmin_wal_size=32MB",
    ];
    let mounts = json!([{ "name": "data", "mountPath": "/var/lib/postgresql/data" }]);
    json!({ "metadata": { "name": "db" }, "spec": {
            "imagePullSecrets": [{ "name": "pull" }],
            "containers": [{ "name": "main", "image": image, "args": settings, "volumeMounts": mounts }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "db" } }],
        } })
}

pub struct Database<'a> {
    pub server: &'a Machine,
    pub pod: &'a str,
}

impl Database<'_> {
    /// Creates pgbench's tables, which take 15 MB for each unit of `scale`.
    pub fn initialize(&self, scale: u32) -> Result<()> {
        eventually("PostgreSQL runs", || {
            self.run(&format!("pgbench --initialize --quiet --scale={scale}"))
        })?;
        self.sql("alter table pgbench_history add id uuid primary key default gen_random_uuid()")
            .map(drop)
    }

    pub fn run(&self, line: &str) -> Result<String> {
        self.server.within(|| {
            self.server
                .cluster
                .kubectl()?
                .run_words(&["exec", self.pod, "--", "sh", "-c", line])
        })
    }

    pub fn sql(&self, statement: &str) -> Result<String> {
        self.run(&format!("psql -Atc '{statement}'"))
    }

    pub fn rows(&self) -> Result<HashSet<String>> {
        Ok(self
            .sql("select id from pgbench_history")?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Returns when pgbench is seen to commit, which also shows that the pod is not left paused.
    pub fn rows_under_load(&self) -> Result<HashSet<String>> {
        let before = eventually("PostgreSQL responds", || self.rows())?.len();
        // As process 1, PostgreSQL inherits orphans, and takes one that fails for a crashed
        // backend.
        let pgbench = "pgbench --no-vacuum --client=4 --rate=300 --time=3600 || true";
        self.run(&format!(
            "pidof pgbench || (setsid sh -c '{pgbench}' >/dev/null 2>&1 &)"
        ))?;
        eventually("pgbench commits", || {
            Ok(Some(self.rows()?)
                .filter(|rows| rows.len() > before)
                .ok_or("no new row")?)
        })
    }

    /// Waits for the database, and fails unless it is consistent and has these rows.
    pub fn check(&self, acknowledged: &HashSet<String>) -> Result<()> {
        let missing = acknowledged
            .difference(&eventually("PostgreSQL has recovered", || self.rows())?)
            .count();
        if missing > 0 {
            return Err(format!("{missing} acknowledged rows are missing").into());
        }
        if self.sql(SUMS)? != "1\n" {
            return Err("the tables are not of one instant".into());
        }
        self.run("pg_amcheck --install-missing --heapallindexed --parent-check")
            .map(drop)
    }
}
