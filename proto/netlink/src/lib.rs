//! Reads the kernel's links, addresses and routes by routing netlink.

#![forbid(unsafe_code)]

use futures::{Stream, TryStreamExt as _, future};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::proto::NetlinkProtoError;
use rtnetlink::{Error, Handle};

/// How often a dump is requested before its interruption is reported.
const ATTEMPTS: usize = 100;

/// Collects a dump. The kernel interrupts one whose table changes, as it does whenever a pod
/// starts, so it is then requested again. An entry that cannot be decoded is left out, since it is
/// another program's.
pub async fn dump<T, S: Stream<Item = Result<T, Error>>>(
    request: impl Fn() -> S,
) -> Result<Vec<T>, Error> {
    for _ in 0..ATTEMPTS {
        let entries = request()
            .map_ok(Some)
            .or_else(|error| future::ready(skip_malformed(error)));
        match entries.try_filter_map(future::ok).try_collect().await {
            Err(Error::IncompleteDump) => {}
            outcome => return outcome,
        }
    }
    Err(Error::IncompleteDump)
}

fn skip_malformed<T>(error: Error) -> Result<Option<T>, Error> {
    let Error::NetlinkProtoError(NetlinkProtoError::MalformedMessage { .. }) = error else {
        return Err(error);
    };
    tracing::debug!(%error, "skipping an entry of a netlink dump");
    Ok(None)
}

pub async fn links(handle: &Handle) -> Result<Vec<LinkMessage>, Error> {
    dump(|| handle.link().dump().execute()).await
}

pub async fn find_link(handle: &Handle, name: &str) -> Result<Option<LinkMessage>, Error> {
    tolerate(
        &[libc::ENODEV],
        handle
            .link()
            .dump()
            .match_name(name)
            .execute()
            .try_next()
            .await,
    )
    .map(Option::flatten)
}

/// Removes the link, and with it its addresses and routes. A link that is not there is no error.
pub async fn remove_link(handle: &Handle, name: &str) -> Result<(), Error> {
    let Some(link) = find_link(handle, name).await? else {
        return Ok(());
    };
    tolerate(
        &[libc::ENODEV],
        handle.link().del_ifindex(link.header.index).execute().await,
    )
    .map(drop)
}

/// Lists the addresses of the link with this index.
pub async fn addresses(handle: &Handle, link: u32) -> Result<Vec<AddressMessage>, Error> {
    dump(|| handle.address().dump().match_ifindex(link).execute()).await
}

/// Lists the IPv4 and IPv6 routes of all tables.
pub async fn routes(handle: &Handle) -> Result<Vec<RouteMessage>, Error> {
    let mut all = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        all.extend(dump(|| handle.route().dump().match_family(family).execute()).await?);
    }
    Ok(all)
}

/// Turns the errors with these numbers into `None`.
pub fn tolerate<T>(codes: &[i32], outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(Error::NetlinkError(error)) if codes.contains(&-error.code) => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[tokio::test]
    async fn links_are_listed_while_others_are_added() {
        // The runtime of a test has only this thread.
        unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
        let (connection, handle, _) = rtnetlink::new_connection().expect("a socket");
        tokio::spawn(connection);
        let script = "for n in $(seq 40); do ip link add a$n type veth peer name b$n; done";
        let mut adding = Command::new("sh")
            .args(["-ec", script])
            .spawn()
            .expect("a shell");
        while adding.try_wait().expect("a child").is_none() {
            links(&handle).await.expect("a whole dump");
        }
        assert!(adding.wait().expect("a child").success());
        let last = find_link(&handle, "b40")
            .await
            .expect("a lookup")
            .expect("the link")
            .header
            .index;
        assert!(
            links(&handle)
                .await
                .expect("a whole dump")
                .iter()
                .any(|link| link.header.index == last)
        );
    }
}
