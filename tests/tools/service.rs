//! A node that starts with its own network, resolver and cgroup files.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use rustix::process::Signal;

use crate::needs::{CGROUP2, NET_NAMESPACE, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::harness::{WAIT_TIMEOUT, until};
use crate::support::service::{Folder, Logged, Manager, NODE, assert_exit};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [NET_NAMESPACE] => {
            node_waits_for_the_name_server,
            node_waits_for_its_listen_address_and_notifies_systemd,
            invalid_node_settings_fail_startup_immediately,
            reboot_ends_leases_early_only_with_never_cloned_flag_and_same_machine_id,
            unwritable_directories_are_explained,
            user_unit_gets_child_cgroups_only_if_delegated,
        }
        [NET_NAMESPACE, CGROUP2] => {
            node_that_runs_commands_warns_if_memory_oom_group_is_set,
        }
    }
}

/// Returns a command that runs raftq in new mount and network namespaces, after a shell script.
fn isolated(folder: &Folder, setup: &str, line: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "--net", "sh", "-ec"]);
    command.arg(format!(r#"PATH=$PATH:/usr/sbin; ip link set lo up; {setup}; exec "$0" "$@""#));
    command.arg(raftq_binary()).args(line.split(' '));
    command.current_dir(&folder.0).env("XDG_CONFIG_HOME", &folder.0);
    command
}

/// Makes the C library resolve names as the files `hosts` and `nsswitch.conf` in the folder say.
fn own_resolver(folder: &Folder, sources: &str) -> &'static str {
    fs::write(folder.0.join("hosts"), "").unwrap();
    fs::write(folder.0.join("nsswitch.conf"), format!("hosts: {sources}\n")).unwrap();
    "mount --bind hosts /etc/hosts; mount --bind nsswitch.conf /etc/nsswitch.conf"
}

