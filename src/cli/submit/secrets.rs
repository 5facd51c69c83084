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
const HARMLESS_WORDS: &str = "PWD OLDPWD ALLPASS BACKWARDPASS BANDPASS COMPASS DEPTHPASS ENCOMPASS \
    FIRSTPASS FORWARDPASS GOPASS HIGHPASS KEEPASS LASTPASS LLVMPASS LOWPASS MULTIPASS NOPASS \
    ONEPASS OVERPASS RENDERPASS SECONDPASS SINGLEPASS SUBPASS SURPASS THIRDPASS TRESPASS TWOPASS \
    UNDERPASS";
const HARMLESS_ENDINGS: [&str; 2] = ["ASKPASS", "BYPASS"];

/// A value is likely a secret if its lower-case form contains one of these...
const SECRET_TEXTS: [&str; 13] = [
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
    "authorization:basic",
    "authorization:token",
];

/// ...or one of these parameters, unless its value is known to be harmless...
const SECRET_PARAMETERS: [&str; 8] = [
    "accountkey=",
    "accesskey=",
    "sharedaccesssignature=",
    "?key=",
    "&key=",
    "?sig=",
    "&sig=",
    "-signature=",
];

/// ...or one of these headers, unless a setting or a sentence follows...
const SECRET_HEADERS: [&str; 4] = ["authorization: ", "api-key: ", "cookie: ", "-token: "];

