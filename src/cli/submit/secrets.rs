//! Chooses the variables that `--here` withholds. Readers get no values, so these rules only keep
//! the most obvious secrets out of the log, its backups and the workers.
//!
//! `raftq/_here.py` has the same rules. The tests of both read `tests/support/secrets.txt`.

use std::collections::{BTreeMap, BTreeSet};

/// A name is a secret's if it has one of these between underscores or its ends, in any case.
const SECRET_WORDS: [&str; 12] = [
    "API_KEY",
    "APIKEY",
    "MYSQL_PWD",
    "PASS",
    "PASSPHRASE",
    "PASSWD",
    "PASSWORD",
    "PGPASSWORD",
    "PRIVATE_KEY",
    "SECRET",
    "SSHPASS",
    "TOKEN",
];

const AWS_NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
const GIT_PREFIXES: [&str; 2] = ["GIT_CONFIG_KEY_", "GIT_CONFIG_VALUE_"];

/// Returns the names to leave out: likely secrets, and the variables that work only with one of
/// those or with an `invalid` one. `is_given` recognizes the variables of `--env`.
pub(super) fn variables_to_exclude(
    variables: &BTreeMap<String, String>,
    invalid: &[String],
    is_given: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let inherited = || variables.iter().filter(|(name, _)| !is_given(name));
    let secrets: BTreeSet<&String> =
        inherited().filter(|(name, value)| is_secret(name, value)).map(|it| it.0).collect();
    let broken: BTreeSet<&str> = secrets
        .iter()
        .copied()
        .chain(invalid)
        .filter_map(|name| related_variables_group(name))
        .collect();
    let is_in_broken_group =
        |name: &str| related_variables_group(name).is_some_and(|it| broken.contains(it));
    let names = inherited().map(|(name, _)| name);
    names.filter(|name| secrets.contains(name) || is_in_broken_group(name)).cloned().collect()
}

/// Names the group of a variable that works only together with others.
fn related_variables_group(name: &str) -> Option<&'static str> {
    if name == "GIT_CONFIG_COUNT" || GIT_PREFIXES.iter().any(|it| name.starts_with(it)) {
        return Some("git");
    }
    AWS_NAMES.contains(&name).then_some("aws")
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = format!("_{}_", name.to_ascii_uppercase());
    !value.is_empty() && SECRET_WORDS.iter().any(|word| name.contains(&format!("_{word}_")))
        || value.split("://").skip(1).any(has_password)
}

/// Checks the part of a URL that follows `://`.
fn has_password(url: &str) -> bool {
    let authority = url.split(['/', ' ']).next().unwrap_or_default();
    let login = authority.rsplit_once('@').and_then(|(login, _)| login.split_once(':'));
    login.is_some_and(|(_, password)| !password.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_detection_matches_the_shared_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/secrets.txt");
        let table = std::fs::read_to_string(path).unwrap();
        for case in table.split("\n\n") {
            let rows = case.lines().filter(|line| !line.starts_with('#')).map(|line| {
                let (verdict, variable) = line.split_once(' ').unwrap();
                let (name, value) = variable.split_once('=').unwrap();
                (verdict, name.to_owned(), value.to_owned())
            });
            let rows: Vec<_> = rows.collect();
            let named = |verdict: &str| -> BTreeSet<String> {
                rows.iter().filter(|row| row.0 == verdict).map(|row| row.1.clone()).collect()
            };
            let variables = rows.iter().map(|row| (row.1.clone(), row.2.clone())).collect();
            let given = named("given");
            assert_eq!(
                variables_to_exclude(&variables, &[], |name| given.contains(name)),
                named("omit")
            );
        }
    }

    #[test]
    fn excluding_a_git_config_variable_excludes_the_related_ones() {
        let variables = [("GIT_CONFIG_COUNT".to_owned(), "1".to_owned())].into();
        assert_eq!(
            variables_to_exclude(&variables, &["GIT_CONFIG_VALUE_0".into()], |_| false).len(),
            1
        );
    }
}
