//! Guesses which of the caller's variables are secrets.
//!
//! `raftq/_here.py` has the same rules. The tests of both read `tests/support/secrets.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A name is likely a secret's if one of its words is one of these...
const SECRET_WORDS: [&str; 10] =
    ["AUTH", "AUTHORIZATION", "COOKIE", "CREDS", "DSN", "JWT", "KEY", "KEYS", "PAT", "PW"];

/// ...or ends with one of these...
const SECRET_ENDINGS: [&str; 7] =
    ["TOKEN", "APIKEY", "ACCESSKEY", "PRIVATEKEY", "WEBHOOK", "PASS", "PWD"];

/// ...or if the name contains one of these.
const SECRET_PARTS: [&str; 9] = [
    "SECRET",
    "PASSWORD",
    "PASSWD",
    "PASSPHRASE",
    "CREDENTIAL",
    "_PWD",
    "CONNECTION_STRING",
    "BW_SESSION",
    "OP_SESSION_",
];

/// These words only end like a secret's.
const HARMLESS_WORDS: &str = "PWD OLDPWD ALLPASS BANDPASS COMPASS ENCOMPASS FIRSTPASS GOPASS \
    HIGHPASS KEEPASS LASTPASS LOWPASS MULTIPASS NOPASS ONEPASS OVERPASS RENDERPASS SECONDPASS \
    SINGLEPASS SUBPASS SURPASS TRESPASS TWOPASS UNDERPASS";
const HARMLESS_ENDINGS: [&str; 2] = ["ASKPASS", "BYPASS"];

/// A value is likely a secret if its lower-case form contains one of these.
const SECRET_TEXTS: [&str; 30] = [
    "private key-----",
    "password=",
    "passwd=",
    ";pwd=",
    "secret=",
    "token=",
    "apikey=",
    "api_key=",
    "api-key=",
    "authorization=",
    "bearer ",
    "accountkey=",
    "accesskey=",
    "sharedaccesssignature=",
    "?key=",
    "&key=",
    "?sig=",
    "&sig=",
    "-signature=",
    "authorization: ",
    "authorization:basic",
    "authorization:token",
    "api-key: ",
    "cookie: ",
    "-token: ",
    "hooks.slack.com/",
    "hooks.zapier.com/",
    "webhook.office.com/",
    "discord.com/api/webhooks/",
    "discordapp.com/api/webhooks/",
];

/// A text in JSON, or a setting in `GIT_CONFIG_PARAMETERS`, is likely a secret if its key ends with
/// one of these.
const SECRET_KEYS: [&str; 16] = [
    "password",
    "passwd",
    "secret",
    "apikey",
    "api_key",
    "accesskey",
    "access_key",
    "authorization",
    "\"token",
    ".token",
    "accesstoken",
    "access_token",
    "api_token",
    "auth_token",
    "refresh_token",
    ".extraheader",
];

/// In these URLs, a user without a password is usually a token.
const TOKEN_SCHEMES: [&str; 5] = ["https", "nats", "tls", "redis", "rediss"];

/// A name with one of these probably describes a connection.
const CONNECTION_PARTS: [&str; 6] = ["PROXY", "DB", "DATABASE", "URL", "URI", "CONN"];

/// These look like the user in `user:password@host`.
const ADDRESS_SCHEMES: [&str; 4] = ["mailto", "npm", "sip", "xmpp"];

/// The tokens of raftq and of well-known services start with these, and have a minimum length.
const TOKEN_PREFIXES: [&str; 15] = [
    "AIza",
    "AKIA",
    "ASIA",
    "eyJhbGci",
    "ghp_",
    "gho_",
    "ghs_",
    "github_pat_",
    "glpat-",
    "hf_",
    "rq_",
    "sk-",
    "sk_live_",
    "xoxb-",
    "xoxp-",
];
const TOKEN_BYTES_MIN: usize = 20;

const GIT_KEY: &str = "GIT_CONFIG_KEY_";
const GIT_VALUE: &str = "GIT_CONFIG_VALUE_";
const AWS_ID: &str = "AWS_ACCESS_KEY_ID";
const AWS_SECRET: &str = "AWS_SECRET_ACCESS_KEY";

/// Returns the names to leave out: likely secrets, and the variables that work only with one of
/// those or with an `invalid` one. `is_given` recognizes the variables of `--env`.
pub(super) fn left_out(
    variables: &BTreeMap<String, String>,
    invalid: &[String],
    is_given: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let is_withheld = |name: &str, value: &str| {
        if let Some(number) = name.strip_prefix(GIT_VALUE) {
            let key = variables.get(&format!("{GIT_KEY}{number}")).map_or("", String::as_str);
            let key = key.rsplit('.').next().unwrap_or_default();
            is_secret(key, value) || key.eq_ignore_ascii_case("extraheader") && !value.is_empty()
        } else if name.starts_with(GIT_KEY) {
            is_secret("", value)
        } else {
            // The id is no secret, and the key that the user has passed is useless without it.
            !(name == AWS_ID && is_given(AWS_SECRET)) && is_secret(name, value)
        }
    };
    let inherited = || variables.iter().filter(|(name, _)| !is_given(name));
    let secrets: BTreeSet<&String> =
        inherited().filter(|(name, value)| is_withheld(name, value)).map(|it| it.0).collect();
    let broken: BTreeSet<&str> =
        secrets.iter().copied().chain(invalid).filter_map(|name| group_of(name)).collect();
    let is_in_broken_group = |name: &str| group_of(name).is_some_and(|it| broken.contains(it));
    let names = inherited().map(|(name, _)| name);
    names.filter(|name| secrets.contains(name) || is_in_broken_group(name)).cloned().collect()
}

