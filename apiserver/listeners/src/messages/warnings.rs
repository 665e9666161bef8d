//! Warnings as headers: each once, and no more than clients and proxies take of headers.

use std::collections::HashSet;

/// The limit for all warnings together, in characters, as upstream. Beyond it, each warning is
/// truncated and the last ones are left out.
const MAX_TOTAL_CHARS: usize = 4096;
const MAX_TRUNCATED_CHARS: usize = 256;

pub(crate) fn headers(warnings: &[String]) -> Vec<String> {
    if warnings.is_empty() {
        return Vec::new();
    }
    let mut seen = HashSet::new();
    let texts: Vec<&String> = warnings
        .iter()
        .filter(|text| !text.is_empty() && seen.insert(*text))
        .collect();
    let fits = texts.iter().map(|text| text.chars().count()).sum::<usize>() <= MAX_TOTAL_CHARS;
    let most = if fits {
        MAX_TOTAL_CHARS
    } else {
        MAX_TRUNCATED_CHARS
    };
    let (mut headers, mut written) = (Vec::new(), 0);
    for text in texts {
        if written >= MAX_TOTAL_CHARS {
            break;
        }
        written += text.chars().take(most).count();
        headers.push(header(text.chars().take(most)));
    }
    headers
}

/// `299 - "text"`, with what a header cannot carry taken out.
fn header(text: impl Iterator<Item = char>) -> String {
    let mut header = String::from("299 - \"");
    for character in text.filter(|character| !character.is_control()) {
        if matches!(character, '"' | '\\') {
            header.push('\\');
        }
        header.push(character);
    }
    header + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_said_once() {
        assert_eq!(
            headers(&["a \"b\"\n", "", "a \"b\"\n"].map(str::to_owned)),
            [r#"299 - "a \"b\"""#]
        );
    }

    #[test]
    fn too_much_is_cut() {
        let long: Vec<String> = (0..30).map(|index| format!("{index:ä<1000}")).collect();
        let lengths = |count: usize| {
            Vec::from_iter(
                headers(&long[..count])
                    .iter()
                    .map(|header| header.chars().count()),
            )
        };
        assert_eq!(lengths(4), [1008; 4]);
        assert_eq!(lengths(30), [264; 16]);
    }
}
