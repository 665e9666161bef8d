//! `--token-auth-file`: lines of `token,user,uid,"group1,group2"`.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use apiserver_registry::user::User;
use apiserver_validation::config_file;

use super::{Error, csv};

/// Reads the token file into a map from token to user.
pub(super) fn read(path: &Path) -> Result<HashMap<String, Arc<User>>, Error> {
    let unreadable = |error| Error::Read(path.to_owned(), error);
    std::fs::metadata(path).map_err(unreadable)?;
    let text = config_file::read_text(path).map_err(|error| unreadable(io::Error::other(error)))?;
    let mut users = HashMap::new();
    for record in csv::records(&text).map_err(|line| Error::TokenFile {
        path: path.to_owned(),
        line,
    })? {
        if users.insert(record.secret, record.user).is_some() {
            tracing::warn!(path = %path.display(), line = record.line, "a token is listed twice, and the last line counts");
        }
    }
    Ok(users)
}
