//! `--here`: gives a job the caller's directory and variables, except for likely secrets.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;
use std::sync::Arc;

use clap::{Arg, ArgAction};

use crate::cli::submit::SubmitArgs;
use crate::cli::support::exit::{Failure, narrate};
use crate::format::job_options::JobOptions;
use crate::jobs::command_setup::variable_fault;
use crate::worker::guard::environment::is_private;

pub(super) const FLAG: &str = "here";

/// These variables describe the calling process or its host. The last two are encoded copies of
/// other variables, including secret ones.
const LOCAL_NAMES: [&str; 4] = ["_", "HOSTNAME", "DIRENV_DIFF", "__MISE_DIFF"];

/// The settings of this client or of an enclosing job, and the exported functions of bash.
const LOCAL_PREFIXES: [&str; 2] = ["RAFTQ_", "BASH_FUNC_"];

/// A name is likely a secret's if one of its words is one of these...
const SECRET_WORDS: [&str; 11] =
    ["AUTH", "AUTHORIZATION", "COOKIE", "CREDS", "DSN", "JWT", "KEY", "KEYS", "PASS", "PAT", "PW"];

/// ...or ends with one of these...
const SECRET_ENDINGS: [&str; 5] = ["TOKEN", "APIKEY", "ACCESSKEY", "PRIVATEKEY", "WEBHOOK"];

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

/// A value is likely a secret if its lower-case form contains one of these.
const SECRET_TEXTS: [&str; 11] = [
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
];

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

pub(super) fn flag() -> Arg {
    Arg::new(FLAG).long(FLAG).action(ArgAction::SetTrue).conflicts_with("payload").help(
        "Run the command in your current directory, with your environment variables. Likely \
         secrets are left out and named; pass one with --env NAME",
    )
}

/// Returns the arguments of `submit`, with the caller's directory and variables if `is_wanted`.
pub(in crate::cli) fn apply_if(is_wanted: bool, args: &SubmitArgs) -> Result<SubmitArgs, Failure> {
    let mut args = args.clone();
    if is_wanted {
        apply(&mut args.options)?;
    }
    Ok(args)
}

/// Adds the caller's directory and variables, and names on stderr the variables that it leaves out.
pub(in crate::cli) fn apply(options: &mut JobOptions) -> Result<(), Failure> {
    let dir = env::current_dir().ok().and_then(|dir| dir.into_os_string().into_string().ok());
    if dir.is_none() && options.chdir.is_none() {
        return Err(Failure::usage(
            "the current directory no longer exists or its path is not UTF-8: use --chdir",
        ));
    }
    // An empty value means the same as none, and replaces the worker's default.
    let mut kept = BTreeMap::from([("LANG".to_owned(), String::new())]);
    let (mut secrets, mut invalid) = (Vec::new(), Vec::new());
    for (name, value) in env::vars_os().filter(|(name, _)| !is_private(name)) {
        let name = name.to_string_lossy().into_owned();
        let is_local = LOCAL_NAMES.contains(&name.as_str())
            || LOCAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if is_local || options.env.iter().flatten().any(|given| given.name == name) {
            continue;
        }
        match value.into_string().ok().filter(|value| variable_fault(&name, value).is_none()) {
            None => invalid.push(name),
            Some(value) if is_secret(&name, &value) => secrets.push(name),
            // The worker sets `PWD` too, but without the symbolic links that led here.
            Some(value) if name == "PWD" && !is_same_dir(&value, dir.as_deref(), options) => {}
            Some(value) => drop(kept.insert(name, value)),
        }
    }
    if !secrets.is_empty() {
        narrate(&format!(
            "raftq: left out as likely secrets: {}. Others can read a job's variables; to pass one \
             anyway, use --env NAME",
            secrets.join(", ")
        ));
    }
    if !invalid.is_empty() {
        narrate(&format!("raftq: left out for an invalid name or value: {}", invalid.join(", ")));
    }
    (options.inherited_dir, options.inherited_env) = (dir, Some(Arc::new(kept)));
    Ok(())
}

/// Returns whether `path` is the directory in which the command will run.
fn is_same_dir(path: &str, current: Option<&str>, options: &JobOptions) -> bool {
    options.chdir.is_none() && Path::new(path).canonicalize().is_ok_and(|it| it.to_str() == current)
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_secret_word = |word: &str| {
        let word = word.trim_end_matches(|it: char| it.is_ascii_digit());
        SECRET_WORDS.contains(&word) || SECRET_ENDINGS.iter().any(|end| word.ends_with(end))
    };
    let is_named =
        name.split('_').any(is_secret_word) || SECRET_PARTS.iter().any(|part| name.contains(part));
    // `SSH_AUTH_SOCK` and `TLS_KEY_FILE` only say where a secret is.
    let is_path = || value.starts_with('/') && Path::new(value).exists();
    is_named && !value.is_empty() && !is_path() || shows_secret(value)
}

/// Returns whether a value has a private key, a token or a password, whatever its name.
fn shows_secret(value: &str) -> bool {
    let text = value.to_ascii_lowercase();
    let has_credentials = |(at, _): (usize, &str)| {
        let (scheme, rest) = text.split_at(at);
        let authority = rest.split(['/', ' ']).nth(2).unwrap_or_default();
        // Over HTTPS, a user without a password is usually a token.
        let is_secret = |user: &str| user.contains(':') || scheme.ends_with("https");
        authority.rsplit_once('@').is_some_and(|(user, _)| is_secret(user))
    };
    SECRET_TEXTS.iter().any(|part| text.contains(part))
        || text.match_indices("://").any(has_credentials)
        || value.len() >= TOKEN_BYTES_MIN && TOKEN_PREFIXES.iter().any(|it| value.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_name_or_value() {
        let names = "AWS_SECRET_ACCESS_KEY AWS_ACCESS_KEY_ID HF_TOKEN PGPASSWORD MYSQL_PWD \
                     OPENAI_API_KEY npm_config__authToken DB_PASS API_KEY2 SENTRY_DSN";
        names.split(' ').for_each(|name| assert!(is_secret(name, "/x9q"), "{name}"));
        for value in [
            "postgres://me:x@db/app",
            "host=db Password=x",
            "ghp_0123456789abcdefghij",
            "rq_k7qm2xpa_0123456789abcdefghij",
            "https://a/simple https://0123abcd@b/simple",
            "https://host/hook?access_token=x",
            "Authorization=Bearer%20x",
            "eyJhbGciOiJIUzI1NiJ9.e30.x",
        ] {
            assert!(is_secret("DATABASE", value), "{value}");
        }
    }

    #[test]
    fn ordinary_variables_are_kept() {
        let names = "PATH PWD OLDPWD TOKENIZERS_PARALLELISM MAX_TOKENS GIT_AUTHOR_NAME XAUTHORITY \
                     KEYTIMEOUT CONDA_PREFIX BYPASS_CACHE";
        names.split(' ').for_each(|name| assert!(!is_secret(name, "x"), "{name}"));
        for (name, value) in [
            ("SSH_AUTH_SOCK", "/dev/null"),
            ("HF_TOKEN", ""),
            ("REMOTE", "ssh://git@host:22/a:b@c"),
            ("INDEX", "https://host/@scope/name"),
            ("CONDA_DEFAULT_ENV", "sk-learn"),
        ] {
            assert!(!is_secret(name, value), "{name}");
        }
    }
}
