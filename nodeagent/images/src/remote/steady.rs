//! Downloads a blob from a registry, and goes on where a connection breaks off.

use std::io;
use std::sync::Arc;

use futures::stream::{StreamExt as _, TryStreamExt as _};
use http::{Method, StatusCode};

use super::error::RegistryError;
use super::session::Session;
use crate::pieces::{Pieces, resuming, skip};

pub async fn download(
    session: Arc<Session>,
    path: String,
    size: u64,
) -> Result<Pieces, RegistryError> {
    let first = open(&session, &path, 0).await?;
    let reopen = move |from| {
        let (session, path) = (session.clone(), path.clone());
        async move { open(&session, &path, from).await.map_err(io::Error::other) }
    };
    Ok(resuming(size, first, reopen).boxed())
}

async fn open(session: &Session, path: &str, from: u64) -> Result<Pieces, RegistryError> {
    let response = session.request(Method::GET, path, from).await?;
    let unwanted = if response.status() == StatusCode::PARTIAL_CONTENT {
        0
    } else {
        from
    };
    Ok(skip(
        response
            .bytes_stream()
            .map_err(|error| io::Error::other(RegistryError::from(error)))
            .boxed(),
        unwanted,
    ))
}
