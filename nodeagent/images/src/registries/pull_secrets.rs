//! Registry credentials from imagePullSecrets: `kubernetes.io/dockerconfigjson` and the older
//! `kubernetes.io/dockercfg`.

use std::ffi::CString;
use std::io::ErrorKind;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use k8s_openapi::api::core::v1::Secret;

use super::RegistryAuth;
use super::go_json::Field;
use super::reference::Reference;

/// Credentials with the pattern of the repositories that they are for.
type Entries = Vec<(String, RegistryAuth)>;

/// The credentials in `secrets` that fit an image, the most specific first; without any, the pull
/// is anonymous.
pub fn for_image<'a>(
    image: &Reference,
    secrets: impl Iterator<Item = &'a Secret>,
) -> Vec<RegistryAuth> {
    fitting(secrets.flat_map(entries), &image.repository())
}

/// The same from Docker's `config.json`s. One that is not there gives none; one that cannot be read
/// is named in the log.
pub fn of_files(files: &[PathBuf], repository: &str) -> Vec<RegistryAuth> {
    let read = |file: &PathBuf| {
        let entries = match keelson_formats::text::read_bytes(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            text => text.and_then(|text| Ok(of_config(&String::from_utf8_lossy(&text))?)),
        };
        let warn = |error: &_| tracing::warn!(file = %file.display(), %error, "cannot read registry credentials");
        entries.inspect_err(warn).unwrap_or_default()
    };
    fitting(files.iter().flat_map(read), repository)
}

/// The same from the `auth` of a credential plugin's response.
pub(super) fn of_plugin(auth: serde_json::Value, repository: &str) -> Vec<RegistryAuth> {
    let entries = Field::document(&auth.to_string()).and_then(|auths| of_auths(&auths));
    fitting(entries.unwrap_or_default().into_iter(), repository)
}

fn fitting(
    entries: impl Iterator<Item = (String, RegistryAuth)>,
    repository: &str,
) -> Vec<RegistryAuth> {
    let mut fitting: Entries = entries
        .filter(|(pattern, _)| fits(pattern, repository))
        .collect();
    fitting.sort_by_key(|(pattern, _)| std::cmp::Reverse(pattern.len()));
    fitting.into_iter().map(|(_, auth)| auth).collect()
}

fn entries(secret: &Secret) -> Entries {
    let is_legacy = secret.type_.as_deref() == Some("kubernetes.io/dockercfg");
    let key = if is_legacy {
        ".dockercfg"
    } else {
        ".dockerconfigjson"
    };
    let Some(data) = secret.data.as_ref().and_then(|data| data.get(key)) else {
        return Vec::new();
    };
    let text = keelson_formats::text::decode_lossy(&data.0);
    let entries = if is_legacy {
        Field::document(&text).and_then(|auths| of_auths(&auths))
    } else {
        of_config(&text)
    };
    // Not the error, which may quote a password.
    let (namespace, name) = (
        secret.metadata.namespace.as_deref(),
        secret.metadata.name.as_deref(),
    );
    entries
        .inspect_err(|_| tracing::warn!(namespace, secret = name, key, "cannot read a pull secret"))
        .unwrap_or_default()
}

fn of_config(text: &str) -> serde_json::Result<Entries> {
    let [auths] = Field::document(text)?.fields(["auths"])?;
    of_auths(&auths)
}

/// An entry of another form leaves the others good.
fn of_auths(auths: &Field<'_>) -> serde_json::Result<Entries> {
    let mut entries = Vec::new();
    auths.for_each_entry(|server, entry| {
        let credentials = credentials(&Field::of(entry)).unwrap_or_default();
        entries.extend(credentials.into_iter().map(|one| (normalize(&server), one)));
    })?;
    Ok(entries)
}

/// `https://index.docker.io/v1/` and the like as `host[:port][/path]`.
fn normalize(server: &str) -> String {
    let server = server
        .strip_prefix("https://")
        .or_else(|| server.strip_prefix("http://"))
        .unwrap_or(server);
    let mut parts: Vec<&str> = server.trim_end_matches('/').split('/').collect();
    if matches!(parts.get(1), Some(&("v1" | "v2"))) {
        parts.remove(1);
    }
    if let Some(host @ &mut ("index.docker.io" | "registry-1.docker.io")) = parts.first_mut() {
        *host = "docker.io";
    }
    parts.join("/")
}

/// Host by host label (`*` stands for one label), then the path as a prefix.
pub(super) fn fits(pattern: &str, repository: &str) -> bool {
    let (pattern_host, pattern_path) = pattern.split_once('/').unwrap_or((pattern, ""));
    let (host, path) = repository.split_once('/').unwrap_or((repository, ""));
    let (pattern_name, pattern_port) = pattern_host.split_once(':').unwrap_or((pattern_host, ""));
    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let pattern_labels: Vec<&str> = pattern_name.split('.').collect();
    let labels: Vec<&str> = name.split('.').collect();
    let hosts_fit = pattern_labels.len() == labels.len()
        && pattern_labels
            .iter()
            .zip(&labels)
            .all(|(pattern, label)| label_fits(pattern, label));
    let path_fits = pattern_path.is_empty()
        || path == pattern_path
        || path.starts_with(&format!("{pattern_path}/"));
    pattern_port == port && hosts_fit && path_fits
}

