//! Links in pages and redirections that came by a proxy: they lead by the proxy again.

/// Elements and their attributes that hold links (the same that upstream knows).
const ATTRIBUTES: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// Where a page lies for the client, and where for its server.
pub struct Location<'a> {
    /// The path by which the client comes to the server's root, without a slash at its end.
    pub prefix: &'a str,
    /// The server's own names for itself, which are the client's as well.
    pub hosts: &'a [&'a str],
}

impl Location<'_> {
    /// Leads by the proxy, if it is a path on this server.
    pub fn link(&self, link: &str) -> String {
        let behind_scheme = link
            .split_once("://")
            .map(|(_, rest)| rest)
            .or_else(|| link.strip_prefix("//"));
        let (is_ours, path) = match behind_scheme {
            Some(rest) => {
                let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
                (self.hosts.contains(&host), path)
            }
            None => (true, link),
        };
        if !is_ours || !path.starts_with('/') {
            return link.to_owned();
        }
        let is_there = path
            .strip_prefix(self.prefix)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if is_there {
            path.to_owned()
        } else {
            format!("{}{path}", self.prefix)
        }
    }

    /// The page with all its links led by the proxy. Everything else stays as it is, byte by byte.
    pub fn page(&self, page: &str) -> String {
        let mut made = String::with_capacity(page.len() + page.len() / 16);
        let mut rest = page;
        while let Some(start) = rest.find('<') {
            let (text, tag) = rest.split_at(start);
            made.push_str(text);
            let end = match tag.strip_prefix("<!--") {
                Some(comment) => comment.find("-->").map(|end| end + "<!---->".len()),
                None => end_of_tag(tag),
            };
            let (tag, behind) = tag.split_at(end.unwrap_or(tag.len()));
            let name = tag[1..]
                .split(|letter: char| !letter.is_ascii_alphanumeric())
                .next()
                .unwrap_or_default();
            match ATTRIBUTES
                .iter()
                .find(|(known, _)| known.eq_ignore_ascii_case(name))
            {
                Some((_, attributes)) => self.tag(tag, attributes, &mut made),
                None => made.push_str(tag),
            }
            rest = behind;
            // Inside a script or a style sheet, what looks like a tag is only text.
            if ["script", "style"]
                .iter()
                .any(|raw| raw.eq_ignore_ascii_case(name))
            {
                let end = rest.find("</").unwrap_or(rest.len());
                made.push_str(&rest[..end]);
                rest = &rest[end..];
            }
        }
        made.push_str(rest);
        made
    }

    fn tag(&self, tag: &str, attributes: &[&str], made: &mut String) {
        let mut rest = tag;
        while let Some(at) = rest.find('=') {
            let (before, value) = rest.split_at(at + 1);
            made.push_str(before);
            let name = before[..at].trim_end();
            let name = name
                .rsplit(|letter: char| letter.is_ascii_whitespace() || letter == '/')
                .next();
            let space = value.len() - value.trim_start().len();
            made.push_str(&value[..space]);
            let value = &value[space..];
            let quote = value
                .chars()
                .next()
                .filter(|letter| matches!(letter, '"' | '\''))
                .map(String::from);
            let quote = quote.unwrap_or_default();
            let inner = &value[quote.len()..];
            let end = match quote.as_str() {
                "" => inner.find(|letter: char| letter.is_ascii_whitespace() || letter == '>'),
                quote => inner.find(quote),
            };
            let (inner, behind) = inner.split_at(end.unwrap_or(inner.len()));
            made.push_str(&quote);
            let is_link = name.is_some_and(|name| {
                attributes
                    .iter()
                    .any(|known| known.eq_ignore_ascii_case(name))
            });
            if is_link {
                made.push_str(&self.link(inner))
            } else {
                made.push_str(inner)
            }
            let closing = quote.len().min(behind.len());
            made.push_str(&behind[..closing]);
            rest = &behind[closing..];
        }
        made.push_str(rest);
    }
}

/// Behind the bracket that closes a tag: one within quotes does not.
fn end_of_tag(tag: &str) -> Option<usize> {
    let mut quote = None;
    for (index, letter) in tag.char_indices() {
        match (quote, letter) {
            (None, '>') => return Some(index + 1),
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LOCATION: Location<'static> = Location {
        prefix: "/api/v1/x/proxy",
        hosts: &["10.0.0.1:80", "api:6443"],
    };

    #[test]
    fn links_on_the_server_lead_by_the_proxy() {
        let table = [
            ("/a", "/api/v1/x/proxy/a"),
            ("/", "/api/v1/x/proxy/"),
            ("/api/v1/x/proxy/a", "/api/v1/x/proxy/a"),
            ("a/b", "a/b"),
            ("#top", "#top"),
            ("http://10.0.0.1:80/a?b#c", "/api/v1/x/proxy/a?b#c"),
            ("//api:6443/a", "/api/v1/x/proxy/a"),
            ("https://example.com/a", "https://example.com/a"),
            ("mailto:a@b", "mailto:a@b"),
        ];
        for (link, expected) in table {
            assert_eq!(LOCATION.link(link), expected, "{link}");
        }
    }

    #[test]
    fn pages_change_in_their_links_only() {
        let table = [
            (
                r#"<a href="/x">test</a>"#,
                r#"<a href="/api/v1/x/proxy/x">test</a>"#,
            ),
            (
                "<A class=b HREF = '/x' >t",
                "<A class=b HREF = '/api/v1/x/proxy/x' >t",
            ),
            (
                "<img alt='a > b' src=/x><b>",
                "<img alt='a > b' src=/api/v1/x/proxy/x><b>",
            ),
            (r#"<!-- <a href="/x"> -->"#, r#"<!-- <a href="/x"> -->"#),
            (
                r#"<script src="/x">if (a<b) "<a href='/y'>"</script>"#,
                r#"<script src="/api/v1/x/proxy/x">if (a<b) "<a href='/y'>"</script>"#,
            ),
            (r#"<p title="/x">1 < 2"#, r#"<p title="/x">1 < 2"#),
        ];
        for (page, expected) in table {
            assert_eq!(LOCATION.page(page), expected);
        }
    }

    proptest! {
        #[test]
        fn what_has_no_links_stays(page in "[<>a-c!=\"'/ -]{0,60}") {
            let untouched = Location { prefix: "", hosts: &[] };
            prop_assert_eq!(untouched.page(&page), page);
        }
    }
}