/// ...or a path below one of these.
const WEBHOOKS: [&str; 5] = [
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

/// These words contain one of those only by chance.
const UNCONNECTED_WORDS: &str = "BROADBAND BUILDBOT CAPTURING CLOUDBUILD CONFIGURING CONNECTOME \
    CURIOSITY CYBERSECURITY DBG DBSCAN DBUS DURING FEATURIZER FEEDBACK HANDBOOK HEURISTIC \
    HEURISTICS HOURLY IMDB IMPURITY IPDB LLDB MANUFACTURING MATURITY MEASURING MISSOURI PURITY \
    SANDBOX SANDBOXED SANDBOXES SANDBOXING SECURITIES SECURITY SPURIOUS TOURISM TURING WANDB \
    ZURICH";

/// Beside such a word, one of these still suggests a login.
const LOGIN_PARTS: &str = "ACCESS ACCOUNT ADDR ADMIN AMQP BROKER CRED ENDPOINT FTP GATEWAY HOST \
    LDAP LOGIN MONGO POSTGRES REDIS REGISTRY REMOTE SERVER SMTP SQL SSH TARGET UPSTREAM USER";

/// A name that ends with one of these holds a label or a sentence.
const LABEL_WORDS: &str = "BODY COMMENT CONTACT DESCRIPTION EMAIL GROUP IMAGE LABEL MESSAGE MODEL \
    MSG NAME NOTE NOTES OWNER PROJECT SUBJECT SUMMARY TAG TAGS TITLE TYPE VERSION";

/// These values choose a behaviour.
const SETTINGS: &str = "always disabled enabled false ignore never no none null off on optional \
    required skip strict true warn yes";

/// A parameter whose last word is one of these names a column, a record or an algorithm.
const FIELDS: &str = "asc at category chr chrom chrx chry city col column count country created \
    date day desc email gene id index label level month name price region row sample score sha \
    size status tag time timestamp title type updated v value version year";

/// A parameter with one of these extensions names a file.
const EXTENSIONS: &str = "asc bam csv gz html jpg json jsonl log parquet pdf png sig tar tsv txt \
    vcf xml yaml yml zip";

/// After `authorization: `, these start the subject of a commit.
const VERBS: &str = "add allow avoid bump change check clarify disable do document don't drop \
    enable ensure fix handle implement improve make move prevent refactor reject remove rename \
    replace require return revert rotate set simplify stop support update use validate";

/// These precede the credentials in a header.
const AUTH_SCHEMES: &str = "api apikey basic bot digest key negotiate ntlm oauth password secret \
    ssws token";

/// In these URLs, the user is a container or an account, however long it is.
const NAME_SCHEMES: &str = "abfs abfss az clickhouse hdfs mariadb mongodb mssql mysql oci \
    postgres postgresql rsync smb snowflake trino wasb wasbs";

/// The longest run of letters that is considered a word.
const WORD_BYTES_MAX: usize = 16;

/// A shorter text is not considered a password merely because it has a digit.
const PASSWORD_BYTES_MIN: usize = 6;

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
pub(super) fn variables_to_exclude(
    variables: &BTreeMap<String, String>,
    invalid: &[String],
    is_given: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let is_withheld = |name: &str, value: &str| {
        if let Some(number) = name.strip_prefix(GIT_VALUE) {
            let key = variables.get(&format!("{GIT_KEY}{number}")).map_or("", String::as_str);
            let key = key.rsplit('.').next().unwrap_or_default();
            looks_like_secret(key, value)
                || key.eq_ignore_ascii_case("extraheader") && !value.is_empty()
        } else if name.starts_with(GIT_KEY) {
            looks_like_secret("", value)
        } else {
            // The id is no secret, and the key that the user has passed is useless without it.
            !(name == AWS_ID && is_given(AWS_SECRET)) && looks_like_secret(name, value)
        }
    };
    let inherited = || variables.iter().filter(|(name, _)| !is_given(name));
    let secrets: BTreeSet<&String> =
        inherited().filter(|(name, value)| is_withheld(name, value)).map(|it| it.0).collect();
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
    if name == "GIT_CONFIG_COUNT" || name.starts_with(GIT_KEY) || name.starts_with(GIT_VALUE) {
        return Some("git");
    }
    [AWS_ID, AWS_SECRET, "AWS_SESSION_TOKEN"].contains(&name).then_some("aws")
}

fn looks_like_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_named = name.split('_').any(|word| is_secret_word(word, value))
        || SECRET_PARTS.iter().any(|part| name.contains(part));
    // `SSH_AUTH_SOCK` and `TLS_KEY_FILE` only say where a secret is.
    let is_path = || value.starts_with('/') && Path::new(value).exists();
    let text = value.to_ascii_lowercase();
    is_named && !value.is_empty() && !is_path()
        || SECRET_TEXTS.iter().any(|part| text.contains(part))
        || text_after_each_marker(&text, &SECRET_PARAMETERS)
            .any(|rest| !starts_with_harmless_value(rest))
        || text_after_each_marker(&text, &SECRET_HEADERS)
            .any(|rest| !is_harmless_header_value(rest, &name))
        || text_after_each_marker(&text, &WEBHOOKS)
            .any(|path| !["", "services", "services/"].contains(&path))
        || has_quoted_secret_field(&text)
        || value.match_indices("://").any(|(at, _)| is_url_with_secret(value.split_at(at)))
        || value.split(' ').any(|word| is_user_password_at_host(word, &name))
        || value.len() >= TOKEN_BYTES_MIN && TOKEN_PREFIXES.iter().any(|it| value.starts_with(it))
}

/// Returns the rest of `text` after each occurrence of a mark.
fn text_after_each_marker<'a>(
    text: &'a str,
    marks: &'a [&'a str],
) -> impl Iterator<Item = &'a str> {
    marks.iter().flat_map(move |mark| {
        text.match_indices(*mark).map(move |(at, found)| text.split_at(at + found.len()).1)
    })
}

