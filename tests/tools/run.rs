//! `raftq run` with a Python virtual environment, and on a node that switches users.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::process::Command;

use crate::needs::{PYTHON, ROOT, Test, python, tests};
use crate::support::harness::{Cluster, path_with_raftq};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            virtual_environment_stays_active,
        }
        [ROOT] => {
            output_paths_are_opened_as_the_commands_user,
            most_variables_fit_beside_a_job_token,
        }
    }
}

fn virtual_environment_stays_active() {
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

fn most_variables_fit_beside_a_job_token() {
    let cluster = Cluster::start("run-as variables", 1, &["--run-as", "nobody"]);
    let flags: Vec<String> = (0..1024).map(|number| format!("--env=V{number}=x")).collect();
    let mut args = vec!["submit", "--wait"];
    args.extend(flags.iter().map(String::as_str));
    args.extend(["--", "sh", "-c", "env | grep -cE '^(V[0-9]+|RAFTQ_JOB_TOKEN|RAFTQ_JOB_ADDR)='"]);
    assert_eq!(cluster.ok(&args), "1026\n");
}
