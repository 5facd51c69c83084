//! The pages with a token: its role, its revocation, and a failover behind a proxy.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use serde_json::Value;

use super::driver::Browser;
use super::shows;
use crate::needs::{BROWSER, Test, tests};
use crate::proxies::{NGINX, NGINX_CONF};
use crate::support::certificates::Process;
use crate::support::harness::{Cluster, until};
use crate::support::http;
use crate::support::ports::free_addr;
use crate::support::probe::{add_token, revoke};

pub(super) fn tests() -> Vec<Test> {
    tests! {
        [BROWSER] => {
            revoked_token_is_reported_without_a_failover,
            reader_is_not_told_to_become_a_submitter,
        }
        [BROWSER, NGINX] => {
            page_behind_a_proxy_works_through_a_failover,
        }
    }
}

/// Adds a token, and waits until every node accepts it.
fn token_with_role(cluster: &Cluster, role: &str) -> String {
    let token = add_token(cluster, "ann", &["--role", role]);
    let header = format!("Authorization: Bearer {token}");
    for id in cluster.ids() {
        let status = || http::request(cluster.addr(id), "GET", "/", &[&header], "").status;
        until("the token is known", || (status() == 200).then_some(()));
    }
    token
}

/// Opens a page, after storing the token in the browser as its password prompt would.
fn log_in(browser: &Browser, token: &str, page: &str) {
    browser.open(&format!("http://ann:{token}@{page}"));
    browser.open("about:blank");
    browser.console_errors();
    browser.open(&format!("http://{page}"));
}

fn revoked_token_is_reported_without_a_failover() {
    let cluster = Cluster::start("web revoked", 2, &["--slots", "0"]);
    let browser = Browser::start();
    let (token, page) = (token_with_role(&cluster, "admin"), format!("{}/queues", cluster.addr(1)));
    browser.appear_remote(true);
    log_in(&browser, &token, &page);
    browser.until("performance.getEntriesByType('resource').some((it) => /part=1/.test(it.name))");
    revoke(&cluster, &token);
    browser.until(&shows("#warning", "Your token is no longer accepted"));
    assert_eq!(browser.url(), format!("http://{page}"));
}

fn reader_is_not_told_to_become_a_submitter() {
    let cluster = Cluster::start("web reader", 1, &["--slots", "0"]);
    let browser = Browser::start();
    browser.appear_remote(true);
    log_in(&browser, &token_with_role(&cluster, "reader"), &format!("{}/", cluster.addr(1)));
    let pause = "const body = new URLSearchParams({ do: 'pause', queue: 'q' });
        return fetch('do', { method: 'POST', body, headers: { accept: 'text/plain' } })
            .then((response) => response.text())";
    let message = browser.run(pause);
    let message = message.as_str().unwrap();
    assert!(message.contains("allows no changes") && !message.contains("submitter"), "{message}");
}

/// Starts nginx with the manual's prefix and headers. It uses the node `first` while that is up.
fn start_proxy(cluster: &Cluster, first: usize, addr: &str) -> Process {
    let server =
        |id| format!("server {}{};", cluster.addr(id), if id == first { "" } else { " backup" });
    let others = cluster.ids().into_iter().filter(|id| *id != first);
    let servers: String = [first].into_iter().chain(others).map(server).collect();
    let config = format!(
        "upstream raftq {{ {servers} }}
        server {{ listen {addr}; location /raftq/ {{
            proxy_pass http://raftq/;
            proxy_http_version 1.1;
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-For $remote_addr;
        }} }}"
    );
    let dir = cluster.dir().join("nginx");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("nginx.conf"), NGINX_CONF).unwrap();
    fs::write(dir.join("recipe.conf"), config).unwrap();
    let mut nginx = Command::new("nginx");
    nginx.args(["-e", "error.log", "-c", "nginx.conf", "-p"]).arg(&dir);
    let nginx = Process(nginx.spawn().unwrap());
    until("nginx listens", || TcpStream::connect(addr).ok());
    nginx
}

fn page_behind_a_proxy_works_through_a_failover() {
    let mut cluster = Cluster::start("web proxy", 3, &["--slots", "0"]);
    let browser = Browser::start();
    let (token, leader, addr) = (token_with_role(&cluster, "admin"), cluster.leader(), free_addr());
    let nginx = start_proxy(&cluster, leader, &addr);
    let page = format!("{addr}/raftq/queues/mail");
    assert_eq!(http::get(&addr, "/raftq/queues/mail").status, 401);
    log_in(&browser, &token, &page);
    browser.run("window.isSame = true");
    browser.press("Pause");
    browser.until(&shows(".title", "Paused"));

    cluster.kill(leader);
    cluster.ok(&["submit", "--queue", "mail", "--payload", "after the failover"]);
    browser.until(&shows("#jobs", "after the failover"));
    browser.until("document.querySelector('#warning').textContent === ''");
    browser.press("Resume");
    browser.until(&shows("#toast", "Queue mail resumed."));
    assert_eq!(cluster.json(&["queue", "list"])["paused_ms"], Value::Null);
    assert_eq!(browser.url(), format!("http://{page}"));
    assert_eq!(browser.run("return window.isSame"), true, "it was not loaded again");

    // A proxy's error does not say whether a node has received the action.
    browser.until("document.querySelector('[value=pause]')");
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.kill(id);
    }
    browser.press("Pause");
    browser.until(&shows("#toast", "status 502. The action may have taken effect"));
    drop(nginx);
}