/// Names the group of a variable that works only together with others.
fn group_of(name: &str) -> Option<&'static str> {
    if name == "GIT_CONFIG_COUNT" || name.starts_with(GIT_KEY) || name.starts_with(GIT_VALUE) {
        return Some("git");
    }
    [AWS_ID, AWS_SECRET, "AWS_SESSION_TOKEN"].contains(&name).then_some("aws")
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_named = name.split('_').any(|word| is_secret_word(word, value))
        || SECRET_PARTS.iter().any(|part| name.contains(part));
    // `SSH_AUTH_SOCK` and `TLS_KEY_FILE` only say where a secret is.
    let is_path = || value.starts_with('/') && Path::new(value).exists();
    let text = value.to_ascii_lowercase();
    is_named && !value.is_empty() && !is_path()
        || SECRET_TEXTS.iter().any(|part| text.contains(part))
        || has_secret_key(&text)
        || text.match_indices("://").any(|(at, _)| is_url_with_secret(text.split_at(at)))
        || text.split(' ').any(|word| is_login(word, &name))
        || value.len() >= TOKEN_BYTES_MIN && TOKEN_PREFIXES.iter().any(|it| value.starts_with(it))
}

fn is_secret_word(word: &str, value: &str) -> bool {
    let word = word.trim_end_matches(|it: char| it.is_ascii_digit());
    let is_harmless = || {
        HARMLESS_WORDS.split(' ').any(|it| it == word)
            || HARMLESS_ENDINGS.iter().any(|end| word.ends_with(end))
            || word != "PASS" && word.ends_with("PASS") && is_switch(value)
    };
    SECRET_WORDS.contains(&word)
        || SECRET_ENDINGS.iter().any(|end| word.ends_with(end)) && !is_harmless()
}

/// Returns whether a value turns something on or off, or is a small count.
fn is_switch(value: &str) -> bool {
    value.len() <= 2 && value.bytes().all(|byte| byte.is_ascii_digit())
        || ["true", "false", "yes", "no", "on", "off"]
            .iter()
            .any(|it| value.eq_ignore_ascii_case(it))
}

/// Finds `"password": "x"` and `'a.password'='x'`, also with escaped quotes.
fn has_secret_key(text: &str) -> bool {
    let text = text.replace([' ', '\t', '\n', '\\'], "").replace('\'', "\"");
    let mut separators = text.match_indices("\":\"").chain(text.match_indices("\"=\""));
    separators.any(|(at, separator)| {
        let (key, rest) = text.split_at(at);
        let is_empty = rest.strip_prefix(separator).is_some_and(|it| it.starts_with('"'));
        !is_empty && SECRET_KEYS.iter().any(|end| key.ends_with(end))
    })
}

/// Checks the URL whose `://` starts `rest`.
fn is_url_with_secret((before, rest): (&str, &str)) -> bool {
    let url = rest.trim_start_matches("://").split(' ').next().unwrap_or_default();
    let (authority, path) = url.split_once('/').unwrap_or((url, ""));
    if let Some((user, _)) = authority.rsplit_once('@') {
        let is_token = user.len() >= TOKEN_BYTES_MIN && user.chars().all(char::is_alphanumeric);
        let is_redis_user = user == "default" && !before.ends_with("https");
        return user.contains(':')
            || is_token
            || !is_redis_user && TOKEN_SCHEMES.iter().any(|it| before.ends_with(it));
    }
    // If a password has a slash, its start looks like a port, but is no number.
    let first_host = authority.split(',').next().unwrap_or_default();
    let port = first_host.split_once(':').filter(|_| !authority.starts_with('['));
    path.contains('@') && port.is_some_and(|(_, it)| !it.bytes().all(|it| it.is_ascii_digit()))
}

/// Recognizes `user:password@host`. Lists of modules, mail addresses and time zones have that form
/// too, so the host needs a port, or the name must suggest a connection.
fn is_login(word: &str, name: &str) -> bool {
    let Some((login, host)) = word.rsplit_once('@') else { return false };
    let Some((user, password)) = login.split_once(':') else { return false };
    let (flag, user) = user.rsplit_once('=').unwrap_or(("", user));
    let is_user = !user.is_empty()
        && user.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it))
        && !ADDRESS_SCHEMES.contains(&user);
    let is_socket = host.starts_with("tcp(") || host.starts_with("unix(");
    let port = host.split('/').next().and_then(|it| it.split_once(':')).map_or("", |it| it.1);
    let has_port = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let context = format!("{name} {flag}").to_ascii_uppercase();
    let is_host = (has_port || CONNECTION_PARTS.iter().any(|part| context.contains(part)))
        && !host.starts_with("sha256:");
    let is_password = !password.is_empty() && !password.ends_with(':');
    is_user && is_password && (is_socket || is_host && !password.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_cases_are_sent_or_left_out() {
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
            assert_eq!(left_out(&variables, &[], |name| given.contains(name)), named("omit"));
        }
    }

    #[test]
    fn invalid_variable_takes_its_group_along() {
        let variables = [("GIT_CONFIG_COUNT".to_owned(), "1".to_owned())].into();
        assert_eq!(left_out(&variables, &["GIT_CONFIG_VALUE_0".into()], |_| false).len(), 1);
    }
}