fn reboot_ends_leases_early_only_with_never_cloned_flag_and_same_machine_id() {
    for (flag, machine, restarts) in
        [(" --never-cloned", 1, true), (" --never-cloned", 2, false), ("", 1, false)]
    {
        let folder = Folder::with(NODE);
        let boot = |boot: u8, machine: u8| {
            let setup = format!(
                "echo {boot:036} > boot; mount --bind boot /proc/sys/kernel/random/boot_id; \
                 echo {machine:032} > machine; mount --bind machine /etc/machine-id"
            );
            let line = format!("node --config f.toml --command-dir .{flag}");
            let mut node = Logged::start(&mut isolated(&folder, &setup, &line), &folder.0);
            node.wait_for("node 1 listens on");
            node
        };
        let client = |node: &Logged, line: &str| {
            let mut command = Command::new("nsenter");
            command.args(["--target", &node.process.0.id().to_string(), "--user", "--net"]);
            command.args(["--preserve-credentials", raftq_binary()]);
            command.args(["--addrs", "127.0.0.1:1", "--timeout", "60s"]).args(line.split(' '));
            assert_exit(0, command.env("XDG_CONFIG_HOME", &folder.0))
        };
        let node = boot(1, 1);
        let job = client(&node, "submit --lease 1h -- sleep 600");
        let get = format!("get --json {}", job.trim());
        until("the job runs", || client(&node, &get).contains(r#""running""#).then_some(()));
        drop(node);
        let node = boot(2, machine);
        // This job starts after the worker has registered again.
        client(&node, "submit --wait -- true");
        let job: serde_json::Value = serde_json::from_str(&client(&node, &get)).unwrap();
        assert_eq!(job["attempt"], 1 + u32::from(restarts), "{flag} on machine {machine}");
    }
}

fn unwritable_directories_are_explained() {
    let folder = Folder::with(NODE);
    let read_only = "mkdir -p ro; mount -t tmpfs -o ro none ro";
    for verb in ["node --config f.toml", "--addrs 127.0.0.1:1 worker --commands"] {
        let text =
            assert_exit(1, &mut isolated(&folder, read_only, &format!("{verb} --data ro/data")));
        assert!(text.contains("Mount a writable volume"), "{text}");
        let mut command = isolated(&folder, read_only, &format!("{verb} --command-dir ro"));
        Logged::start(&mut command, &folder.0).wait_for("cannot write to their working directory");
        // Without capabilities, root obeys the mode.
        let denied = r#"mkdir -p -m 500 locked; exec setpriv --bounding-set=-all "$0" "$@""#;
        let text =
            assert_exit(1, &mut isolated(&folder, denied, &format!("{verb} --data locked/data")));
        assert!(text.contains("runs as uid 0") && text.contains("chown"), "{text}");
    }
}

fn node_waits_for_the_name_server() {
    let folder = Folder::with(NODE);
    let line = "node --config f.toml --listen queue.test:1";
    let mut node = isolated(&folder, own_resolver(&folder, "files dns"), line);
    let mut node = Logged::start(&mut node, &folder.0);
    node.wait_for("waiting up to 120 s to start: cannot resolve queue.test:1");
    fs::write(folder.0.join("hosts"), "127.0.0.1 queue.test\n").unwrap();
    node.wait_for("node 1 listens on");
}

fn node_waits_for_its_listen_address_and_notifies_systemd() {
    let folder = Folder::with(NODE);
    let line = "node --config f.toml --listen 192.0.2.1:1 --insecure";
    let mut node = isolated(&folder, "true", line);
    // An abstract socket is not visible from another network namespace.
    let socket = UnixDatagram::bind(folder.0.join("notify")).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let manager = Manager { socket, name: folder.0.join("notify").display().to_string() };
    let mut node = Logged::start(node.env("NOTIFY_SOCKET", &manager.name), &folder.0);
    node.wait_for("no network interface has this address");
    let message = manager.wait_for_message("EXTEND_TIMEOUT_USEC=");
    assert!(message.contains("STATUS=waiting: cannot listen on 192.0.2.1:1"), "{message}");
    let mut add = Command::new("nsenter");
    add.args(["--target", &node.process.0.id().to_string(), "--user", "--net"]);
    add.args(["--preserve-credentials", "sh", "-c"]);
    assert_exit(0, add.arg("PATH=$PATH:/usr/sbin; ip address add 192.0.2.1/32 dev lo"));
    manager.wait_for_message("READY=1");
}

fn invalid_node_settings_fail_startup_immediately() {
    let folder = Folder::with(NODE);
    for (sources, flags, code, told) in [
        ("files", "--listen queue.test:1", 2, "--listen queue.test:1"),
        ("files dns", "--listen queue.test:1 --slots 99999", 2, "--slots"),
        ("files", "--command-dir missing", 2, "no such directory"),
        ("files", "--listen 192.0.2.1:1 --insecure", 1, "no such address"),
        // The previous start has created the data directory.
        ("files", "--listen 192.0.2.1:1", 2, "--insecure"),
        ("files", "--command-dir f.toml", 2, "no such directory"),
    ] {
        let line = format!("node --config f.toml {flags}");
        let mut node = isolated(&folder, own_resolver(&folder, sources), &line);
        let text = assert_exit(code, &mut node);
        assert!(text.contains(told) && !text.contains("waiting"), "{flags}: {text}");
    }
}

fn node_that_runs_commands_warns_if_memory_oom_group_is_set() {
    let folder = Folder::with(NODE);
    for (value, slots, warns) in [(1, 1, true), (1, 0, false), (0, 1, false)] {
        let setup = format!(
            "top=$(findmnt -nft cgroup2 -o TARGET); mount -t tmpfs none \"$top\"; \
             echo {value} >\"$top/memory.oom.group\""
        );
        let line = format!("node --config f.toml --slots {slots}");
        let mut node = isolated(&folder, &setup, &line);
        let mut node = Logged::start(&mut node, &folder.0);
        node.wait_for("node 1 listens on");
        assert_eq!(node.text().contains("memory.oom.group is 1"), warns, "{}", node.text());
        node.signal(Signal::TERM);
        node.wait_exit();
    }
}

/// Plain files stand in for the cgroups, and a script for the user's service manager.
fn user_unit_gets_child_cgroups_only_if_delegated() {
    let unit = "user.slice/user@0.service/app.slice/rq.service";
    for (answer, commands_max) in [("yes", Some("80")), ("no", None)] {
        let folder = Folder::with(NODE);
        let setup = format!(
            "mkdir -p bin cgroups/{unit}; PATH=$PWD/bin:$PATH; \
             printf '#!/bin/sh\\necho \"$*\" >asked; echo Delegate={answer}' >bin/systemctl; \
             chmod +x bin/systemctl; \
             (cd cgroups/{unit}; echo $$ >cgroup.procs; echo memory pids >cgroup.controllers; \
              echo max >pids.max; echo 150 >../pids.max; echo 30 >pids.current); \
             echo 0::/{unit} >own; mount --bind own /proc/$$/cgroup; \
             mount --bind cgroups /sys/fs/cgroup"
        );
        let line = "node --config f.toml --slots 4 --resource mem=1GiB";
        let mut node = Logged::start(&mut isolated(&folder, &setup, line), &folder.0);
        node.wait_for("node 1 listens on");
        let asked = fs::read_to_string(folder.0.join("asked")).unwrap();
        assert_eq!(asked, "--user show --property=Delegate -- rq.service\n");
        let read = |file| fs::read_to_string(folder.0.join("cgroups").join(unit).join(file)).ok();
        assert_eq!(read("commands/pids.max").as_deref(), commands_max, "{}", node.text());
        let controllers = commands_max.map(|_| "+pids +memory");
        assert_eq!(read("cgroup.subtree_control").as_deref(), controllers);
        assert_eq!(read("worker/cgroup.procs").is_some(), commands_max.is_some());
    }
}
