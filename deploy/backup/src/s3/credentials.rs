//! Where the keys for S3 come from: a credentials file, the environment, or, only if the user asks,
//! the machine's own role.

use std::path::{Path, PathBuf};

use clap::Args;
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use object_store::aws::AmazonS3Builder;
use serde::{Deserialize, Serialize};

#[derive(Args)]
#[group(id = "s3-credentials")]
pub struct Options {
    /// File with the keys, in the format of ~/.aws/credentials; automatic backups read it each time
    /// [default: the variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN]
    #[arg(long, value_name = "FILE", global = true)]
    s3_credentials_file: Option<PathBuf>,

    /// Section of --s3-credentials-file
    #[arg(
        long,
        value_name = "NAME",
        env = "AWS_PROFILE",
        default_value = "default",
        global = true
    )]
    s3_profile: String,

    /// Use the machine's own role, from the EC2 instance metadata service (IMDSv2)
    #[arg(long, conflicts_with = "s3_credentials_file", global = true)]
    s3_instance_role: bool,

    /// URL of the instance metadata service, for --s3-instance-role
    #[arg(long, value_name = "URL", env = "AWS_EC2_METADATA_SERVICE_ENDPOINT")]
    #[arg(default_value = "http://169.254.169.254", global = true)]
    s3_metadata_endpoint: String,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    key_id: String,
    secret: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session_token: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Credentials {
    /// The access keys. Keys from a file are stored too, as they were at the last backup, for a
    /// server that does not have the file.
    #[serde(flatten)]
    pub(super) keys: Keys,
    /// With the profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credentials_file: Option<(PathBuf, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    metadata_endpoint: Option<String>,
}

impl Options {
    pub fn are_named(&self) -> bool {
        self.s3_instance_role || self.s3_credentials_file.is_some()
    }

    /// Without a flag, the `earlier` credentials stay. Variables replace only keys that have come
    /// from variables.
    pub fn find(&self, earlier: Option<&Credentials>) -> Result<Credentials> {
        if self.s3_instance_role {
            return Ok(Credentials {
                metadata_endpoint: Some(self.s3_metadata_endpoint.clone()),
                ..Default::default()
            });
        }
        if let Some(file) = &self.s3_credentials_file {
            let credentials_file = lasting(file).zip(Some(self.s3_profile.clone()));
            return Ok(Credentials {
                keys: read(file, &self.s3_profile)?,
                credentials_file,
                metadata_endpoint: None,
            });
        }
        let keys = Keys::by_name(|name| std::env::var(name.to_uppercase()).ok());
        if let Some(earlier) = earlier
            .filter(|it| !it.flags().is_empty() || (keys.is_err() && it.keys != Keys::default()))
        {
            return Ok(earlier.clone());
        }
        let keys = keys.map_err(|missing| {
            Error::new(format!("{} is not set", missing.to_uppercase()))
                .hint("give --s3-credentials-file ~/.aws/credentials, or --s3-instance-role; sudo drops variables")
        })?;
        Ok(Credentials {
            keys,
            ..Default::default()
        })
    }
}

/// The absolute path of a file that can be read again, as a pipe cannot. A link is kept, since it
/// may lead to a renewed file later.
pub fn lasting(file: &Path) -> Option<PathBuf> {
    let is_lasting = |path: &PathBuf| {
        path.is_file() && !path.starts_with("/dev/fd") && path != Path::new("/dev/stdin")
    };
    std::path::absolute(file).ok().filter(is_lasting)
}

impl Keys {
    /// The error is the name of what is missing.
    fn by_name(get: impl Fn(&str) -> Option<String>) -> Result<Self, &'static str> {
        let get = |name| get(name).filter(|value| !value.is_empty()).ok_or(name);
        let session_token = get("aws_session_token").ok();
        Ok(Self {
            key_id: get("aws_access_key_id")?,
            secret: get("aws_secret_access_key")?,
            session_token,
        })
    }
}

fn read(file: &Path, profile: &str) -> Result<Keys> {
    let text = files::text(file)?;
    Keys::by_name(|name| value(&text, profile, name)).map_err(|missing| {
        Error::new(format!(
            "{} has no {missing} in the section [{profile}]",
            file.display()
        ))
        .hint("add it, or name another section with --s3-profile")
    })
}

