//! What earlier releases offer and the agent has outgrown. Each is a thin layer over what the agent calls.

use ipnet::IpNet;

use super::{Container, ContainerSpec, Error, Options, Runtime, Sandbox, SandboxSpec, Space};

impl Runtime {
    pub async fn connect(options: Options) -> Result<Runtime, Error> {
        Self::connect_on(options, std::net::Ipv4Addr::LOCALHOST.into()).await
    }

    pub async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<Sandbox, Error> {
        self.create_sandbox_with(spec, Default::default()).await
    }

    pub async fn create_container(&self, sandbox: &Sandbox, spec: &ContainerSpec) -> Result<Container, Error> {
        self.create_container_with(sandbox, spec, Default::default()).await
    }

    pub async fn start_container(&self, id: &str) -> Result<Container, Error> {
        self.start_container_with(id, Default::default(), Box::new(|| Ok(()))).await
    }

    /// What a container wrote over its image, and its logs.
    pub async fn space(&self, container: &Container) -> Result<Space, Error> {
        let logs = Space::of_logs(container).await.map_err(Error::io("measuring", &container.log_path))?;
        Ok([self.written(container).await?, logs].into_iter().sum())
    }

    pub fn keep_pods_in(&self, subnet: IpNet) {
        self.keep_pods_in_all(&[subnet]);
    }
}
