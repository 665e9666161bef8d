//! The unit and component tests, which cargo-nextest runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use keelson_harness::Result;
use serde::Deserialize;
use serde_json::{Value, json};

use super::job::sandbox;
use super::report::Outcome;
use super::runtime::Runtime;

pub struct Nextest<'a> {
    /// The options of the build.
    pub cargo: &'a [String],
}

pub struct UnitTest {
    pub package: String,
    pub name: String,
}

impl Nextest<'_> {
    /// Outside a sandbox, since cargo may have to fetch crates to describe the workspace.
    pub fn list(&self) -> Result<Vec<UnitTest>> {
        let words = ["nextest", "list", "--cargo-quiet", "--message-format=json"];
        let output = Command::new("cargo")
            .args(words)
            .args(self.cargo)
            .stderr(Stdio::inherit())
            .output()?;
        let list: Value =
            serde_json::from_slice(&output.stdout).map_err(|_| "nextest cannot list the tests")?;
        let mut tests = Vec::new();
        for binary in list["rust-suites"]
            .as_object()
            .ok_or("nextest lists no binaries")?
            .values()
        {
            let package = binary["package-name"]
                .as_str()
                .ok_or("nextest names no package")?;
            let names = binary["testcases"]
                .as_object()
                .ok_or("nextest lists no tests")?
                .keys();
            tests.extend(names.map(|name| UnitTest {
                package: package.to_owned(),
                name: name.clone(),
            }));
        }
        Ok(tests)
    }

    pub fn run(&self, filter: &str, runtime: Runtime, logs: &Path) -> Result<Vec<Outcome>> {
        let directory = tempfile::tempdir_in(logs)?;
        let (settings, results) = (
            directory.path().join("nextest.toml"),
            directory.path().join("junit.xml"),
        );
        fs::write(
            &settings,
            format!("profile.default.junit.path = {}\n", json!(results)),
        )?;
        let status = sandbox(runtime)
            .args(["cargo", "nextest", "run", "--offline", filter])
            .arg(format!("--tool-config-file=suite:{}", settings.display()))
            .args(self.cargo)
            .status()?;
        let results = fs::read_to_string(results)
            .map_err(|_| format!("nextest ended without results ({status})"))?;
        let binaries = quick_xml::de::from_str::<Junit>(&results)?.testsuite;
        let cases: Vec<Case> = binaries
            .into_iter()
            .flat_map(|binary| binary.testcase)
            .collect();
        if !status.success() && cases.iter().all(|case| case.failure.is_none()) {
            return Err(format!("nextest failed ({status}), though no test did").into());
        }
        cases
            .iter()
            .map(|case| Ok(case.outcome(runtime.logs(logs, &case.name))?.on(runtime)))
            .collect()
    }
}

#[derive(Deserialize)]
struct Junit {
    #[serde(default)]
    testsuite: Vec<Binary>,
}

#[derive(Deserialize)]
struct Binary {
    testcase: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    #[serde(rename = "@name")]
    name: String,
    #[serde(rename = "@time")]
    seconds: f32,
    #[serde(alias = "error")]
    failure: Option<Failure>,
    #[serde(rename = "system-out", default)]
    stdout: String,
    #[serde(rename = "system-err", default)]
    stderr: String,
}

#[derive(Deserialize)]
struct Failure {
    /// Such as `test timeout`.
    #[serde(rename = "@type")]
    kind: String,
    /// The panic, if there was one.
    #[serde(rename = "$text")]
    description: Option<String>,
}

impl Case {
    fn outcome(&self, logs: PathBuf) -> Result<Outcome> {
        let Some(failure) = &self.failure else {
            return Ok(Outcome::new(&self.name, self.seconds, None, &logs));
        };
        fs::create_dir_all(&logs)?;
        fs::write(
            logs.join("output.log"),
            format!("{}\n{}\n", self.stdout, self.stderr),
        )?;
        let cause = failure.description.as_ref().unwrap_or(&failure.kind);
        // What stands before this is the test's name again.
        let cause = &cause[cause.find("panicked at").unwrap_or(0)..];
        Ok(Outcome::new(
            &self.name,
            self.seconds,
            cause.split("\nstack backtrace").next(),
            &logs,
        ))
    }
}
