//! Names the two commonest causes of a syntax error, for which the parser's own messages are
//! cryptic.

/// Returns what to change, if a tab or a Markdown code fence explains the parser's error at this
/// byte.
pub(super) fn cause(text: &str, offset: usize) -> Option<&'static str> {
    let (before, after) = text.split_at_checked(offset)?;
    let start_of_line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
    let is_in_indentation = start_of_line
        .chars()
        .all(|sign| matches!(sign, ' ' | '\t' | '-'));
    if is_in_indentation && (start_of_line.contains('\t') || after.starts_with('\t')) {
        Some("this line is indented with a tab, and YAML needs spaces")
    } else if is_in_indentation && after.starts_with("```") {
        Some("this line is a Markdown code fence, so remove it and the one that matches it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use crate::json::Limits;
    use crate::yaml::parse_yaml;

    fn error(text: &str) -> Option<String> {
        parse_yaml(text.as_bytes(), &Limits::default())
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn a_tab_and_a_code_fence_are_named_with_their_line() {
        for (text, line, cause) in [
            ("a:\n\tb: 1\n", 2, "indented with a tab"),
            (
                "\u{feff}é: ü\r\na:\r\n  \t- b\r\n",
                3,
                "indented with a tab",
            ),
            ("a:\n  b: 1\n\tc: 2\n", 3, "indented with a tab"),
            ("a: |\n  x\n\ty\n", 3, "indented with a tab"),
            ("a:\n-\tb\n", 2, "indented with a tab"),
            ("```yaml\na: 1\n```\n", 1, "code fence"),
            ("# é\n  ```\n  a: 1\n  ```", 2, "code fence"),
            ("a: 1\n```\n", 2, "code fence"),
            ("a:\n- b\n```", 3, "code fence"),
        ] {
            let error = error(text).expect(text);
            assert!(
                error.contains(&format!("line {line}: ")) && error.contains(cause),
                "{text:?}: {error}"
            );
        }
    }

    #[test]
    fn tabs_and_fences_that_yaml_allows_are_not_blamed() {
        assert_eq!(error("a:\t1\nb: |\n  ```\n  \tx\n  ```\n"), None);
        for text in ["a:\t@\n", "a: `b`\n", "a: |\n  ```\nb: ]\n"] {
            let error = error(text).expect(text);
            assert!(!error.contains("this line"), "{text:?}: {error}");
        }
    }
}
