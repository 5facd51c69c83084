//! Access from other hosts: the manual's nginx recipes, and `--require-token` with `--insecure`.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::needs::{BRIDGE, CURL, Need, ROOT, Test, tests};
use crate::support::certificates::{Process, assert_contains, exits, put, read};
use crate::support::harness::until;
use crate::support::hosts::{Hosts, NODE_HOSTS, WORKER_HOST};

pub(crate) const NGINX: Need = Need { what: "nginx", probe: "nginx -v" };

const PEERS: &str = "1=10.77.0.1:7101,2=10.77.0.2:7101,3=10.77.0.3:7101";
const SITE: &str = "jobs.example.org";

/// The workers run as root, whose uid a node must not trust.
pub(crate) const NGINX_CONF: &str =
    "daemon off; master_process off; user root; pid nginx.pid; events {}
    http {
        access_log off; client_body_temp_path body; proxy_temp_path proxy;
        fastcgi_temp_path unused; scgi_temp_path unused; uwsgi_temp_path unused;
        include recipe.conf;
    }";

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [] => {
            every_documented_proxy_configuration_has_a_test,
        }
        [ROOT, BRIDGE, CURL, NGINX] => {
            nginx_recipe_works_on_another_host,
            nginx_recipe_works_on_the_same_host,
        }
        [ROOT, BRIDGE, CURL] => {
            require_token_flag_overrides_the_insecure_flag,
        }
    }
}

fn docs() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/docs"))
}

/// Returns a section's nginx configuration, and the node flags in the first code span after it.
fn recipe(heading: &str) -> (String, String) {
    let text = read(docs().join("proxies.md"));
    let (_, section) = text.split_once(&format!("\n## {heading}\n")).unwrap();
    let (config, rest) = section.split_once("```nginx\n").unwrap().1.split_once("```").unwrap();
    (config.into(), rest.split('`').nth(1).unwrap().into())
}

fn every_documented_proxy_configuration_has_a_test() {
    let pages = fs::read_dir(docs()).unwrap().map(|entry| entry.unwrap().path());
    for page in pages.filter(|path| path.extension().is_some_and(|it| it == "md")) {
        let tested = if page.ends_with("proxies.md") { 2 } else { 0 };
        assert_eq!(read(&page).matches("```nginx").count(), tested, "{page:?}");
    }
}

fn start_node(hosts: &Hosts, id: usize, flags: &str) -> Process {
    let line = format!("raftq node --id {id} --data data --segment 1MiB --slots 1 {flags}");
    hosts.spawn(NODE_HOSTS[id - 1], &format!("env -u RAFTQ_TRUST_SOCKET_OWNER {line}"))
}

/// Waits for the cluster, and returns curl's flag for an admin token.
fn admin(hosts: &Hosts) -> String {
    hosts.run(
        "queue-a",
        "export RAFTQ_ADDRS=127.0.0.1:7101
         raftq cluster status --wait --timeout 60s
         raftq token add ops --role admin > token",
    );
    format!("-u ops:{}", read(hosts.dir("queue-a").join("token")).trim())
}

fn start_nginx(hosts: &Hosts, host: &str, config: &str) -> Process {
    put(hosts.dir(host).join("nginx.conf"), NGINX_CONF);
    put(hosts.dir(host).join("recipe.conf"), config);
    hosts.spawn(host, r#"nginx -e stderr -p "$PWD" -c nginx.conf"#)
}

/// curl on the host `queue-c`.
struct Client<'a> {
    hosts: &'a Hosts,
    /// Flags, and then the site's URL.
    target: String,
}

impl Client<'_> {
    fn command(&self, path: &str, flags: &str) -> String {
        format!("curl -q -sS --noproxy '*' -m 60 {}'/{path}' {flags}", self.target)
    }

    /// Returns the status, or 0 without a response. A node that is catching up is asked again.
    fn status(&self, path: &str, flags: &str) -> u16 {
        let line = self.command(path, &format!("{flags} -o response -w '%{{http_code}}'"));
        until("a verdict", || {
            let status = String::from_utf8(self.hosts.try_run("queue-c", &line).stdout).unwrap();
            Some(status.parse().unwrap()).filter(|status| !matches!(status, 503 | 504))
        })
    }

    fn submit(&self, job: &serde_json::Value, flags: &str) -> u16 {
        put(self.hosts.dir("queue-c").join("job"), &job.to_string());
        self.status("api/v1/jobs", &format!("{flags} -H 'Content-Type: application/json' -d @job"))
    }

    fn check_tokens(&self, admin: &str) {
        until("the site is up", || (self.status("healthz", "") == 200).then_some(()));
        for stranger in ["", "-u ops:wrong", "-H 'X-Forwarded-For: 127.0.0.1'"] {
            assert_eq!(self.submit(&json!({"command": ["true"]}), stranger), 401, "{stranger}");
        }
        for path in ["", "metrics", "api/v1/jobs", "api/v1/backup"] {
            assert_eq!((self.status(path, ""), self.status(path, admin)), (401, 200), "{path}");
        }
    }

    fn check_site(&self, admin: &str, origin: &str) {
        self.check_tokens(admin);
        let form = |origin| format!("{admin} -H 'Origin: {origin}' -d 'do=pause&queue=q'");
        assert_eq!(self.status("do", &form(origin)), 303);
        assert_eq!(self.status("do", &form("https://other.example.org")), 403);

        // These streams never end, so a proxy that buffers them delivers nothing.
        let id = "1".repeat(32);
        let job = json!({"id": id, "command": ["sh", "-c", "echo started; exec sleep 600"]});
        assert!(matches!(self.submit(&job, admin), 200 | 201));
        for (file, path, expected) in [
            ("events", "api/v1/events?after=oldest", id.as_str()),
            ("output", &format!("api/v1/jobs/{id}/output?follow=true"), "started"),
            ("live", "ui/live", "data:"),
        ] {
            let flags = format!("{admin} -N -H 'Accept: text/event-stream' --retry 9 -o {file}");
            let _curl = self.hosts.spawn("queue-c", &self.command(path, &flags));
            let file = self.hosts.dir("queue-c").join(file);
            until(path, || fs::read_to_string(&file).ok().filter(|it| it.contains(expected)));
        }
        assert_eq!(self.submit(&json!({"payload": "\u{1}".repeat(1 << 20)}), admin), 201);
    }
}