/// Lines before the first section count as `default`.
fn value(text: &str, profile: &str, name: &str) -> Option<String> {
    let (mut section, mut found) = ("default", None);
    for line in text.lines().map(str::trim) {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = header.trim().trim_start_matches("profile ").trim();
        } else if let Some((key, value)) = line.split_once('=')
            && section == profile
            && key.trim().eq_ignore_ascii_case(name)
        {
            found = value.split_whitespace().next();
        }
    }
    found.map(|value| value.trim_matches(['"', '\'']).to_owned())
}

impl Credentials {
    /// A builder without keys would ask the metadata service, so it always gets one or the other.
    pub fn give(&self, builder: AmazonS3Builder) -> Result<AmazonS3Builder> {
        if let Some(endpoint) = &self.metadata_endpoint {
            return Ok(builder
                .with_metadata_endpoint(super::base_url(endpoint, "--s3-metadata-endpoint")?));
        }
        let keys = match &self.credentials_file {
            Some((file, profile)) if file.exists() => read(file, profile)?,
            _ => self.keys.clone(),
        };
        let fits_a_header = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        if !fits_a_header(&keys.key_id) || !keys.session_token.iter().all(fits_a_header) {
            return Err(Error::new(
                "the access key ID or the session token has a space or a character that is not ASCII",
            ));
        }
        let builder = builder
            .with_access_key_id(keys.key_id)
            .with_secret_access_key(keys.secret);
        Ok(keys
            .session_token
            .into_iter()
            .fold(builder, AmazonS3Builder::with_token))
    }

    pub fn copy_file(&mut self) {
        if let Some(Ok(keys)) = self
            .credentials_file
            .as_ref()
            .map(|(file, profile)| read(file, profile))
        {
            self.keys = keys;
        }
    }

    pub fn are_of_the_machine(&self) -> bool {
        self.metadata_endpoint.is_some()
    }

    pub fn are_temporary(&self) -> bool {
        self.keys.session_token.is_some() && self.credentials_file.is_none()
    }

    /// Returns the flags with which a command gets the same keys. No flags are needed if the keys
    /// came from the environment.
    pub fn flags(&self) -> Vec<(&'static str, String)> {
        match (&self.metadata_endpoint, &self.credentials_file) {
            (Some(url), _) => vec![
                ("--s3-instance-role", String::new()),
                ("--s3-metadata-endpoint", url.clone()),
            ],
            (None, Some((file, profile))) => {
                vec![
                    ("--s3-credentials-file", file.display().to_string()),
                    ("--s3-profile", profile.clone()),
                ]
            }
            (None, None) => Vec::new(),
        }
    }

    pub fn hint(&self) -> String {
        let credentials = match &self.metadata_endpoint {
            Some(endpoint) => format!("the machine's role at {endpoint}"),
            None => "the keys".to_owned(),
        };
        format!(
            "check --s3-endpoint, bucket, name, --s3-region, {credentials} and this machine's clock"
        )
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_key_is_found_in_its_own_section() {
        let text = "a=0\r\n# b = 1\r\n[profile x] # mine\r\n  A = \"k+/=\" ; old\r\n\r\n[y]\r\nb=2\r\nb=3\r\n";
        let found = [
            ("default", "a"),
            ("default", "b"),
            ("x", "a"),
            ("x", "b"),
            ("y", "b"),
        ]
        .map(|(profile, name)| value(text, profile, name).unwrap_or_default());
        assert_eq!(found, ["0", "", "k+/=", "", "3"]);
    }

    #[test]
    fn any_text_gives_a_part_of_itself_or_nothing() {
        const PIECES: [&str; 10] = ["[", "]", "default", "a", "=", "\n", " ", "\"", "é", "#"];
        let mut random = rand::rngs::StdRng::seed_from_u64(3);
        for _ in 0..3000 {
            let text: String = (0..random.random_range(0..9))
                .map(|_| PIECES[random.random_range(0..10)])
                .collect();
            assert!(
                value(&text, "default", "a").is_none_or(|value| text.contains(&value)),
                "{text:?}"
            );
        }
    }
}
