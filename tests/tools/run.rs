//! `raftq run` with a Python virtual environment, and on a node that switches users.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::process::Command;

use crate::needs::{MOUNT_NAMESPACE, PYTHON, ROOT, SETPRIV, Test, python, tests};
use crate::support::harness::{Cluster, path_with_raftq};
use crate::support::probe::add_token;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            run_preserves_the_active_python_virtual_environment,
        }
        [ROOT] => {
            output_paths_are_opened_as_the_commands_user,
            job_token_does_not_count_towards_the_env_variable_limit,
        }
        [MOUNT_NAMESPACE, SETPRIV] => {
            job_finds_its_users_token_even_if_home_belongs_to_another_user,
        }
    }
}

fn run_preserves_the_active_python_virtual_environment() {
    let cluster = Cluster::start("run venv", 1, &[]);
    let venv = cluster.dir().join("venv");
    let created = Command::new(python()).args(["-m", "venv", "--without-pip"]).arg(&venv).status();
    assert!(created.unwrap().success());
    let prefix = |runner: &str| {
        let line = format!(". bin/activate; {runner} python -c 'import sys; print(sys.prefix)'");
        let output = Command::new("bash")
            .args(["-c", &line])
            .current_dir(&venv)
            .env("PATH", path_with_raftq())
            .env("RAFTQ_ADDRS", cluster.addrs())
            .env("XDG_CONFIG_HOME", cluster.settings())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let direct = prefix("");
    assert!(direct.ends_with("/venv\n"), "{direct}");
    assert_eq!(prefix("raftq run --"), direct);
}

fn output_paths_are_opened_as_the_commands_user() {
    let cluster = Cluster::start("run-as paths", 1, &["--run-as", "nobody"]);
    let (shared, own) = (cluster.dir().join("shared"), cluster.dir().join("own"));
    fs::create_dir(&shared).unwrap();
    fs::write(&own, "kept").unwrap();
    symlink(&own, shared.join("link")).unwrap();
    for (path, mode) in [(cluster.dir(), 0o755), (&shared, 0o777), (&own, 0o664)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let submit = |flag: &str, path: &str| {
        let dir = shared.to_str().unwrap();
        cluster.raftq(&["submit", "--wait", "--chdir", dir, flag, path, "--", "id", "-u"])
    };
    assert!(submit("--stdout", "out").status.success());
    let owner = fs::metadata(shared.join("out")).unwrap().uid();
    assert_ne!(owner, 0);
    assert_eq!(fs::read_to_string(shared.join("out")).unwrap(), format!("{owner}\n"));
    for flag in ["--stdout", "--stderr"] {
        for path in ["../own", "link", "../new"] {
            let output = submit(flag, path);
            let is_denied = String::from_utf8_lossy(&output.stderr).contains("Permission denied");
            assert!(is_denied && output.status.code() == Some(8), "{path}: {output:?}");
        }
    }
    assert_eq!(fs::read_to_string(&own).unwrap(), "kept");
    assert!(!cluster.dir().join("new").exists());
}

fn job_token_does_not_count_towards_the_env_variable_limit() {
    let cluster = Cluster::start("run-as variables", 1, &["--run-as", "nobody"]);
    let flags: Vec<String> = (0..1024).map(|number| format!("--env=V{number}=x")).collect();
    let mut args = vec!["submit", "--wait"];
    args.extend(flags.iter().map(String::as_str));
    args.extend(["--", "sh", "-c", "env | grep -cE '^(V[0-9]+|RAFTQ_JOB_TOKEN|RAFTQ_JOB_ADDR)='"]);
    assert_eq!(cluster.ok(&args), "1026\n");
    args.insert(1, "--env=ONE_MORE=x");
    let rejected = cluster.raftq(&args);
    let stderr = String::from_utf8_lossy(&rejected.stderr);
    assert!(rejected.status.code() == Some(2) && stderr.contains("at most 1024"), "{stderr}");
}

/// Gives the user 64123 a home with a token, in a private copy of the user database.
const AS_SERVICE_USER: &str = r#"
    cp "$(command -v raftq)" raftq
    mkdir -p svc/.config/raftq open/.config/raftq closed svc/empty
    (umask 077; echo "$TOKEN" >svc/.config/raftq/token; echo x >open/.config/raftq/token)
    chmod 755 . raftq; chmod 700 closed; chown -R 64123 svc
    echo "svc:x:64123:64123::$PWD/svc:/bin/sh" >passwd; mount --bind passwd /etc/passwd
    for variables; do
        env $variables setpriv --reuid 64123 --regid 64123 --clear-groups ./raftq list >&2 &&
            echo found || echo none
    done"#;

fn job_finds_its_users_token_even_if_home_belongs_to_another_user() {
    let cluster = Cluster::start("nested token", 1, &[]);
    let job = format!("RAFTQ_JOB_ID={}", "1".repeat(32));
    let cases = [
        (format!("{job} HOME=closed"), "found"),
        (format!("{job} HOME=open"), "found"),
        (format!("{job} HOME=/another/host XDG_CONFIG_HOME=/another/host/.config"), "found"),
        (format!("{job} HOME=svc/empty"), "none"),
        ("HOME=closed".to_owned(), "none"),
    ];
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-ec", AS_SERVICE_USER, "sh"])
        .args(cases.iter().map(|(variables, _)| variables))
        .current_dir(cluster.dir())
        .env_clear()
        .envs([("PATH", path_with_raftq()), ("RAFTQ_ADDRS", cluster.addrs())])
        .env("TOKEN", add_token(&cluster, "svc", &[]))
        .output()
        .unwrap();
    let found: Vec<&str> = str::from_utf8(&output.stdout).unwrap().lines().collect();
    assert_eq!(found, cases.map(|(_, expected)| expected), "{output:?}");
}
