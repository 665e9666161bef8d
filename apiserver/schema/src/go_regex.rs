//! Regular expressions as Go writes them (RE2), for patterns that users hand in.

use keelson_formats::go_regex::translated;
use regex::{Regex, RegexBuilder};

/// What a compiled pattern may occupy. Go has a limit of the same kind, on repetitions.
const SIZE_LIMIT: usize = 10 << 20;

/// The error says what is wrong with the pattern, in one line.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    RegexBuilder::new(&translated(pattern))
        .size_limit(SIZE_LIMIT)
        .build()
        .map_err(|error| match error {
            regex::Error::Syntax(text) => text
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ")
                .to_owned(),
            error => error.to_string(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        let table: &[(&str, &str, bool)] = &[
            (r"^\d+$", "42", true),
            (r"^\d+$", "٤٢", false),
            (r"^[\w-]+$", "a_b-c", true),
            (r"^[\w.-]+$", "ä", false),
            (r"^\S+\s\S+$", "a b", true),
            (r"^[[a]+$", "[a", true),
            (r"^[]a]+$", "]a", true),
            (r"^[^]a]+$", "bc", true),
            (r"^[a&&b]+$", "a&b", true),
            (r"^[[:alpha:]_]+$", "ab_", true),
            (r"^[+--]+$", "+,-", true),
            (r"^[--/]+$", "-./", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\Qa.b\E$", "axb", false),
            (r"^\/\<\>\-\_$", "/<>-_", true),
            (
                r"^(([a-z0-9]|[a-z0-9][a-z0-9-]*[a-z0-9])\.)*[a-z]+$",
                "x-y.example",
                true,
            ),
            (r"^([0-9]+(\.[0-9]+)?(ms|[smhdwy]))$", "1.5h", true),
            ("^a$", "a\n", false),
            (r"^\p{L}+$", "äb", true),
        ];
        for (pattern, text, expected) in table {
            let regex = compile(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert_eq!(regex.is_match(text), *expected, "{pattern} {text}");
        }
        assert!(compile("(a").unwrap_err().contains("unclosed group"));
        assert!(compile("(?=a)").is_err() && compile("a{1001}").is_ok());
    }
}
