//! Where the passphrase of a backup comes from: a file, the cluster's schedules, or a person at a
//! terminal.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use keelson_machine::files;
use keelson_terminal::{Error, Result, output, prompt};

/// The variable that counts as `--passphrase-file`.
const VARIABLE: &str = "KEELSON_PASSPHRASE_FILE";

/// The passphrases with which a backup may be opened.
#[derive(Default)]
pub struct Passphrases {
    known: Vec<String>,
    /// The user has said that the backup is encrypted, so a plain one may have been put in its
    /// place.
    pub is_demanded: bool,
    may_ask: bool,
    typed: OnceLock<Option<String>>,
}

impl Passphrases {
    /// Opens backups with one of these passphrases, and plain ones.
    pub fn known(known: impl IntoIterator<Item = String>) -> Self {
        Self {
            known: known.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Opens only backups with this passphrase, or without one only plain ones.
    pub fn exactly(passphrase: Option<&str>) -> Self {
        Self {
            is_demanded: passphrase.is_some(),
            ..Self::known(passphrase.map(str::to_owned))
        }
    }

    /// Returns those of a command: of `--passphrase-file` alone, or else of the variable, of the
    /// schedules and of the terminal.
    pub fn of_command(
        flag: Option<&Path>,
        of_schedules: impl IntoIterator<Item = String>,
    ) -> Result<Self> {
        if let Some(file) = flag {
            return Ok(Self::exactly(Some(&read(file)?)));
        }
        let warn =
            |error: &Error| output::warn(format_args!("Warning: {VARIABLE} is of no use: {error}"));
        let of_variable = file_of_variable().and_then(|file| read(&file).inspect_err(warn).ok());
        Ok(Self {
            may_ask: prompt::is_interactive(),
            ..Self::known(of_variable.into_iter().chain(of_schedules))
        })
    }

    /// Returns each passphrase to try. The terminal is asked once, and only if the iterator gets
    /// that far.
    pub fn candidates(&self) -> impl Iterator<Item = &String> {
        let ask = || {
            self.may_ask
                .then(|| rpassword::prompt_password("The backup's passphrase: ").ok())
                .flatten()
        };
        self.known
            .iter()
            .chain(std::iter::once_with(move || self.typed.get_or_init(ask)).flatten())
    }
}

pub fn file_of_variable() -> Option<PathBuf> {
    std::env::var_os(VARIABLE)
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

/// Returns the first line of a file.
pub fn read(file: &Path) -> Result<String> {
    match files::text(file)?.lines().next() {
        Some(line) if !line.is_empty() => Ok(line.to_owned()),
        _ => Err(Error::new(format!(
            "{} has no passphrase in its first line",
            file.display()
        ))),
    }
}

/// Asks for the passphrase of a new backup, and fails without a terminal.
pub fn ask_for_new() -> Result<String> {
    if !prompt::is_interactive() {
        return Err(Error::new(
            "a backup holds the CA's key and every Secret, so it needs a passphrase",
        )
        .hint(format!(
            "give --passphrase-file FILE or set {VARIABLE}; to do without one, add --unencrypted"
        )));
    }
    output::warn(
        "Choose a passphrase, and keep it away from this cluster. No backup can be restored without it.",
    );
    let ask = |text| {
        rpassword::prompt_password(text).map_err(|error| Error::tried("read the passphrase", error))
    };
    let passphrase = ask("Passphrase: ")?;
    if passphrase.trim().is_empty() {
        return Err(
            Error::new("the passphrase is empty").hint("to do without one, add --unencrypted")
        );
    }
    if ask("The same again: ")? != passphrase {
        return Err(Error::new("the two passphrases differ").hint("type the command again"));
    }
    Ok(passphrase)
}
