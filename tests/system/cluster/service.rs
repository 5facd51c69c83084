//! raftq as a service: config files, notifications, signals, manual pages and metrics. Rules P1 to
//! P11 are in `scripts/package/README.md`. `scripts/package/checks` tests units and manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::CommandFactory;
use raftq::cli::CommandLine;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::repeat::repeat;
use crate::support::service::{Folder, Logged, Manager, NODE, Running, assert_exit};

/// Reads `config show --json`: the source and the values of each key.
fn shown(command: &mut Command) -> BTreeMap<String, Value> {
    let row = |line| {
        let row: Value = serde_json::from_str(line).unwrap();
        (row["key"].as_str().unwrap().to_owned(), json!([row["source"], row["values"]]))
    };
    let text = assert_exit(0, command);
    text.lines().map(row).collect()
}

fn stopped(count: usize) -> Cluster {
    let mut cluster = Cluster::start("service", count, &[]);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster
}

fn scrape(cluster: &Cluster, id: usize) -> String {
    cluster.text(id, "GET /metrics HTTP/1.0\r\n\r\n")
}

fn metric(cluster: &Cluster, id: usize, series: &str) -> Option<u64> {
    scrape(cluster, id).lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

#[test]
fn flag_wins_over_environment_over_file_over_default() {
    let folder = Folder::with(format!(
        "{NODE}command-dir = '/file'\ncommand-path = '/file'\nslots = 1_0\ntag = ['a', 'b']\n\
         inherit-env = true\ninsecure = false\nopen-metrics = true\ncommand-env = ['KEY=secret', 'TZ']"
    ));
    let mut show =
        folder.raftq("config show --json f.toml -- --command-dir /flag --tag c --clean-env");
    let shown = shown(show.env("RAFTQ_COMMAND_DIR", "/env").env("RAFTQ_COMMAND_PATH", "/env"));
    assert_eq!(shown["command-dir"], json!(["flag", ["/flag"]]));
    assert_eq!(shown["command-path"], json!(["environment", ["/env"]]));
    assert_eq!(shown["slots"], json!(["file", ["10"]]));
    assert_eq!(shown["grace"], json!(["default", ["10s"]]));
    assert_eq!(shown["tag"], json!(["flag", ["c"]]), "a list is replaced whole");
    assert_eq!(shown["inherit-env"], json!(["default", ["false"]]), "its opposite is given");
    assert_eq!(shown["insecure"], json!(["file", ["false"]]));
    assert_eq!(shown["open-metrics"], json!(["file", ["true"]]));
    assert_eq!(shown["command-env"], json!(["file", ["KEY=(hidden)", "TZ"]]));
}

#[test]
fn config_show_hides_the_backup_command() {
    let folder = Folder::with(format!("{NODE}backup-dir = '/b'\nbackup-then = 'KEY=secret up'"));
    let shown = shown(&mut folder.raftq("config show --json f.toml"));
    assert_eq!(shown["backup-then"], json!(["file", ["(hidden)"]]));
}

#[test]
fn p11_config_errors_have_line_numbers() {
    for (line, told) in [
        ("slotz = 2", "the nearest is `slots`"),
        ("data_dir = 'x'", "the nearest is `data`"),
        ("config = 'f.toml'", "unknown key"),
        ("timeout = '1s'", "unknown key"),
        ("[node]\nslots = 2", "sections and tables are not supported"),
        ("grace = 30s", "The file is TOML"),
        ("grace = 'soon'", "invalid value \"soon\""),
        ("slots = -1", "invalid value \"-1\""),
        ("slots = 1.5", "whole number"),
        ("tls = ['a', 'b']", "not a list"),
        ("insecure = 'false'", "true or false"),
        ("id = 2", "duplicate"),
        ("log_keep = '2MiB'", "already set in line 5"),
    ] {
        let folder = Folder::with(format!("{NODE}log-keep = '1MiB'\n{line}\n"));
        for verb in ["config check f.toml", "node --config f.toml"] {
            let text = assert_exit(2, &mut folder.raftq(verb));
            assert!(text.contains("f.toml, line 6") && text.contains(told), "{line}: {text}");
        }
    }
}

#[test]
fn p11_config_check_finds_startup_errors_without_side_effects() {
    for (config, told) in [
        (NODE.replace("data =", "# data ="), "--data"),
        (NODE.replace("listen = '127.0.0.1", "listen = '0.0.0.0"), "--tls"),
        (format!("{NODE}tls = 'nowhere'"), "nowhere/ca.crt"),
        (format!("{NODE}clean-env = true\ninherit-env = true"), "cannot be used with"),
        ("queue = 'q'\nexec = ['./missing']".into(), "./missing"),
    ] {
        let text = assert_exit(2, &mut Folder::with(config).raftq("config check f.toml"));
        assert!(text.contains(told), "{text}");
    }
    let folder = Folder::with(NODE);
    assert!(assert_exit(0, &mut folder.raftq("config check --config f.toml")).contains("valid"));
    assert!(assert_exit(2, &mut folder.raftq("node --config g.toml")).contains("g.toml"));
    assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 1);
}

