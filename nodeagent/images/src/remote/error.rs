//! Why a registry gave nothing, and the reading of responses within a limit.

use nodeagent_containerd::error::chain;
use reqwest::Response;

/// How many characters of an error response's body are shown.
const SHOWN: usize = 512;

#[derive(Clone, Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("not found")]
    NotFound,
    /// Other credentials may do better.
    #[error("pull access denied, repository does not exist or may require authorization: {0}")]
    Unauthorized(String),
    /// The host cannot be reached, or is broken.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Other(String),
}

impl From<reqwest::Error> for RegistryError {
    fn from(mut error: reqwest::Error) -> RegistryError {
        // A redirect to a storage service carries its signature in the query.
        error
            .url_mut()
            .into_iter()
            .for_each(|url| url.set_query(None));
        RegistryError::Unavailable(format!("failed to do request: {}", chain(&error)))
    }
}

impl RegistryError {
    /// For a response that is no success.
    pub async fn of_response(response: Response) -> RegistryError {
        let (status, mut url) = (response.status(), response.url().clone());
        url.set_query(None);
        // Only a registry's own errors are shown: whoever names an image must not read other
        // servers' pages by it.
        let body: serde_json::Value = read_body(response, 64 << 10)
            .await
            .ok()
            .and_then(|body| serde_json::from_slice(&body).ok())
            .unwrap_or_default();
        let errors = body["errors"].as_array().into_iter().flatten();
        let messages: Vec<&str> = errors
            .filter_map(|error| error["message"].as_str())
            .collect();
        let mut text = format!("unexpected status from {url}: {status}");
        if !messages.is_empty() {
            text += " - Server message: ";
            text.extend(messages.join("; ").chars().take(SHOWN));
        }
        match status.as_u16() {
            404 => RegistryError::NotFound,
            401 | 403 => RegistryError::Unauthorized(text),
            408 | 429 | 500.. => RegistryError::Unavailable(text),
            _ => RegistryError::Other(text),
        }
    }
}

pub async fn read_body(mut response: Response, limit: usize) -> Result<Vec<u8>, RegistryError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > limit {
            return Err(RegistryError::Other(format!(
                "{} is larger than {limit} bytes",
                response.url().path()
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}
