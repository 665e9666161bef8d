//! HTTP basic authentication from `--basic-auth-file`: lines of
//! `password,user,uid,"group1,group2"`, as Kubernetes had it until 1.18. A password may also be a
//! bcrypt hash.
//!
//! A hash is verified off the worker threads, one at a time, and only until its password has been
//! seen once. From then on a digest of that password decides, as it does for plain passwords.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use apiserver_registry::user::User;
use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::sync::Mutex;

use super::{Failure, csv};

/// The highest bcrypt cost that is accepted. It takes about a second to verify, and each step
/// doubles that.
const MAX_BCRYPT_COST: u32 = 14;
/// bcrypt ignores the bytes of a password beyond this length.
const MAX_BCRYPT_PASSWORD_BYTES: usize = 72;
/// After a wrong password, nothing is verified for this many times as long as it took: guessing
/// gets a quarter of one CPU.
const PAUSE_FACTOR: u32 = 3;
/// How long a request waits for its turn at bcrypt before it gets 429.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Authenticates HTTP basic credentials against the accounts of `--basic-auth-file`.
pub(super) struct Passwords {
    accounts: HashMap<String, Arc<Account>>,
    /// A random key for the passwords' digests, which are compared in constant time.
    key: hmac::Key,
    verifying: Arc<Mutex<()>>,
}

/// A user of the password file, with the bcrypt hash if there is one, and the password's digest
/// once it is known.
struct Account {
    user: Arc<User>,
    hash: Option<String>,
    digest: OnceLock<hmac::Tag>,
    /// Requests queue here first, so that guesses at one account hold only one slot in the common
    /// queue.
    queue: Mutex<()>,
}

impl Passwords {
    pub fn read(path: &Path) -> Result<Passwords, Error> {
        Passwords::parse(&config_file::read_text(path)?)
            .map_err(|problem| Error::in_file(path, problem))
    }

    fn parse(text: &str) -> Result<Passwords, String> {
        let malformed =
            |line| format!("line {line}: expected password,user,uid[,\"group1,group2\"]");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        let mut accounts = HashMap::new();
        for csv::Record { line, secret, user } in csv::records(text).map_err(malformed)? {
            let name = user.name.clone();
            if name.contains(':') {
                return Err(format!(
                    "line {line}: HTTP basic authentication cannot send a user name with a colon"
                ));
            }
            let (hash, digest) =
                match is_hash(&secret).map_err(|problem| format!("line {line}: {problem}"))? {
                    true => (Some(secret), OnceLock::new()),
                    false => (None, OnceLock::from(hmac::sign(&key, secret.as_bytes()))),
                };
            if accounts
                .insert(
                    name,
                    Arc::new(Account {
                        user,
                        hash,
                        digest,
                        queue: Mutex::default(),
                    }),
                )
                .is_some()
            {
                return Err(format!("line {line}: the user is listed twice"));
            }
        }
        Ok(Passwords {
            accounts,
            key,
            verifying: Arc::default(),
        })
    }

    /// Returns the user if the password is right. `encoded` is `user:password` in base64 (RFC
    /// 7617).
    pub async fn authenticate(&self, encoded: &str) -> Result<Arc<User>, Failure> {
        let invalid = || Failure::new("invalid username/password combination");
        let decoded = BASE64_STANDARD.decode(encoded).map_err(|_| invalid())?;
        let colon = decoded
            .iter()
            .position(|byte| *byte == b':')
            .ok_or_else(invalid)?;
        let account = str::from_utf8(&decoded[..colon])
            .ok()
            .and_then(|name| self.accounts.get(name));
        let (account, mut password) = (account.ok_or_else(invalid)?, &decoded[colon + 1..]);
        if account.hash.is_some() {
            password = &password[..password.len().min(MAX_BCRYPT_PASSWORD_BYTES)];
        }
        // bcrypt repeats the password with a NUL after it, so "a\0a" would pass for "a", and be
        // remembered in its place.
        if password.contains(&0) {
            return Err(invalid());
        }
        if account.digest.get().is_none() {
            self.verify_hash(account, password).await?;
        }
        let digest = account.digest.get().ok_or_else(invalid)?;
        hmac::verify(&self.key, password, digest.as_ref()).map_err(|_| invalid())?;
        Ok(account.user.clone())
    }

