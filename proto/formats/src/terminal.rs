//! Text on its way to a terminal or a shell, where it must not act as control characters or as
//! commands.

use std::borrow::Cow;
use std::fmt::Display;

/// The text on one line: control characters, and those that reorder or break lines, are written as
/// escapes (`\n`, `\u{1b}`).
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(is_active) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match is_active(character) {
            true => shown.extend(character.escape_default()),
            false => shown.push(character),
        }
    }
    Cow::Owned(shown)
}

/// A name or a path as one word of a command that a person will paste into a shell.
pub fn quoted(word: impl Display) -> String {
    let word = word.to_string();
    if !word.is_empty()
        && word
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_./:@".contains(&byte))
    {
        return word;
    }
    // fish, unlike the other shells, takes a backslash within single quotes for an escape.
    let inner = |character| match character {
        '\'' | '\\' => format!(r"'\{character}'"),
        _ => character.to_string(),
    };
    format!("'{}'", word.chars().map(inner).collect::<String>())
}

/// C0 and C1 controls, the Unicode line separators, and the bidirectional overrides.
fn is_active(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text() {
        assert_eq!(escaped("pod/wéb \"1\" \\"), "pod/wéb \"1\" \\");
        assert_eq!(
            escaped("x\u{1b}[31m\r\n\u{9b}\u{202e}"),
            r"x\u{1b}[31m\r\n\u{9b}\u{202e}"
        );
    }

    #[test]
    fn a_shell_reads_a_quoted_word_as_it_was() {
        assert_eq!(quoted("role/system:reader"), "role/system:reader");
        for word in [
            "",
            "a b",
            "$(echo 1)",
            "`echo 1`",
            r"\'; echo '",
            "*",
            "~",
            "a\nb",
            "#",
            "\"!é",
        ] {
            let script = format!("printf '<%s>' {}", quoted(word));
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output()
                .expect("a shell");
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("<{word}>"));
        }
    }
}
