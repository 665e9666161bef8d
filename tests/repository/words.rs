//! The sources use the words of Kubernetes, Linux, HTTP and Raft, and no private ones in their
//! stead.

use crate::{top, tracked_files};

/// Each with what to write instead. They have no meaning in this field, so no use of one is right.
const PRIVATE: [(&str, &str); 13] = [
    ("courtesy", "yield"),
    ("door", "listener, port or endpoint"),
    ("fellow", "peer"),
    ("grudge", "back-off"),
    ("judge", "validate, evaluate or check"),
    ("keeper", "controller or reconciler"),
    ("lookout", "discovery or failover"),
    ("namesake", "an object of the same name"),
    ("patience", "timeout"),
    ("pump", "event handler"),
    ("refusal", "error or rejection"),
    ("solitude", "what it is"),
    ("wish", "preference or request"),
];

/// Splits a name into lower-case words: `open_port` and `OpenPort` both give `open` and `port`.
fn words(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    for (before, letter) in " ".chars().chain(name.chars()).zip(name.chars()) {
        if !letter.is_alphabetic() || (letter.is_uppercase() && before.is_lowercase()) {
            words.push(String::new());
        }
        words
            .last_mut()
            .into_iter()
            .filter(|_| letter.is_alphabetic())
            .for_each(|word| word.extend(letter.to_lowercase()));
    }
    words
}

/// What to write instead, if the name has such a word.
fn better(name: &str) -> Option<&'static str> {
    let is_form = |word: &str, stem: &str| {
        word.strip_prefix(stem)
            .is_some_and(|end| ["", "s", "d", "es", "ed"].contains(&end))
    };
    words(name)
        .iter()
        .find_map(|word| PRIVATE.iter().find(|(stem, _)| is_form(word, stem)))
        .map(|(_, better)| *better)
}

#[test]
fn the_sources_have_no_private_words() {
    let mut found = Vec::new();
    let is_checked = |file: &&String| file.ends_with(".rs") && *file != file!();
    for file in tracked_files().iter().filter(is_checked) {
        let text = std::fs::read_to_string(top().join(file)).expect("a source is UTF-8");
        // Its path counts as line 0.
        let lines = [file.as_str()].into_iter().chain(text.lines()).enumerate();
        for (number, line) in lines {
            // Most lines have none, and this is quicker than taking them apart.
            let lower = line.to_lowercase();
            if PRIVATE.iter().any(|(stem, _)| lower.contains(stem)) {
                let names = line.split(|sign: char| !sign.is_alphanumeric() && sign != '_');
                found.extend(names.filter_map(|name| {
                    Some(format!(
                        "{file}:{number}: for {name}, write {}",
                        better(name)?
                    ))
                }));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}
