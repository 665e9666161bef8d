//! The format of the token file and the password file: `secret,user,uid,"group1,group2"`, one user
//! a line.

use std::sync::Arc;

use apiserver_registry::user::User;

use super::authenticated;

/// One line of a token or password file: its number, the secret, and the user.
pub(super) struct Record {
    pub line: usize,
    pub secret: String,
    pub user: Arc<User>,
}

/// Parses a token or password file, skipping empty lines and `#` comments. `Err` is the number of a
/// line that lacks its secret, user or uid column.
pub(super) fn records(text: &str) -> Result<Vec<Record>, usize> {
    let mut records = Vec::new();
    for (content, line) in text.lines().map(str::trim).zip(1..) {
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        let columns = columns(content);
        let [secret, name, uid, groups @ ..] = &columns[..] else {
            return Err(line);
        };
        if secret.is_empty() || name.is_empty() {
            return Err(line);
        }
        let groups = groups
            .iter()
            .flat_map(|column| column.split(','))
            .map(str::trim);
        let groups = groups
            .filter(|group| !group.is_empty())
            .map(str::to_owned)
            .collect();
        let user = authenticated(User {
            name: name.clone(),
            uid: uid.clone(),
            groups,
            ..User::default()
        });
        records.push(Record {
            line,
            secret: secret.clone(),
            user,
        });
    }
    Ok(records)
}

/// Splits one CSV line into columns (RFC 4180). A quoted column may hold commas, and `""` for a
/// quote. Surrounding spaces are trimmed.
fn columns(mut rest: &str) -> Vec<String> {
    let mut columns = Vec::new();
    loop {
        let mut column = String::new();
        rest = rest.trim_start();
        let mut is_first = true;
        while let Some(quoted) = rest.strip_prefix('"') {
            let (inside, after) = quoted.split_once('"').unwrap_or((quoted, ""));
            column.extend((!is_first).then_some('"'));
            column.push_str(inside);
            (rest, is_first) = (after, false);
        }
        let (plain, next) = rest
            .split_once(',')
            .map_or((rest, None), |(plain, next)| (plain, Some(next)));
        columns.push(column + plain.trim_end());
        match next {
            Some(next) => rest = next,
            None => return columns,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::Config;

    use super::*;

    #[test]
    fn lines_become_users() {
        let text = "# who\r\nt1,admin,1,\"system:masters, dev\"\r\n\r\n \"t,\"\"2\" , bob ,2\nt3,eve,,a,b\n";
        let found = records(text).expect("valid");
        assert_eq!(
            found[0].user.groups,
            ["system:masters", "dev", "system:authenticated"]
        );
        assert_eq!(
            (
                found[1].line,
                found[1].secret.as_str(),
                found[1].user.name.as_str()
            ),
            (4, "t,\"2", "bob")
        );
        assert_eq!(found[2].user.groups, ["a", "b", "system:authenticated"]);
        for wrong in ["only,two", ",nobody,1", "t,,1", "\"t,open,1"] {
            assert_eq!(
                records(&format!("t1,admin,1\n{wrong}")).err(),
                Some(2),
                "{wrong}"
            );
        }
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn quoted_columns_are_read_back(wanted in prop::collection::vec("[a\", é#]{0,6}", 1..5)) {
            let quoted: Vec<String> = wanted.iter().map(|text| format!("\"{}\"", text.replace('"', "\"\""))).collect();
            prop_assert_eq!(columns(&quoted.join(",")), wanted);
        }
    }
}