#[test]
fn config_commands_neither_redeem_nor_show_a_ticket() {
    let folder = Folder::with("");
    assert_exit(0, &mut folder.raftq("cert init --peers 1=127.0.0.1:1,2=127.0.0.1:2 tls"));
    let ticket = assert_exit(0, &mut folder.raftq("cluster invite 2 --tls tls"));
    let folder = Folder::with(format!("join = '{}'\ndata = 'data'", ticket.trim()));
    assert_exit(0, &mut folder.raftq("config check f.toml"));
    assert!(!assert_exit(0, &mut folder.raftq("config show f.toml")).contains(ticket.trim()));
    let before = format!("node --join {} --config g.toml", ticket.trim());
    assert!(
        assert_exit(2, &mut folder.raftq(&before)).contains("g.toml: cannot read the config file")
    );
    assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 1);
}

#[test]
fn config_file_parses_the_same_in_any_encoding() {
    let plain = format!("{NODE}log-keep = '3MiB'\n");
    let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    let show = |bytes: &[u8]| assert_exit(0, &mut Folder::with(bytes).raftq("config show f.toml"));
    let expected = show(plain.as_bytes());
    assert!(expected.contains("dätä") && expected.contains("file, line 5"), "{expected}");
    for bytes in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        plain.replace("log-keep", "log_keep").into_bytes(),
        windows.into_bytes(),
    ] {
        assert_eq!(show(&bytes), expected);
    }
    for (bytes, why) in [
        (
            plain.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
            "line 1: it has a zero byte",
        ),
        (b"id = 1\ndir = 'd\xe4t\xe4'\n".to_vec(), "line 2: it is not UTF-8: save it as UTF-8"),
    ] {
        let output = Folder::with(&bytes).raftq("config show f.toml").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(&format!("f.toml: {why}")), "{error}");
    }
}

#[test]
fn node_and_worker_start_from_config_files() {
    let cluster = stopped(1);
    let addr = cluster.addr(1);
    let node = Folder::with(NODE.replace("127.0.0.1:1", addr) + "slots = 0\ncommand-env = 'A=b c'");
    let _node = Running::start(&mut node.raftq("--timeout 5s node --config=f.toml --slots 2"));
    cluster.wait_connected();
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "printenv", "A"]).trim(), "b c");
    let echoed = cluster.ok(&["submit", "--wait", "--", "echo", "node", "--config", "x"]);
    assert_eq!(echoed.trim(), "node --config x");

    let file = Folder::with(format!(
        "exec = ['echo', '--slots', '--', 'a b']\naddrs = ['{addr}']\nqueue = ['q']"
    ));
    for (line, queue, output) in [
        ("worker --config f.toml --slots 2", "q", "--slots -- a b"),
        ("worker --queue r --config f.toml --exec echo --config x", "r", "--config x"),
        (&format!("--addrs {addr} worker --config f.toml --queue s"), "s", "--slots -- a b"),
    ] {
        let _worker = Running::start(&mut file.raftq(line));
        let printed = cluster.ok(&["submit", "--wait", "--queue", queue, "--payload", "x"]);
        assert_eq!(printed.trim(), output);
    }
}

