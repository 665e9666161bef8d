//! Shipped code makes trust anchors through `keelson_tls::Bundle`, because the libraries let any
//! certificate sign.

use crate::{is_shipped, top, tracked_files};

/// How rustls, tonic and reqwest take trust anchors.
const OTHER_WAYS: [&str; 6] = [
    "RootCertStore",
    "TrustAnchor",
    ".ca_certificate",
    ".add_root_certificate",
    ".tls_certs_merge",
    "reqwest::Certificate",
];

#[test]
fn trust_anchors_are_made_in_one_place() {
    let makes_anchors = |file: &String| {
        let source = std::fs::read_to_string(top().join(file)).expect("a source file");
        OTHER_WAYS.iter().any(|way| source.contains(way))
    };
    let found = Vec::from_iter(
        tracked_files()
            .into_iter()
            .filter(|file| is_shipped(file))
            .filter(makes_anchors),
    );
    assert_eq!(found, ["proto/tls/src/bundle.rs"]);
}
