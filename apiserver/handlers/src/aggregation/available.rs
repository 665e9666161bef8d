//! Asking an extension API server whether it responds.

use apiserver_cluster::Cluster;
use futures::future::select_ok;

use super::ask::Question;
use super::facts::{Verdict, known};
use super::remote::Remote;

/// Questions at once, which may reach different endpoints; one good response is enough.
const QUESTIONS: usize = 5;

pub async fn verdict(cluster: &Cluster, remote: &Remote) -> Verdict {
    if let Some(missing) = known(cluster, remote) {
        return missing;
    }
    let questions = (0..QUESTIONS).map(|_| Box::pin(ask(cluster, remote)));
    match select_ok(questions).await {
        Ok(_) => Verdict::passed(),
        Err(why) => Verdict::missing("FailedDiscoveryCheck", why),
    }
}

async fn ask(cluster: &Cluster, remote: &Remote) -> Result<(), String> {
    let url = format!("https://{}:{}{}", remote.host(), remote.port, remote.root());
    let failing = |why: &str| format!("failing or missing response from {url}: {why}");
    let response = Question::new(&remote.root()).send(cluster, remote).await;
    let response = response.map_err(|why| failing(&format!("Get {url:?}: {why}")))?;
    match response.status().as_u16() {
        200..=299 => Ok(()),
        code => Err(failing(&format!("bad status from {url}: {code}"))),
    }
}