#[test]
fn p2_p3_leaderless_node_notifies_systemd_and_passes_the_health_check() {
    let (cluster, manager) = (stopped(3), Manager::new());
    let health = || cluster.raftq(&["--addrs", cluster.addr(1), "health"]).status.code();
    let mut node = manager.start(&mut cluster.node_command(1));
    manager.wait_for_message("READY=1");
    assert_eq!(health(), Some(0));
    assert_eq!(metric(&cluster, 1, "raftq_ready"), Some(0), "the port is open, and nobody leads");
    manager.wait_for_message("WATCHDOG=1");
    manager.wait_for_message("WATCHDOG=1");
    assert_eq!(health(), Some(0));
    kill_process(Pid::from_child(&node.0), Signal::TERM).unwrap();
    manager.wait_for_message("STOPPING=1");
    drop(manager);
    assert_eq!(node.0.wait().unwrap().code(), Some(0));
    assert_eq!(health(), Some(1));
}

#[test]
fn p2_p4_slow_start_extends_the_timeout_and_a_failed_start_reports_why() {
    let (folder, manager) = (Folder::with(NODE), Manager::new());
    // Reading a FIFO blocks until the test writes to it.
    let slow = folder.0.join("ca.crt");
    assert_exit(0, Command::new("mkfifo").arg(&slow));
    let mut node = manager.start(&mut folder.raftq("node --config f.toml --tls ."));
    for _ in 0..3 {
        assert!(manager.next().starts_with("EXTEND_TIMEOUT_USEC="));
    }
    fs::write(slow, "").unwrap();
    assert!(manager.wait_for_message("STATUS=").contains("node.crt"));
    assert_eq!(node.0.wait().unwrap().code(), Some(1));
}

#[test]
fn p6_commands_inherit_neither_systemd_variables_nor_the_token() {
    let cluster = stopped(1);
    let private =
        ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE"];
    let nowhere = cluster.dir().join("nowhere");
    let mut node = cluster.node_command(1);
    node.arg("--inherit-env").env("KEPT", "1").envs(private.map(|name| (name, &nowhere)));
    let _node = Running::start(&mut node);
    cluster.wait_connected();
    let line =
        [&["submit", "--wait", "--", "sh", "-c", "printenv \"$@\"; :", "sh", "KEPT"], &private[..]];
    assert_eq!(cluster.ok(&line.concat()).trim(), "1");
}

#[test]
fn sighup_neither_stops_a_node_nor_shortens_its_shutdown() {
    for start in [Cluster::start, Cluster::start_encrypted] {
        let mut cluster = start("service", 1, &["--grace", "60s"]);
        cluster.signal(1, "HUP");
        until("the reload", || cluster.log(1).contains("SIGHUP").then_some(()));
        cluster.ok(&["health"]);
        let dir = cluster.dir().to_owned();
        let script = "cd \"$0\"; echo >>ran; until [ -e open ]; do sleep 0.05; done; touch ended";
        cluster.ok(&["submit", "--", "sh", "-c", script, dir.to_str().unwrap()]);
        until("the command", || dir.join("ran").exists().then_some(()));
        cluster.signal(1, "TERM");
        until("the stop", || cluster.log(1).contains("stopping gracefully").then_some(()));
        cluster.signal(1, "HUP");
        fs::write(dir.join("open"), "").unwrap();
        assert_eq!(cluster.wait_exit(1), Some(0));
        assert!(dir.join("ended").exists());
    }
}

#[test]
fn every_subcommand_has_a_man_page_and_completion() {
    let folder = Folder::with("");
    assert_exit(0, &mut folder.raftq("man pages"));
    fs::write(folder.0.join("bash"), assert_exit(0, &mut folder.raftq("completions bash")))
        .unwrap();
    let tab = ". ./bash; COMP_WORDS=(raftq ''); COMP_CWORD=1; _raftq raftq '' raftq; echo ${COMPREPLY[*]}";
    let offered = assert_exit(0, Command::new("bash").args(["-c", tab]).current_dir(&folder.0));
    for verb in CommandLine::command().get_subcommands() {
        let (name, is_public) = (verb.get_name(), !verb.is_hide_set());
        assert_eq!(folder.0.join(format!("pages/raftq-{name}.1")).exists(), is_public, "{name}");
        assert_eq!(offered.split_whitespace().any(|word| word == name), is_public, "{name}");
    }
    let page = |name: &str| fs::read_to_string(folder.0.join("pages").join(name)).unwrap();
    assert!(page("raftq.1").contains("A replicated job queue"));
    assert!(page("raftq-node.1").contains(r"\-\-config"));
}

