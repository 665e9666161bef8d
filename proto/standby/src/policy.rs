//! What a claim's annotations ask for.

use std::time::Duration;

/// With `true` on a claim, its volume keeps a copy on a second node.
pub const REQUEST: &str = "keelson.dev/standby";
/// On a claim: a failover happens by itself if it loses the writes of at most this time.
pub const MAX_DATA_LOSS: &str = "keelson.dev/max-data-loss";

/// Reads the value of [`REQUEST`].
pub fn is_requested(value: Option<&str>) -> Result<bool, String> {
    let value = value.unwrap_or("false");
    value.parse().map_err(|_| format!("invalid {REQUEST} \"{value:.40}\": expected \"true\" or \"false\""))
}

/// Reads the values of [`REQUEST`] and [`MAX_DATA_LOSS`]. Returns `None` if the claim allows no automatic failover.
pub fn max_data_loss(request: Option<&str>, limit: Option<&str>) -> Result<Option<Duration>, String> {
    let is_requested = is_requested(request)?;
    let Some(limit) = limit else { return Ok(None) };
    if !is_requested {
        return Err(format!("{MAX_DATA_LOSS} has no effect without {REQUEST}: \"true\""));
    }
    match keelson_formats::durations::parse(limit.trim()) {
        Ok(limit) if !limit.is_zero() => Ok(Some(limit)),
        _ => Err(format!("invalid {MAX_DATA_LOSS} \"{limit:.40}\": expected a duration above zero, such as 60s")),
    }
}
