//! Names as people write them in flags and objects.

use hickory_proto::rr::Name;

/// In lower case, and whole with or without a dot at its end. None for what no packet can hold.
pub fn parse(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?.to_lowercase();
    name.set_fqdn(true);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_an_end() {
        let longest = ["a"; 127].join(".");
        assert_eq!(parse(&longest).map(|name| name.num_labels()), Some(127));
        for wrong in [format!("{longest}.a"), "a..b".to_owned(), "a".repeat(64), ".a".to_owned()] {
            assert_eq!(parse(&wrong), None, "{wrong}");
        }
        assert_eq!(parse("A.b").map(|name| name.to_string()).as_deref(), Some("a.b."));
    }
}
