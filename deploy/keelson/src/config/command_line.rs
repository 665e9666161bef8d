//! Adds the configuration file's keys to the command line of `up` or `join`, where that does not
//! have them.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use keelson_config::file::{Config, Entry, FLAGS};
use keelson_config::spelling;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::kept;
use keelson_machine::processes::supervisor::STORED_SETTINGS;
use keelson_terminal::{Result, output};

pub fn with_configured_flags(
    command: Command,
    mut arguments: Vec<OsString>,
) -> Result<Vec<OsString>> {
    // What is missing may be in the file. Any other mistake is reported when the result is parsed.
    let Ok(matches) = command
        .clone()
        .ignore_errors(true)
        .try_get_matches_from(&arguments)
    else {
        return Ok(arguments);
    };
    let Some((name @ ("up" | "join"), given)) = matches.subcommand() else {
        return Ok(arguments);
    };
    let Some(root) = given
        .get_one::<PathBuf>("root")
        .and_then(|root| std::path::absolute(root).ok())
    else {
        return Ok(arguments);
    };
    let layout = Layout::new(root);
    if std::env::var_os(STORED_SETTINGS).is_some() || kept::returned_to(&layout).is_some() {
        return Ok(arguments);
    }
    let file = given.get_one::<PathBuf>("config").map(PathBuf::as_path);
    let config = Config::load(&layout, file, Cluster::load(&layout)?.as_ref())?;
    config
        .warnings(&layout)
        .iter()
        .for_each(|warning| output::warn(format_args!("{warning}")));
    let subcommand = command.find_subcommand(name).expect("it was just parsed");
    for entry in config
        .entries
        .iter()
        .filter(|entry| FLAGS.contains(&entry.key.as_str()) || entry.key == "token")
    {
        arguments.extend(argument(subcommand, given, entry)?.map(OsString::from));
    }
    Ok(arguments)
}

/// None if the command line has it, or if it belongs to the other command: one file may serve many
/// machines.
fn argument(command: &Command, given: &ArgMatches, entry: &Entry) -> Result<Option<String>> {
    let key = match (command.get_name(), entry.key.as_str()) {
        ("join", "node-name") => "name",
        ("up", "name") => "node-name",
        (_, key) => key,
    };
    let Some(flag) = command
        .get_arguments()
        .find(|flag| flag.get_long().unwrap_or(flag.get_id().as_str()) == key)
    else {
        return Ok(None);
    };
    if given.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
        || entry.items().is_empty()
    {
        return Ok(None);
    }
    let argument = match (
        flag.get_action().takes_values(),
        spelling::boolean(&entry.value),
    ) {
        (false, Some(false)) => return Ok(None),
        (false, Some(true)) => format!("--{key}"),
        (false, None) => return Err(entry.error(format!("{key} is true or false"))),
        _ if flag.is_positional() => entry.text(),
        _ => format!("--{key}={}", entry.text()),
    };
    match command
        .clone()
        .try_get_matches_from([command.get_name(), &argument])
    {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::ValueValidation | ErrorKind::InvalidValue
            ) =>
        {
            let said = error.to_string();
            Err(entry.error(
                said.trim_start_matches("error: ")
                    .split("\n\n")
                    .next()
                    .unwrap_or_default()
                    .replace("\n ", ""),
            ))
        }
        _ => Ok(Some(argument)),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use keelson_machine::files;

    use super::*;

    fn added(source: &str, words: &str) -> Result<Vec<OsString>> {
        let root = tempfile::tempdir().expect("a directory");
        files::write(
            &root.path().join("etc/keelson/config.yaml.d/a.yaml"),
            source.as_bytes(),
            0o600,
        )?;
        let line = format!("keelson {words} --root={}", root.path().display());
        let given: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        Ok(with_configured_flags(crate::Command::command(), given.clone())?.split_off(given.len()))
    }

    #[test]
    fn each_command_gets_its_own_keys_and_the_command_line_wins() -> Result<()> {
        let source = "nodes: 2\nmembers: 3\nnode-name: blue\ntls-san: [a, b]\nserver: 192.0.2.1:6445\nallow-overlap: true\n";
        assert_eq!(
            added(source, "up --nodes=5")?,
            [
                "--members=3",
                "--node-name=blue",
                "--tls-san=a,b",
                "--allow-overlap"
            ]
        );
        assert_eq!(
            added(source, "join --tls-san=c")?,
            ["--name=blue", "192.0.2.1:6445", "--allow-overlap"]
        );
        assert_eq!(added(source, "down")?, [""; 0]);
        let error = added("\nmembers: 2", "up")
            .expect_err("an even number")
            .to_string();
        assert!(error.contains("a.yaml:2: invalid value '2'"), "{error}");
        Ok(())
    }
}