fn is_in_word_list(word: &str, list: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

fn has_non_secret_suffix(name: &str) -> bool {
    is_in_word_list(name.rsplit('_').next().unwrap_or_default(), LABEL_WORDS)
}

/// Returns whether `text` has only lower-case letters and `others`, and is not too long for a word.
fn is_short_lowercase_word(text: &str, others: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text.chars().all(|it| it.is_ascii_lowercase() || others.contains(it))
}

/// Returns whether `text` has groups of digits with these maximum lengths.
fn matches_digit_groups(text: &str, separator: char, digits_max: &[usize]) -> bool {
    text.split(separator).count() == digits_max.len()
        && text.split(separator).zip(digits_max).all(|(group, max)| {
            (1..=*max).contains(&group.len()) && group.bytes().all(|it| it.is_ascii_digit())
        })
}

/// Recognizes an empty value, a setting, and a placeholder such as `${name}`.
fn is_harmless_setting_value(text: &str) -> bool {
    let is_placeholder = [("${", '}'), ("{", '}'), ("<", '>')].iter().any(|(open, close)| {
        let inside = text.strip_prefix(*open).and_then(|it| it.strip_suffix(*close));
        inside.is_some_and(|it| it.split('_').all(|word| is_short_lowercase_word(word, "")))
    });
    is_placeholder || ["", "%s", "{}"].contains(&text) || is_in_word_list(text, SETTINGS)
}

/// Checks the value that starts `rest`. Its length proves nothing, because real keys can be short.
fn starts_with_harmless_value(rest: &str) -> bool {
    let value = rest.trim_start_matches([' ', '"', '\'']).split(['&', ' ']).next();
    let value = value.unwrap_or_default().trim_end_matches(['"', '\'']);
    let stem = value.trim_end_matches(|it: char| it.is_ascii_digit());
    let digits = value.strip_prefix(stem).unwrap_or_default();
    let is_field = is_short_lowercase_word(stem, "_")
        && is_in_word_list(stem.rsplit('_').next().unwrap_or_default(), FIELDS)
        && (digits.len() <= 2 || stem == "sha");
    // Any other character may separate a secret from the name of a file.
    let is_path = value.chars().all(|it| it.is_ascii_alphanumeric() || "%-./_".contains(it));
    is_harmless_setting_value(value)
        || is_toggle_or_small_count(value)
        || is_field
        || matches_digit_groups(value, '.', &[2, 4])
        || matches_digit_groups(value, '-', &[4, 2, 2])
        || is_path && value.rsplit_once('.').is_some_and(|(_, it)| is_in_word_list(it, EXTENSIONS))
}

/// Checks the text after the name of a header, which may instead be the topic of a sentence.
fn is_harmless_header_value(rest: &str, name: &str) -> bool {
    let line = rest.trim_start_matches([' ', '\n']).split('\n').next().unwrap_or_default();
    let Some((first, others)) = line.split_once(' ') else {
        return is_harmless_setting_value(line);
    };
    let second = others.split(' ').next().unwrap_or_default();
    let are_words = is_short_lowercase_word(first, "") && is_short_lowercase_word(second, "-,.");
    is_in_word_list(first, VERBS)
        || has_non_secret_suffix(name) && are_words && !is_in_word_list(first, AUTH_SCHEMES)
}

fn is_secret_word(word: &str, value: &str) -> bool {
    let word = word.trim_end_matches(|it: char| it.is_ascii_digit());
    let is_harmless = || {
        is_in_word_list(word, HARMLESS_WORDS)
            || HARMLESS_ENDINGS.iter().any(|end| word.ends_with(end))
            || word != "PASS" && word.ends_with("PASS") && is_toggle_or_small_count(value)
    };
    SECRET_WORDS.contains(&word)
        || SECRET_ENDINGS.iter().any(|end| word.ends_with(end)) && !is_harmless()
}

/// Returns whether a value turns something on or off, or is a small count.
fn is_toggle_or_small_count(value: &str) -> bool {
    value.len() <= 2 && value.bytes().all(|byte| byte.is_ascii_digit())
        || ["true", "false", "yes", "no", "on", "off"]
            .iter()
            .any(|it| value.eq_ignore_ascii_case(it))
}

/// Finds `"password": "x"` and `'a.password'='x'`, also with escaped quotes.
fn has_quoted_secret_field(text: &str) -> bool {
    let text = text.replace([' ', '\t', '\n', '\\'], "").replace('\'', "\"");
    let mut separators = text.match_indices("\":\"").chain(text.match_indices("\"=\""));
    separators.any(|(at, separator)| {
        let (key, rest) = text.split_at(at);
        let value = rest.strip_prefix(separator).and_then(|it| it.split_once('"'));
        SECRET_KEYS.iter().any(|end| key.ends_with(end))
            && !value.is_some_and(|(value, _)| is_harmless_setting_value(value))
    })
}

/// Checks the URL whose `://` starts `rest`.
fn is_url_with_secret((before, rest): (&str, &str)) -> bool {
    let url = rest.trim_start_matches("://").split(' ').next().unwrap_or_default();
    let (authority, path) = url.split_once('/').unwrap_or((url, ""));
    if let Some((user, _)) = authority.rsplit_once('@') {
        let scheme = before.rsplit(|it: char| !it.is_ascii_alphanumeric() && it != '+').next();
        let scheme = scheme.unwrap_or_default().to_ascii_lowercase();
        // Services that share a terminal use a token as the user of SSH.
        let is_name = scheme.split('+').any(|it| {
            is_in_word_list(it, NAME_SCHEMES)
                || ["ssh", "sftp"].contains(&it) && user.bytes().all(|it| it.is_ascii_lowercase())
        });
        let is_token =
            !is_name && user.len() >= TOKEN_BYTES_MIN && user.chars().all(char::is_alphanumeric);
        let is_redis_user = user.eq_ignore_ascii_case("default") && !scheme.ends_with("https");
        return user.contains(':')
            || is_token
            || !is_redis_user && TOKEN_SCHEMES.iter().any(|it| scheme.ends_with(it));
    }
    // If a password has a slash, its start looks like a port, but is no number.
    let first_host = authority.split(',').next().unwrap_or_default();
    let port = first_host.split_once(':').filter(|_| !authority.starts_with('['));
    path.contains('@') && port.is_some_and(|(_, it)| !it.bytes().all(|it| it.is_ascii_digit()))
}

/// Recognizes `user:password@host`. Lists of modules, mail addresses and time zones have that form
/// too, so the host needs a port, or the name must suggest a connection.
fn is_user_password_at_host(word: &str, name: &str) -> bool {
    let Some((login, host)) = word.rsplit_once('@') else { return false };
    let Some((user, password)) = login.split_once(':') else { return false };
    let (flag, user) = user.rsplit_once('=').unwrap_or(("", user));
    let is_user = !user.is_empty()
        && user.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it))
        && !ADDRESS_SCHEMES.iter().any(|it| user.eq_ignore_ascii_case(it));
    let host = host.to_ascii_lowercase();
    let is_socket = host.starts_with("tcp(") || host.starts_with("unix(");
    let port = host.split('/').next().and_then(|it| it.split_once(':')).map_or("", |it| it.1);
    let is_time = matches_digit_groups(&host, ':', &[2, 2]);
    let has_port = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) && !is_time;
    let is_host = (has_port || suggests_connection_string(name, flag, user, password, &host))
        && !host.starts_with("sha256:");
    let is_password = !password.is_empty() && !password.ends_with(':');
    is_user && is_password && (is_socket || is_host && !password.contains('/'))
}

