//! Finds the line that matters in the end of a log, and the few lines to show with it.

const SHOWN: usize = 5;
/// An application that has logged more ordinary lines after an error has got over it.
const MAX_LATER_LINES: usize = 12;

/// The last line of the highest rank matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// A frame of a stack trace, or the report of a wrapper that its program has failed.
    Aftermath,
    Ordinary,
    Error,
    Fatal,
}

const AFTERMATH: [&str; 11] = [
    "npm err",
    "exit code",
    "exit status",
    "exited with",
    "traceback (most",
    "goroutine ",
    "stack trace:",
    "common frames omitted",
    "rust_backtrace",
    "failed to boot",
    "haltserver",
];

pub fn has_word(text: &str, words: &[&str]) -> bool {
    text.split(|sign: char| !sign.is_ascii_alphabetic())
        .any(|own| words.iter().any(|it| own.eq_ignore_ascii_case(it)))
}

pub fn is_error(line: &str) -> bool {
    has_word(line, &["error", "fatal", "failed", "denied"])
}

fn rank(line: &str) -> Rank {
    let text = line.trim_start();
    let lowercase = text.to_ascii_lowercase();
    // PHP numbers its frames, and Go writes a call without a space before its arguments.
    let is_call = text.ends_with(')') && text.split('(').next().is_some_and(|it| !it.contains(' '));
    let is_frame = text.len() < line.len() || text.starts_with('#') || is_call;
    if text.is_empty() || is_frame || AFTERMATH.iter().any(|it| lowercase.contains(it)) {
        Rank::Aftermath
    } else if has_word(text, &["fatal", "panic", "panicked", "emerg"])
        || ["Error: ", "Exception: "]
            .iter()
            .any(|it| text.contains(it))
    {
        Rank::Fatal
    } else if is_error(text) || has_word(text, &["cannot", "unable", "invalid", "refused"]) {
        Rank::Error
    } else {
        Rank::Ordinary
    }
}

/// Returns the index of the line that most likely says why the container has ended.
pub fn key_line(log: &[String]) -> Option<usize> {
    let (mut best, mut later) = (None, 0);
    for (index, line) in log.iter().enumerate().rev() {
        let rank = rank(line);
        if !line.trim().is_empty() && best.is_none_or(|(known, _)| rank > known) {
            best = Some((rank, index));
        }
        later += usize::from(rank != Rank::Aftermath);
        if later > MAX_LATER_LINES {
            break;
        }
    }
    best.map(|(_, index)| index)
}

/// Returns the last lines. If the line at `key` is further back, it and the next take the place of
/// the first ones.
pub fn around(log: &[String], key: Option<usize>) -> Vec<String> {
    let start = log.len().saturating_sub(SHOWN);
    match key.filter(|key| *key < start) {
        Some(key) => [&log[key..key + 2], &["…".to_owned()], &log[start + 2..]].concat(),
        None => log[start..].to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn the_error_is_found_before_its_aftermath() {
        let frames = |frame: &str| format!("{frame}\n").repeat(30);
        let java = frames("\tat org.shop.ErrorHandler.run(ErrorHandler.java:12)");
        let go = frames("main.failed(0xc000012345)\n\t/src/main.go:12 +0x1d");
        let chatter = frames("GET / 200");
        // A star marks the line that matters.
        for log in [
            format!("ERROR run failed\nBeanException: no bean\n{java}*Caused by: java.net.ConnectException: refused\n{java}\t... 9 more"),
            format!("*panic: no DB_URL\n\ngoroutine 1 [running]:\n{go}exit status 2"),
            format!("*Error: Cannot find module 'x'\n{}}}\n\nNode.js v26.0.0\nnpm error code 1\nnpm error command failed", frames("    at load (a.js:1:1)")),
            "Traceback (most recent call last):\n  File \"a.py\"\n*KeyError: 'URL'\n[ERROR] Worker (pid:7) exited with code 3\n[ERROR] Shutting down: Master\n[ERROR] Reason: Worker failed to boot.".to_owned(),
            "*2027/01/10 [emerg] 1#1: open() \"/etc/a.conf\" failed (2: No such file or directory)\nbye".to_owned(),
            "*cannot open the database (locked)\nstopping".to_owned(),
            format!("Fatal: an old one\n{chatter}*stopping\n"),
        ] {
            let marked = log.lines().position(|line| line.starts_with('*'));
            assert_eq!(key_line(&lines(&log.replace('*', ""))), marked, "{log}");
        }
        assert_eq!(key_line(&lines("\n \n")), None);
    }

    #[test]
    fn an_excerpt_has_the_key_line_and_the_end() {
        let log = lines("a\nb\nc\nd\ne\nf\ng");
        assert_eq!(around(&log, Some(1)).concat(), "bc…efg");
        assert_eq!(around(&log, Some(2)).concat(), "cdefg");
        assert_eq!(around(&log[..2], None).concat(), "ab");
    }
}