fn nginx_recipe_works_on_another_host() {
    let (hosts, (config, flags)) = (Hosts::in_namespaces(), recipe("nginx on another host"));
    hosts.run("queue-a", &format!("raftq cert init --all --peers {PEERS} tls"));
    let [first, _second, _third] = [1, 2, 3].map(|id| {
        let flags = flags.replace("DIR", &format!("../queue-a/tls/node-{id}"));
        start_node(&hosts, id, &format!("--listen 10.77.0.{id}:7101 --peers {PEERS} {flags}"))
    });
    let admin = admin(&hosts);
    // Another cluster's CA stands in for the public CA of the site.
    let install = format!(
        "raftq cert init --peers 1={SITE}:443 public
         cp public/node.crt site.crt; cp public/node.key site.key
         cp ../queue-a/tls/ca.crt raftq-ca.crt"
    );
    hosts.run(WORKER_HOST, &install);
    let config = config.replace("10.0.0.", "10.77.0.").replace("/etc/nginx/", "");
    let nginx = start_nginx(&hosts, WORKER_HOST, &config);
    let ca = format!("--cacert ../{WORKER_HOST}/public/ca.crt");
    let target = format!("{ca} --resolve {SITE}:443:10.77.0.4 https://{SITE}/raftq");
    let client = Client { hosts: &hosts, target };
    client.check_site(&admin, &format!("https://{SITE}"));

    drop(first);
    for _each_upstream in NODE_HOSTS {
        assert_eq!(client.status("api/v1/queues", &admin), 200);
    }

    drop(nginx);
    let _nginx = start_nginx(&hosts, WORKER_HOST, &config.replace("raftq-ca.crt", "public/ca.crt"));
    let status = until("nginx", || Some(client.status("", &admin)).filter(|status| *status != 0));
    assert_eq!(status, 502, "nginx must verify the nodes");
}

fn nginx_recipe_works_on_the_same_host() {
    let (hosts, (config, flags)) = (Hosts::in_namespaces(), recipe("nginx on a node's host"));
    let flags = format!("--listen 127.0.0.1:7101 --peers 1=127.0.0.1:7101 {flags}");
    let _node = start_node(&hosts, 1, &flags);
    let _nginx = start_nginx(&hosts, "queue-a", &format!("server {{ listen 8080; {config} }}"));
    let origin = format!("http://{SITE}:8080");
    let target = format!("--resolve {SITE}:8080:10.77.0.1 {origin}");
    Client { hosts: &hosts, target }.check_site(&admin(&hosts), &origin);
}

fn require_token_flag_overrides_the_insecure_flag() {
    let hosts = Hosts::in_namespaces();
    let flags = "--listen 10.77.0.1:7101 --insecure --require-token";
    let _node = start_node(&hosts, 1, &format!("{flags} --peers 1=10.77.0.1:7101"));
    let admin = admin(&hosts);
    hosts.run("queue-a", "raftq --addrs 127.0.0.1:7101 auth off");
    let origin = "http://10.77.0.1:7101";
    Client { hosts: &hosts, target: origin.into() }.check_site(&admin, origin);
    // On the node's host, root's command line proves its user.
    for (host, code) in [("queue-a", 0), ("queue-c", 7)] {
        exits(code, &hosts.try_run(host, "raftq --addrs 10.77.0.1:7101 submit --payload x"));
        let text =
            r"printf 'workers\nquit\n' | curl -q -s --noproxy '*' -m 60 telnet://10.77.0.1:7101";
        assert_contains(&hosts.run(host, text), "UNAUTHENTICATED");
    }

    // A peer could append any command to the log, so it needs a credential too.
    let _peer =
        start_node(&hosts, 2, &format!("--listen 10.77.0.2:7101 --insecure --peers {PEERS}"));
    until("a rejection", || hosts.log("queue-b").contains("cannot act as node 2").then_some(()));
    for place in [&format!("--id 1 --peers {PEERS}"), "--join 10.77.0.2:7101"] {
        let line = format!("timeout 60 raftq node --data other {flags} {place}");
        assert_contains(&exits(2, &hosts.try_run("queue-a", &line)), "use --tls");
    }
}