/// An alert whose metric is missing never fires, and nothing says so.
#[test]
fn every_metric_of_alerts_and_dashboard_exists_with_and_without_a_token() {
    let cluster = Cluster::start("service", 1, &["--open-metrics"]);
    cluster.ok(&["cron", "add", "tidy", "0 3 1 1 *", "--", "true"]);
    cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    cluster.ok(&["submit", "--wait", "--meta", "task=charge", "--", "true"]);
    // A proxy's header turns off the trust in the caller's uid.
    let [trusted, anonymous] = ["", "Via: proxy\r\n"].map(|header| {
        let request = format!("GET /metrics HTTP/1.0\r\n{header}\r\n");
        until("queues", || Some(cluster.text(1, &request)).filter(|page| page.contains("\"mail\"")))
    });
    assert!(trusted.contains("charge") && !anonymous.contains("charge"), "{anonymous}");
    for page in [trusted, anonymous] {
        let served = page.lines().filter_map(|line| line.split([' ', '{']).next());
        let served: BTreeSet<&str> = served.collect();
        for text in [
            include_str!("../../../scripts/package/monitoring/alerts.yml"),
            include_str!("../../../scripts/package/monitoring/dashboard.json"),
        ] {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let named: BTreeSet<&str> = words.filter(|word| word.starts_with("raftq_")).collect();
            assert!(named.len() > 10, "{named:?}");
            assert_eq!(&named - &served, BTreeSet::new());
        }
    }
}

#[test]
fn leader_exports_member_and_queue_metrics() {
    let mut cluster = Cluster::start("service", 3, &["--slots", "0"]);
    let lost = cluster.leader() % 3 + 1;
    cluster.kill(lost);
    cluster.ok(&["submit", "--queue", "late", "--in", "6s", "--payload", "x"]);
    cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    let value = |series: &str| until(series, || metric(&cluster, cluster.leader(), series));
    let waited = |queue| value(&format!("raftq_queue_wait_seconds{{queue=\"{queue}\"}}"));
    let late = until("the end of the delay", || Some(waited("late")).filter(|it| *it > 0));
    assert!(waited("mail") > late, "a delay is no waiting");
    assert_eq!(value("raftq_queue_pending{queue=\"mail\"}"), 1);
    cluster.ok(&["submit", "--queue", "mail", "--in", "1d", "--payload", "x"]);
    let of_mail = |name| value(&format!("raftq_queue_{name}{{queue=\"mail\"}}"));
    assert_eq!(["pending", "ready", "running"].map(of_mail), [2, 1, 0]);
    for id in cluster.ids() {
        let alive = format!("raftq_member_alive{{member=\"{id}\"}}");
        until(&alive, || (value(&alive) == u64::from(id != lost)).then_some(()));
    }
    assert!(value(&format!("raftq_member_lag_entries{{member=\"{lost}\"}}")) >= 2);
    assert_eq!(value("raftq_digests_differ"), 0);
    assert_eq!(value("raftq_machine_limit_bytes"), 4 << 30);
}

/// If log replay restored a counter, monitoring would count every past event again.
#[test]
fn counters_start_at_zero_and_count_each_event_on_one_node() {
    let mut cluster = Cluster::start("counters", 3, &["--slots", "0"]);
    let fired = |cluster: &Cluster| -> usize {
        let value = |page: String| {
            page.lines().find_map(|line| {
                line.strip_prefix("raftq_crons_fired_total ")?.parse::<usize>().ok()
            })
        };
        cluster.ids().into_iter().map(|id| value(scrape(cluster, id)).unwrap()).sum()
    };
    cluster.ok(&["cron", "add", "beat", "@every 1s", "--queue", "beats", "--payload", "x"]);
    until("a slot", || (fired(&cluster) > 0).then_some(()));
    cluster.ok(&["cron", "pause", "beat"]);
    let jobs = cluster.ok(&["list", "--json"]).lines().count();
    assert!(fired(&cluster) <= jobs);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.ok(&["cluster", "ready", "--wait", "--timeout", "60s"]);
    // A quorum can be ready before the third node listens.
    cluster.wait_connected();
    assert_eq!(fired(&cluster), 0);
}

