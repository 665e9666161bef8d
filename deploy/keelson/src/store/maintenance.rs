//! How the members are, and what they are asked to do now and then.

use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{
    CompactionRequest, DefragmentRequest, MoveLeaderRequest, RangeRequest, StatusResponse,
};
use keelson_machine::store::{Access, is_witness, refused};
use keelson_terminal::{Error, Result, say};

/// The gRPC metadata by which a defragmentation is asked to empty the Raft log too, and by which
/// the member confirms it.
const ERASE_COMPACTED: &str = "keelson-erase-compacted";

fn mebibytes(bytes: i64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

fn line(url: &str, status: &StatusResponse) -> String {
    let header = status.header.unwrap_or_default();
    let role = match status {
        status if status.leader == header.member_id => "leader",
        status if status.is_learner => "learner",
        _ => "follower",
    };
    let (id, revision, term, index) = (
        header.member_id,
        header.revision,
        status.raft_term,
        status.raft_index,
    );
    let (size, in_use, alarms) = (
        mebibytes(status.db_size),
        mebibytes(status.db_size_in_use),
        status.errors.join("; "),
    );
    format!(
        "{url:<28} {id:<16x} {role:<9} {term:>9} {index:>11} {revision:>11} {size:>10} {in_use:>10}  {alarms}"
    )
}

pub async fn status(access: &Access) -> Result<()> {
    say!(
        "ENDPOINT                     ID               ROLE      RAFT TERM  RAFT INDEX    REVISION       SIZE     IN USE  ALARMS"
    );
    let mut reports = access.reports().await;
    for report in &reports {
        match &report.status {
            Ok(status) => say!("{}", line(report.url(), status)),
            Err(error) => say!("{:<28} unreachable: {error}", report.url()),
        }
    }
    reports.retain(|report| !report.member.is_learner);
    let responding = reports
        .iter()
        .filter(|report| report.status.is_ok())
        .count();
    let quorum = reports.len() / 2 + 1;
    if responding >= quorum {
        return Ok(());
    }
    Err(Error::new(format!("{responding} of {} members respond, {quorum} are needed", reports.len()))
        .hint("start the others (`keelson up`); if they are lost for good, see `keelson store recover --help`"))
}

pub async fn compact(access: &Access, revision: Option<i64>) -> Result<()> {
    let revision = match revision {
        Some(revision) => revision,
        None => access
            .status(&access.leader().await?)
            .await?
            .header
            .map_or(0, |header| header.revision),
    };
    let mut kv = KvClient::new(access.any().await?);
    let compacted = kv
        .compact(CompactionRequest {
            revision,
            physical: true,
        })
        .await;
    compacted.map_err(|status| refused("compact", &status))?;
    say!(
        "Compacted: the history before revision {revision} is gone. `keelson store defrag` gives its space back."
    );
    Ok(())
}

pub async fn defragment(access: &Access) -> Result<()> {
    for report in access.reports().await {
        let url = report.url();
        let before = access.status(url).await?.db_size;
        let mut client = MaintenanceClient::new(access.connect(url).await?);
        client
            .defragment(DefragmentRequest {})
            .await
            .map_err(|status| refused("defragment", &status))?;
        say!(
            "{url}: {} before, {} now",
            mebibytes(before),
            mebibytes(access.status(url).await?.db_size)
        );
    }
    Ok(())
}

/// Compacts the store at its present revision, and has one member after the other erase what that
/// leaves in its files.
pub async fn erase_history(access: &Access) -> Result<()> {
    let mut kv = KvClient::new(access.any().await?);
    // A linearizable read, so that the revision includes every write that was acknowledged.
    let now = kv
        .range(RangeRequest {
            key: "/".into(),
            ..RangeRequest::default()
        })
        .await;
    let revision = now
        .map_err(|status| refused("read the store", &status))?
        .into_inner()
        .header
        .unwrap_or_default()
        .revision;
    match kv
        .compact(CompactionRequest {
            revision,
            physical: false,
        })
        .await
    {
        Err(status) if !status.message().contains("has been compacted") => {
            return Err(refused("compact", &status));
        }
        _ => {}
    }
    for member in access.members_now().await? {
        let what = format!("erase the history of the store member {}", member.name);
        let url = member
            .client_ur_ls
            .first()
            .ok_or_else(|| Error::tried(&what, "it has not started yet"))?;
        let mut request = tonic::Request::new(DefragmentRequest {});
        request.metadata_mut().insert(
            ERASE_COMPACTED,
            tonic::metadata::MetadataValue::from_static("true"),
        );
        let response = MaintenanceClient::new(access.connect(url).await?)
            .defragment(request)
            .await;
        if !response
            .map_err(|status| refused(&what, &status))?
            .metadata()
            .contains_key(ERASE_COMPACTED)
        {
            return Err(Error::tried(what, "its version cannot do that")
                .hint("run `keelson upgrade` on its server"));
        }
    }
    Ok(())
}

pub async fn move_leader(access: &Access, wanted: &str) -> Result<()> {
    let member = access.member(wanted).await?;
    if is_witness(&member) {
        return Err(Error::new(format!(
            "{wanted} is a witness, and would hand the leadership back"
        ))
        .hint("name a server's member"));
    }
    let mut client = MaintenanceClient::new(access.connect(&access.leader().await?).await?);
    let moved = client
        .move_leader(MoveLeaderRequest {
            target_id: member.id,
        })
        .await;
    moved.map_err(|status| refused("move the leadership", &status))?;
    say!("{} ({:x}) leads.", member.name, member.id);
    Ok(())
}
