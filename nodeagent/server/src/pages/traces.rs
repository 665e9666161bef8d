//! `/traces/ID`: the agent's spans of one trace, which an API server joins with those of other
//! machines for `keelson trace`.

use std::path::PathBuf;

use keelson_process::BoxError;
use keelson_process::telemetry::read_spans;
use tokio::sync::Semaphore;

/// A pod that keeps failing adds spans for ever, and the newest say most.
const MAX_SPANS: usize = 2000;

/// The files hold up to 16 MiB, so one request at a time reads them.
pub async fn page(directory: Option<PathBuf>, trace: String) -> Result<String, BoxError> {
    static READERS: Semaphore = Semaphore::const_new(1);
    let Some(directory) = directory else {
        return Ok("[]".to_owned());
    };
    let permit = READERS.acquire().await?;
    let spans = keelson_process::spawn_blocking(move || (read_spans(&directory, &trace), permit).0)
        .await??;
    Ok(serde_json::to_string(
        &spans[spans.len().saturating_sub(MAX_SPANS)..],
    )?)
}