/// As a shell matches a file's name.
fn label_fits(pattern: &str, label: &str) -> bool {
    let Some((glob, name)) = CString::new(pattern).ok().zip(CString::new(label).ok()) else {
        return false;
    };
    // SAFETY: both strings end in NUL and outlive the call.
    pattern == label || unsafe { libc::fnmatch(glob.as_ptr(), name.as_ptr(), 0) } == 0
}

/// First what the kubelet reads (`pkg/credentialprovider/config.go`): `auth`, or else `username`
/// and `password`. Then the tokens that `docker login` may have left, which the kubelet ignores.
fn credentials(entry: &Field<'_>) -> serde_json::Result<Vec<RegistryAuth>> {
    let [
        auth,
        username,
        password,
        identity_token,
        registry_token,
        token,
    ] = entry.fields([
        "auth",
        "username",
        "password",
        "identitytoken",
        "registrytoken",
        "token",
    ])?;
    let login = decode(&auth.value::<String>()?).unwrap_or((username.value()?, password.value()?));
    let logins = [login, (String::new(), identity_token.value()?)].into_iter();
    let logins = logins.filter(|(username, password)| !username.is_empty() || !password.is_empty());
    let tokens = [
        registry_token.value::<String>()?,
        token.value()?,
        identity_token.value()?,
    ]
    .into_iter();
    let tokens = tokens
        .filter(|token| !token.is_empty())
        .map(|token| RegistryAuth::Bearer { token });
    Ok(logins
        .map(|(username, password)| RegistryAuth::Basic { username, password })
        .chain(tokens)
        .collect())
}

/// With or without padding, and also as `base64` wraps its lines.
fn decode(auth: &str) -> Option<(String, String)> {
    let letters: String = auth.split_whitespace().collect();
    let text =
        String::from_utf8(STANDARD_NO_PAD.decode(letters.trim_end_matches('=')).ok()?).ok()?;
    let (username, password) = text.split_once(':')?;
    Some((
        username.to_owned(),
        password.trim_end_matches('\0').to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use base64::engine::general_purpose::STANDARD;
    use k8s_openapi::ByteString;
    use serde_json::json;

    use super::*;

    fn secret(auths: serde_json::Value) -> Secret {
        let config = json!({ "auths": auths }).to_string().into_bytes();
        Secret {
            type_: Some("kubernetes.io/dockerconfigjson".to_owned()),
            data: Some(BTreeMap::from([(
                ".dockerconfigjson".to_owned(),
                ByteString(config),
            )])),
            ..Secret::default()
        }
    }

    fn users(image: &str, auths: serde_json::Value) -> Vec<String> {
        let image = Reference::parse(image).expect("a reference");
        let secret = secret(auths);
        for_image(&image, std::iter::once(&secret))
            .into_iter()
            .map(|auth| match auth {
                RegistryAuth::Basic { username, password } => format!("{username}:{password}"),
                other => format!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn credentials_are_found_by_registry_and_path() {
        let auth = STANDARD.encode("ann:s3:cret");
        let table = [
            (
                "nginx",
                json!({"https://index.docker.io/v1/": {"auth": auth}}),
                vec!["ann:s3:cret"],
            ),
            (
                "127.0.0.1:5000/app",
                json!({"127.0.0.1:5000": {"username": "u", "password": "p"}}),
                vec!["u:p"],
            ),
            (
                "127.0.0.1:5001/app",
                json!({"127.0.0.1:5000": {"username": "u", "password": "p"}}),
                vec![],
            ),
            (
                "a.example.com/x/y",
                json!({"*.example.com": {"username": "u", "password": "p"}}),
                vec!["u:p"],
            ),
            (
                "r.example.com/team/app",
                json!({"r.example.com": {"username": "all", "password": "1"},
                    "r.example.com/team": {"username": "team", "password": "2"},
                    "r.example.com/tea": {"username": "no", "password": "3"}}),
                vec!["team:2", "all:1"],
            ),
            (
                "nginx",
                json!({"docker.io": {"auth": "not base64!"}}),
                vec![],
            ),
            (
                "nginx",
                json!({"docker.io": {"auth": "bWU6d2\n9yZA", "username": "old", "email": null}}),
                vec!["me:word"],
            ),
            (
                "nginx",
                json!({"docker.io": {"Username": "u", "Password": "p", "auth": null}, "x": null}),
                vec!["u:p"],
            ),
            (
                "r.io/team/app",
                json!({"https://r.io/v2/team": {"auth": auth}, "y": {"auth": 7}}),
                vec!["ann:s3:cret"],
            ),
            (
                "eu-1-a.r.io/app",
                json!({"*-?-*.r.io": {"auth": auth}}),
                vec!["ann:s3:cret"],
            ),
            (
                "nginx",
                json!({"docker.io": {"auth": auth, "identitytoken": "t"}}),
                vec!["ann:s3:cret", ":t", "Bearer { token: \"t\" }"],
            ),
        ];
        for (image, auths, want) in table {
            assert_eq!(users(image, auths.clone()), want, "{image} {auths}");
        }
    }

    #[test]
    fn a_secret_of_another_form_gives_nothing() {
        let image = Reference::parse("nginx").expect("a reference");
        let broken = Secret {
            data: Some(BTreeMap::from([(
                ".dockerconfigjson".to_owned(),
                ByteString(b"{".to_vec()),
            )])),
            ..Secret::default()
        };
        assert!(for_image(&image, [&Secret::default(), &broken].into_iter()).is_empty());
    }
}
