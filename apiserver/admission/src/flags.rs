//! The flags for admission, under kube-apiserver's names, and the chain of plugins that they
//! describe.

use std::path::PathBuf;

use apiserver_pipeline::Chain;
use apiserver_validation::config_file::Error;

use super::configuration;
use super::registration::{PLUGINS, Runs, WITHOUT_EFFECT, check_name};

#[derive(Debug, Clone, Default, clap::Args)]
#[group(id = "admission")]
#[command(next_help_heading = "Admission")]
pub struct Flags {
    /// Admission plugins to run beside the default ones, comma separated, in any order
    #[arg(long, value_name = "PLUGINS", value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,

    /// Default admission plugins not to run, comma separated
    #[arg(long, value_name = "PLUGINS", value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,

    /// AdmissionConfiguration file with the settings of plugins, such as the defaults and
    /// exemptions of PodSecurity
    #[arg(long, value_name = "FILE")]
    admission_control_config_file: Option<PathBuf>,
}

pub struct Config {
    pub(super) chain: Chain,
}

/// What no flags come to.
impl Default for Config {
    fn default() -> Config {
        Flags::default()
            .load()
            .expect("the default plugins need no configuration")
    }
}

impl Flags {
    /// Reads every file that the flags name, so that a mistake ends the process before it serves.
    pub fn load(&self) -> Result<Config, Error> {
        let enabled = names(&self.enable_admission_plugins, "--enable-admission-plugins")?;
        let disabled = names(
            &self.disable_admission_plugins,
            "--disable-admission-plugins",
        )?;
        if let Some(name) = disabled.iter().find(|name| enabled.contains(name)) {
            return Err(Error::in_flag(
                "--disable-admission-plugins",
                format_args!("{name} is also enabled"),
            ));
        }
        let file = self.admission_control_config_file.as_deref();
        let mut configurations = file
            .map(configuration::load)
            .transpose()?
            .unwrap_or_default();
        let mut plugins = Vec::new();
        for (name, runs, build) in PLUGINS {
            if enabled.contains(name) || (*runs != Runs::IfEnabled && !disabled.contains(name)) {
                let configuration = configurations.remove(*name);
                plugins.push(build.run(configuration.as_ref()).map_err(|problem| {
                    match &configuration {
                        Some(configuration) => {
                            Error::in_file(&configuration.file, format_args!("{name}: {problem}"))
                        }
                        None => Error::in_flag(
                            "--admission-control-config-file",
                            format_args!("{name}: {problem}"),
                        ),
                    }
                })?);
            }
        }
        for (name, configuration) in &configurations {
            check_name(name)
                .map_err(|problem| Error::in_file(file.unwrap_or(&configuration.file), problem))?;
            tracing::warn!(
                plugin = name,
                "an admission plugin is configured but not enabled"
            );
        }
        for name in enabled.iter().filter(|name| WITHOUT_EFFECT.contains(name)) {
            tracing::warn!(
                plugin = name,
                "this admission plugin has no effect on this server"
            );
        }
        Ok(Config {
            chain: Chain::built_in(plugins),
        })
    }
}

fn names<'a>(given: &'a [String], flag: &str) -> Result<Vec<&'a str>, Error> {
    let names = given
        .iter()
        .map(|name| name.trim())
        .filter(|name| !name.is_empty());
    names
        .map(|name| {
            check_name(name)
                .map(|()| name)
                .map_err(|problem| Error::in_flag(flag, problem))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(enable: &str, disable: &str, plugins: &str) -> String {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{plugins}]"
        );
        std::fs::write(file.path(), text).expect("written");
        let flags = Flags {
            enable_admission_plugins: vec![enable.to_owned()],
            disable_admission_plugins: vec![disable.to_owned()],
            admission_control_config_file: Some(file.path().to_owned()),
        };
        flags
            .load()
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn nothing_that_was_asked_for_is_dropped_silently() {
        assert_eq!(
            problem(
                "AlwaysAdmit",
                "PodSecurity",
                "{name: EventRateLimit, configuration: {a: b}}"
            ),
            ""
        );
        let security = |rest: &str| {
            let head = "apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration";
            format!("{{name: PodSecurity, configuration: {{{head}, {rest}}}}}")
        };
        let table = [
            (
                problem("PodSecurityPolicy", "", ""),
                "is unknown; the plugins are AlwaysAdmit, AlwaysDeny",
            ),
            (
                problem("", "RoleEscalation", ""),
                "plugin \"RoleEscalation\" is unknown",
            ),
            (
                problem("Priority", "Priority", ""),
                "Priority is also enabled",
            ),
            (
                problem("EventRateLimit", "", ""),
                "--admission-control-config-file: EventRateLimit: ",
            ),
            (
                problem("ImagePolicyWebhook", "", ""),
                "--admission-control-config-file: ImagePolicyWebhook: ",
            ),
            (
                problem("", "", "{name: PodSecurty, configuration: {a: b}}"),
                "plugin \"PodSecurty\" is unknown",
            ),
            (
                problem("", "", "{name: ResourceQuota, configuration: {a: b}}"),
                "takes no configuration",
            ),
            (
                problem("", "", "{name: PodSecurity, path: absent.yaml}"),
                "absent.yaml: No such file",
            ),
            (
                problem("", "", &security("default: {enforce: baseline}")),
                "unknown field `default`",
            ),
            (
                problem("", "", &security("defaults: {enforce: strict}")),
                "defaults.enforce: must be one of",
            ),
            (
                problem("", "", &security("exemptions: {namespaces: [A]}")),
                "exemptions.namespaces: \"A\"",
            ),
        ];
        for (problem, expected) in table {
            assert!(problem.contains(expected), "{problem:?} lacks {expected:?}");
        }
    }
}