/// Returns whether the name or the flag describes a connection. A word such as `SANDBOX` may still
/// hold a login, so the other words and the parts of the value decide.
fn suggests_connection_string(
    name: &str,
    flag: &str,
    user: &str,
    password: &str,
    host: &str,
) -> bool {
    let context = format!("{name} {flag}").to_ascii_uppercase();
    let words = context.split(|it: char| !it.is_ascii_alphabetic());
    let (unconnected, connected): (Vec<&str>, Vec<&str>) = words
        .filter(|word| CONNECTION_PARTS.iter().any(|part| word.contains(part)))
        .partition(|word| is_in_word_list(word, UNCONNECTED_WORDS));
    if !connected.is_empty() || unconnected.is_empty() {
        return !connected.is_empty();
    }
    let is_short =
        password.len() < PASSWORD_BYTES_MIN && is_short_lowercase_word(password, "0123456789.-_");
    let is_plain = (is_short
        || is_short_lowercase_word(password, ".-_")
        || matches_digit_groups(password, '.', &[2, 2, 2]))
        && !["changeme", "passw", "pw", "secret"].iter().any(|it| password.contains(it));
    let is_subdomain = host.split('.').count() > 2 && host.ends_with(char::is_alphabetic);
    let host = host.to_ascii_uppercase();
    LOGIN_PARTS.split(' ').any(|part| context.contains(part) || host.contains(part))
        || host.starts_with("DB")
        || matches_digit_groups(&host, '.', &[3; 4])
        || ["admin", "app", "root"].contains(&user)
        || if has_non_secret_suffix(name) {
            is_subdomain && !is_plain
        } else {
            is_subdomain || !is_plain
        }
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
