//! `apiserver check-encryption FILE`, by which `keelson` learns whether a backup's Secrets open
//! with an EncryptionConfiguration.
//!
//! Each line of the input has a key of the store and its value, both in base64. The output is one
//! JSON object with counts. With `--objects` after the file, it also has the decrypted objects.

use std::path::Path;
use std::process::ExitCode;

use apiserver_registry::Registry;
use apiserver_storage::encryption::check::{Check, Finding};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_process::BoxError;
use serde_json::{Value, json};

use crate::server;

const MAX_REASONS: usize = 5;

/// None if the arguments ask for a server.
pub(crate) fn if_asked() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let file = arguments
        .next()
        .filter(|first| first == "check-encryption")
        .and(arguments.next())?;
    let has_objects = arguments.next().is_some_and(|flag| flag == "--objects");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(BoxError::from);
    Some(
        match runtime.and_then(|runtime| runtime.block_on(check(file.as_ref(), has_objects))) {
            Ok(counts) => {
                println!("{counts}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("{error}");
                ExitCode::FAILURE
            }
        },
    )
}

async fn check(file: &Path, has_objects: bool) -> Result<Value, BoxError> {
    let check = Check::new(
        file,
        &server::stored_resources(&Registry::new(apiserver_kinds::all())),
    )
    .await?;
    let (mut readable, mut unchecked, mut unreadable, mut reasons) =
        (0_u64, 0_u64, 0_u64, Vec::new());
    let mut objects = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (key, value) = line.split_once(' ').ok_or("expected a key and a value")?;
        let key = STANDARD.decode(key)?;
        match check.value(&key, STANDARD.decode(value)?.into()).await {
            Finding::Readable(value) => {
                readable += 1;
                objects.extend(has_objects.then(|| String::from_utf8_lossy(&value).into_owned()));
            }
            Finding::Unchecked => unchecked += 1,
            Finding::Unreadable(reason) => {
                unreadable += 1;
                reasons.extend(
                    (reasons.len() < MAX_REASONS)
                        .then(|| format!("{}: {reason}", key.escape_ascii())),
                );
            }
        }
    }
    Ok(
        json!({ "readable": readable, "unchecked": unchecked, "unreadable": unreadable, "reasons": reasons, "objects": objects }),
    )
}