#[test]
fn restarted_node_waits_for_missing_directories_and_honours_sigterm() {
    let cluster = stopped(1);
    let dir = cluster.dir().join("mount");
    let mut node = Logged::start(cluster.node_command(1).arg("--tls").arg(&dir), cluster.dir());
    node.wait_for("waiting up to 120 s to start: --tls");
    node.signal(Signal::TERM);
    assert_eq!(node.wait_exit().signal(), Some(Signal::TERM.as_raw()));

    let mut node = cluster.node_command(1);
    let mut node = Logged::start(node.arg("--command-dir").arg(&dir), cluster.dir());
    node.wait_for("waiting up to 120 s to start: --command-dir");
    node.signal(Signal::HUP);
    fs::create_dir(&dir).unwrap();
    node.wait_for("node 1 listens on");
    assert!(cluster.ok(&["submit", "--wait", "--", "pwd"]).trim().ends_with("/mount"));
}

/// GNU `timeout` sends SIGTERM to its child, and immediately afterwards to its process group.
#[test]
fn two_rapid_sigterms_count_as_one_but_a_later_one_forces_an_exit() {
    for is_node in [true, false] {
        let kind = if is_node { "node" } else { "worker" };
        repeat(&format!("stop a {kind} gracefully with a double SIGTERM"), 5, || {
            let (cluster, mut process) = running_a_job(is_node);
            let deadline = Instant::now() + Duration::from_millis(48);
            process.signal(Signal::TERM);
            // The pause keeps the kernel from merging the signals.
            std::thread::sleep(Duration::from_millis(10));
            process.signal(Signal::TERM);
            let is_prompt = handles_signals_before(process.process.0.id(), deadline);
            fs::write(cluster.dir().join("finish"), "").unwrap();
            let status = process.wait_exit();
            if !status.success() && !is_prompt {
                return Err("the host did not deliver both signals within 50 ms");
            }
            assert!(status.success(), "{status}: {}", process.text());
            Ok(())
        });

        let (_cluster, mut process) = running_a_job(is_node);
        until("the second signal", || {
            process.signal(Signal::TERM);
            process.process.0.try_wait().unwrap()
        });
        assert!(process.text().contains("a second signal"), "{}", process.text());
    }
}

/// Returns whether the kernel shows, before `deadline`, that a process has no pending signal and no
/// runnable thread.
fn handles_signals_before(pid: u32, deadline: Instant) -> bool {
    let is_idle = || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        threads.filter_map(|it| fs::read_to_string(it.path().join("status")).ok()).all(|status| {
            status.contains("State:\tZ")
                || status.contains("State:\tS") && status.contains("ShdPnd:\t0000000000000000")
        })
    };
    // One scan can miss the handover from the signal handler to the thread that counts signals.
    while Instant::now() < deadline && !(0..2).all(|_| is_idle()) {
        std::thread::park_timeout(Duration::from_millis(1));
    }
    Instant::now() < deadline
}

/// Starts a node or a worker, with a job that runs until the file `finish` exists.
fn running_a_job(is_node: bool) -> (Cluster, Logged) {
    let mut cluster = Cluster::start("signals", 1, &[]);
    let dir = cluster.dir().display().to_string();
    let script = "cd \"$0\"; touch started; until [ -e finish ]; do sleep 0.05; done";
    let job = ["sh", "-c", script, &dir];
    let process = if is_node {
        cluster.kill(1);
        let node = Logged::start(cluster.node_command(1).args(["--grace", "60s"]), cluster.dir());
        cluster.wait_connected();
        cluster.ok(&[&["submit", "--"], &job[..]].concat());
        node
    } else {
        let mut worker = Command::new(raftq_binary());
        worker.args(["--addrs", cluster.addr(1), "worker", "--queue", "q", "--grace", "60s"]);
        worker.arg("--exec").args(job).env("XDG_CONFIG_HOME", cluster.settings());
        cluster.ok(&["submit", "--queue", "q", "--payload", "x"]);
        Logged::start(&mut worker, cluster.dir())
    };
    until("the job", || cluster.dir().join("started").exists().then_some(()));
    (cluster, process)
}
