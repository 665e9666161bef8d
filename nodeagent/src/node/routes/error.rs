//! What the kernel refuses.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot open a netlink socket: {0}")]
    Socket(#[from] std::io::Error),
    #[error("cannot {action}: {source}")]
    Netlink {
        action: String,
        source: rtnetlink::Error,
    },
    #[error("the link {0} went away as soon as it was made")]
    Vanished(&'static str),
}

pub fn failed(action: String) -> impl FnOnce(rtnetlink::Error) -> Error {
    move |source| Error::Netlink { action, source }
}

/// There is no such link, route or address (any more).
pub fn is_missing(error: &rtnetlink::Error) -> bool {
    let missing = [libc::ESRCH, libc::ENODEV, libc::ENOENT];
    matches!(error, rtnetlink::Error::NetlinkError(message) if missing.contains(&-message.code))
}