    /// Checks a password against the account's bcrypt hash, and sets the account's digest if it
    /// matches. A wrong password also returns `Ok`: an error means that the check could not run.
    async fn verify_hash(&self, account: &Arc<Account>, password: &[u8]) -> Result<(), Failure> {
        let turn = async {
            (
                account.queue.lock().await,
                self.verifying.clone().lock_owned().await,
            )
        };
        let turn = tokio::time::timeout(QUEUE_TIMEOUT, turn).await;
        if account.digest.get().is_some() {
            return Ok(());
        }
        let (_queued, verifying) =
            turn.map_err(|_| Failure::temporary("too many passwords are being verified"))?;
        let (account, digest, password) = (
            account.clone(),
            hmac::sign(&self.key, password),
            password.to_vec(),
        );
        let verified = keelson_process::spawn_blocking(move || {
            // The thread holds the lock, because it keeps running if the client disconnects.
            let _verifying = verifying;
            let started = Instant::now();
            if account
                .hash
                .as_ref()
                .is_some_and(|hash| bcrypt::verify(&password, hash).unwrap_or(false))
            {
                account.digest.get_or_init(|| digest);
            } else {
                std::thread::sleep(started.elapsed() * PAUSE_FACTOR);
            }
        });
        verified
            .await
            .map_err(|error| Failure::temporary(error.to_string()))
    }
}

/// Returns true for a bcrypt hash and false for a plain password. Fails for a damaged or
/// unsupported hash, which must not be taken for a plain password.
fn is_hash(secret: &str) -> Result<bool, String> {
    let other_kinds = ["$apr1$", "$1$", "$5$", "$6$", "$y$", "$argon2", "{SHA}"];
    if other_kinds.iter().any(|prefix| secret.starts_with(prefix)) {
        return Err(
            "only bcrypt hashes are supported: make one with `htpasswd -nB USER`".to_owned(),
        );
    }
    if !["$2a$", "$2b$", "$2x$", "$2y$"]
        .iter()
        .any(|prefix| secret.starts_with(prefix))
    {
        return Ok(false);
    }
    let parts = secret
        .parse::<bcrypt::HashParts>()
        .map_err(|_| "the bcrypt hash is incomplete or damaged")?;
    match parts.get_cost() {
        4..=MAX_BCRYPT_COST => Ok(true),
        cost => Err(format!(
            "the bcrypt hash has cost {cost}, and must have 4 to {MAX_BCRYPT_COST}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_name_their_line() {
        let costly = bcrypt::hash("a", 4)
            .expect("a hash")
            .replace("$04$", "$15$");
        for (line, problem) in [
            ("pw,bob", "expected password,user,uid"),
            ("pw,ada,2", "listed twice"),
            ("pw,a:b,2", "with a colon"),
            ("$2y$05$short,bob,2", "incomplete or damaged"),
            ("$apr1$x$y,bob,2", "only bcrypt"),
            (&format!("{costly},bob,2"), "has cost 15"),
        ] {
            let error = Passwords::parse(&format!("pw,ada,1\n{line}"))
                .err()
                .expect("an error");
            assert!(
                error.starts_with("line 2: ") && error.contains(problem),
                "{error}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_passwords_that_were_never_seen_wait_for_bcrypt() {
        let hash = bcrypt::hash("pw", 4).expect("a hash");
        let passwords =
            Passwords::parse(&format!("{hash},ada,1\n{hash},bob,2\npw,eve,3")).expect("valid");
        let code = async |pair: &str| {
            let outcome = passwords.authenticate(&BASE64_STANDARD.encode(pair)).await;
            outcome.map_or_else(|failure| failure.status().code(), |_| 200)
        };
        assert_eq!(
            [
                code("ada:no").await,
                code("ada:pw\0pw").await,
                code("ada:pw").await
            ],
            [401, 401, 200]
        );
        let _busy = passwords.verifying.lock().await;
        for (pair, wanted) in [
            ("ada:pw", 200),
            ("ada:no", 401),
            ("eve:pw", 200),
            ("who:pw", 401),
            ("bob:pw", 429),
        ] {
            assert_eq!(code(pair).await, wanted, "{pair}");
        }
    }
}
