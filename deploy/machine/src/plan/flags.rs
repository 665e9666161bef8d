//! The command line of a component.

use std::path::PathBuf;

use super::process::Inputs;
use super::{ProcessSpec, Stage};
use crate::cluster::{Cluster, Layout, binary};

pub struct Flags<'a> {
    layout: &'a Layout,
    list: Vec<String>,
}

impl<'a> Flags<'a> {
    pub fn new(layout: &'a Layout) -> Self {
        Self {
            layout,
            list: Vec::new(),
        }
    }

    pub fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.list.push(format!("--{name}={value}"));
        self
    }

    pub fn optional(self, name: &str, value: Option<impl std::fmt::Display>) -> Self {
        value
            .into_iter()
            .fold(self, |flags, value| flags.set(name, value))
    }

    pub fn path(self, name: &str, path: PathBuf) -> Self {
        self.set(name, path.display())
    }

    pub fn certificate(self, certificate_flag: &str, key_flag: &str, identity: &str) -> Self {
        let (certificate, key) = (
            self.layout.pki_file(identity, "crt"),
            self.layout.pki_file(identity, "key"),
        );
        self.path(certificate_flag, certificate).path(key_flag, key)
    }

    pub fn ca(self, flag: &str) -> Self {
        let ca = self.layout.pki_file("ca", "crt");
        self.path(flag, ca)
    }

    /// A flag that the user gives comes later on the command line, and wins.
    pub fn encryption(self) -> Self {
        let file = self.layout.encryption_config();
        match file.exists() {
            true => self
                .path("encryption-provider-config", file)
                .set("encryption-provider-config-automatic-reload", true),
            false => self,
        }
    }

    /// `name` is the component's, or that and its owner's.
    pub fn process(self, cluster: &Cluster, name: &str, stage: Stage) -> ProcessSpec {
        let (kind, _) = name.split_once('-').unwrap_or((name, ""));
        let (binary, name) = (binary(&cluster.binaries, kind), name.to_owned());
        ProcessSpec {
            name,
            binary,
            arguments: self.list,
            namespace: None,
            stage,
            inputs: Inputs::default(),
        }
    }

    pub fn traces(self, process: &str) -> Self {
        let traces = self.layout.traces().join(process);
        self.path("trace-dir", traces)
    }
}
