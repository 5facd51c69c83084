//! Controls a real browser through the W3C WebDriver protocol.

use std::io::{BufRead, BufReader};
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};

use crate::support::harness::{scratch, until};
use crate::support::http;
use crate::support::ports::free_range;

/// The session between two tests. Starting Chromium takes longer than most tests do.
static IDLE: Mutex<Option<Session>> = Mutex::new(None);

/// One test's exclusive use of the browser.
pub(crate) struct Browser {
    /// `None` only during `drop`.
    session: Option<Session>,
    _turn: MutexGuard<'static, ()>,
}

impl Browser {
    /// Returns a browser with a blank page, no cookies and an empty console.
    pub(crate) fn start() -> Self {
        static TURN: Mutex<()> = Mutex::new(());
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let idle = IDLE.lock().unwrap().take();
        let session = idle.unwrap_or_else(Session::start);
        session.devtools("Network.clearBrowserCookies", &json!({}));
        session.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
        session.allow_scripts(true);
        session.appear_remote(false);
        session.console_errors();
        Self { session: Some(session), _turn: turn }
    }
}

impl Deref for Browser {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.session.as_ref().unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // After a failure the session's state is unknown, so the next test starts a new one.
        if let Some(session) = self.session.take().filter(|_| !std::thread::panicking()) {
            // Stop the page's polling, which would fill the console with errors.
            session.open("about:blank");
            *IDLE.lock().unwrap() = Some(session);
        }
    }
}

/// Stops the browser after the last test.
pub(crate) fn stop() {
    drop(IDLE.lock().unwrap().take());
}

/// Headless Chromium and its ChromeDriver. Both are stopped on drop.
pub(crate) struct Session {
    driver: Child,
    dir: PathBuf,
    addr: String,
    id: String,
}

impl Session {
    /// Starts ChromeDriver and opens a session.
    fn start() -> Self {
        // Chromium leaves temporary files behind.
        let dir = scratch("web");
        let mut command = Command::new("chromedriver");
        // In another zone, the first page would reload itself.
        command.env("TZ", "UTC");
        // With port 0, ChromeDriver picks a free IPv6 port, and exits if IPv4 uses that number.
        let port = free_range(1);
        command.arg(format!("--port={port}")).env("TMPDIR", &dir).stdout(Stdio::piped());
        let mut driver = command.spawn().expect("chromedriver starts");
        let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut output = Vec::new();
        while !output.last().is_some_and(|line: &String| line.contains("started successfully")) {
            let line = lines.next().unwrap_or_else(|| panic!("chromedriver exited: {output:?}"));
            output.push(line);
        }
        drop(lines);
        let addr = format!("127.0.0.1:{port}");
        let mut args =
            vec!["--headless=new", "--window-size=1280,900", "--disable-gpu", "--disable-quic"];
        args.extend([
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
        ]);
        args.extend(["--disable-sync", "--disable-dev-shm-usage"]);
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let is_root = status.lines().any(|line| line.starts_with("Uid:\t0\t"));
        if is_root {
            // Chromium's sandbox does not work as root.
            args.push("--no-sandbox");
        }
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": args}, "goog:loggingPrefs": {"browser": "ALL"}
        }}});
        // Construct the value now, so that a panic below still stops the driver.
        let mut browser = Self { driver, dir, addr, id: String::new() };
        let answer =
            http::request(&browser.addr, "POST", "/session", &[], &wanted.to_string()).json();
        let session = answer["value"]["sessionId"].as_str().unwrap_or_else(|| panic!("{answer}"));
        browser.id = session.to_owned();
        browser
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let path = format!("/session/{}/{path}", self.id);
        let body = if method == "GET" { String::new() } else { body.to_string() };
        let answer = http::request(&self.addr, method, &path, &[], &body);
        let value = answer.json()["value"].clone();
        assert!(answer.status == 200, "{path}: {value}");
        value
    }

    fn devtools(&self, command: &str, params: &Value) {
        self.ask("POST", "goog/cdp/execute", &json!({"cmd": command, "params": params}));
    }

    /// Gives the browser a phone's screen of this width, until the next test.
    pub(crate) fn emulate_phone(&self, width: u32) {
        let screen = json!({"width": width, "height": 740, "deviceScaleFactor": 1, "mobile": true});
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
    }

    /// Decides whether the pages' own scripts run, until the next test.
    pub(crate) fn allow_scripts(&self, is_allowed: bool) {
        self.devtools("Emulation.setScriptExecutionDisabled", &json!({"value": !is_allowed}));
    }

    /// Decides whether requests carry a proxy's header, and so need a token, until the next test.
    pub(crate) fn appear_remote(&self, is_remote: bool) {
        let headers = if is_remote { json!({"X-Forwarded-For": "192.0.2.7"}) } else { json!({}) };
        self.devtools(if is_remote { "Network.enable" } else { "Network.disable" }, &json!({}));
        self.devtools("Network.setExtraHTTPHeaders", &json!({"headers": headers}));
    }

    pub(crate) fn open(&self, url: &str) {
        self.ask("POST", "url", &json!({"url": url}));
    }

    pub(crate) fn url(&self) -> String {
        self.ask("GET", "url", &Value::Null).as_str().unwrap().to_owned()
    }

    /// Runs a script in the page and returns what it returns.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.ask("POST", "execute/sync", &json!({"script": script, "args": []}))
    }

    /// Waits until a script returns a value other than null or false.
    pub(crate) fn until(&self, script: &str) -> Value {
        until(script, || {
            let value = self.run(&format!("return ({script})"));
            let is_so = !matches!(&value, Value::Null | Value::Bool(false));
            is_so.then_some(value)
        })
    }

    /// Clicks the visible button with this label, once there is one.
    pub(crate) fn press(&self, text: &str) {
        self.click(&format!(
            "[...document.querySelectorAll('button')]\
             .find((it) => it.checkVisibility() && it.textContent.trim() === '{text}')"
        ));
    }

    /// Clicks the element that a script returns, once there is one.
    pub(crate) fn click(&self, script: &str) {
        let found = self.until(script);
        let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap().to_owned();
        self.ask("POST", &format!("element/{id}/click"), &json!({}));
    }

    /// Types keys into the focused element.
    pub(crate) fn keys(&self, text: &str) {
        let strokes: Vec<Value> = text
            .chars()
            .flat_map(|key| {
                ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key.to_string()}))
            })
            .collect();
        let actions = json!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]});
        self.ask("POST", "actions", &actions);
    }

    /// Returns the console errors and warnings since the last call.
    pub(crate) fn console_errors(&self) -> Vec<String> {
        let lines = self.ask("POST", "se/log", &json!({"type": "browser"}));
        let lines = lines.as_array().unwrap().iter();
        let bad = lines.filter(|line| matches!(line["level"].as_str(), Some("SEVERE" | "WARNING")));
        bad.map(|line| line["message"].as_str().unwrap().to_owned()).collect()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let path = format!("/session/{}", self.id);
        let ended =
            std::panic::catch_unwind(|| http::request(&self.addr, "DELETE", &path, &[], ""));
        if ended.is_err() || self.driver.kill().is_err() || self.driver.wait().is_err() {
            eprintln!("the browser may still run");
        }
        // The browser's remaining processes may still be writing.
        until("the browser's files are removed", || std::fs::remove_dir_all(&self.dir).ok());
    }
}
