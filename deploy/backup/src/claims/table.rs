//! The table of the claims' states that `keelson backup` prints.

use jiff::Timestamp;
use keelson_cli::history::when;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Result, output};
use keelson_volumes::backups::ClaimReport;

use super::cluster::{API_TIMEOUT, SHORT_TIMEOUT, Volumes};
use super::look::look_at_own_directories;
use super::states::states;

/// Checks the backups in this server's directories, and returns a table of the claims' states. It
/// is empty if there is no claim.
pub async fn table(layout: &Layout) -> Result<Vec<String>> {
    look_at_own_directories(layout, &Volumes::list(layout, SHORT_TIMEOUT).await?, None).await?;
    let claims = states(layout, API_TIMEOUT).await?;
    if claims.is_empty() {
        return Ok(Vec::new());
    }
    let time = |time: Option<Timestamp>| {
        time.map_or("-".to_owned(), |time| when::shown(&time.to_string()))
    };
    let row = |ClaimReport {
                   namespace,
                   name,
                   report,
               }| {
        let place = report
            .place
            .map_or("-".to_owned(), |place| place.to_string());
        [
            format!("{namespace}/{name}"),
            report.state.to_string(),
            time(report.taken),
            time(report.seen),
            place,
        ]
    };
    Ok(output::table(
        ["CLAIM", "BACKUP", "TAKEN", "SEEN", "PLACE"],
        claims.into_iter().map(row),
    ))
}
