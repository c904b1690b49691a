//! Controls headless Chromium through its debugging protocol: NUL-terminated JSON messages over two
//! pipes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use lab::Namespace;
use lab::cluster::LIMIT;
use lab::journal::{eventually, wait_until};
use serde_json::{Value, json};

/// Descriptors 3 and 4 are Chromium's debugging pipes. Its profile is in the machine's own `/tmp`.
const START: &str = "exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage \
    --no-first-run --disable-background-networking --disable-component-update --no-proxy-server \
    --user-data-dir=/tmp/browser --remote-debugging-pipe about:blank 3<&0 4>&1 </dev/null >/dev/null 2>&1";

/// A page with 200 forms takes Chromium seconds of CPU time in one task, during which it responds to no command.
pub(crate) const LOAD_LIMIT: Duration = Duration::from_secs(180);

/// Width and height of a small phone's screen, in CSS pixels.
pub(crate) const PHONE: [u32; 2] = [360, 740];
/// Width and height of a laptop's screen.
pub(crate) const LAPTOP: [u32; 2] = [1280, 800];

pub(crate) struct Browser {
    child: Child,
    to: ChildStdin,
    from: Receiver<Value>,
    last_id: u64,
    /// The session ID of the only tab.
    session: Value,
    /// Exceptions and console errors that the page has caused.
    pub(crate) errors: Vec<String>,
}

impl Browser {
    /// Starts Chromium on a machine of the lab.
    pub(crate) fn start(machine: &Namespace) -> Self {
        let mut child = machine.in_pid_namespace(|| {
            let mut command = Command::new("bash");
            command.args(["-c", START]).env("HOME", "/tmp");
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash")
        });
        let (to, output) =
            (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        let (sender, from) = channel();
        thread::spawn(move || {
            for message in BufReader::new(output).split(0).map_while(Result::ok) {
                let message = serde_json::from_slice(&message).expect("JSON");
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let errors = Vec::new();
        let mut browser = Self { child, to, from, last_id: 0, session: Value::Null, errors };
        let page = eventually("Chromium opens a page", LIMIT, || {
            let targets = browser.call("Target.getTargets", json!({}));
            targets["targetInfos"].as_array()?.iter().find(|it| it["type"] == "page").cloned()
        });
        let attach = json!({ "targetId": page["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach)["sessionId"].clone();
        for domain in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    fn call(&mut self, method: &str, parameters: Value) -> Value {
        let mut response = self.try_call(method, parameters);
        assert!(response["error"].is_null(), "{method}: {response}");
        response["result"].take()
    }

    /// Sends a command, and returns the whole response, which has a `result` or an `error`.
    pub(crate) fn try_call(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": parameters });
        if !self.session.is_null() {
            message["sessionId"] = self.session.clone();
        }
        let text = format!("{message}\0");
        self.to.write_all(text.as_bytes()).expect("a write to Chromium");
        loop {
            let response = self.from.recv_timeout(LOAD_LIMIT);
            let response =
                response.unwrap_or_else(|_| panic!("Chromium does not respond to {message}"));
            let entry = &response["params"]["entry"];
            if response["method"] == "Runtime.exceptionThrown" || entry["level"] == "error" {
                self.errors.push(response["params"].to_string());
            }
            if response["id"] == self.last_id {
                return response;
            }
        }
    }

    /// Runs a script in each page that is opened from now on, before the page's own.
    pub(crate) fn before_load(&mut self, script: &str) {
        self.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": script }));
    }

    /// Opens a page and waits until it is complete.
    pub(crate) fn open(&mut self, address: &str) {
        self.call("Page.navigate", json!({ "url": address }));
        self.wait("document.readyState === 'complete' && location.protocol === 'http:'");
    }

    /// The value of an expression on the page.
    pub(crate) fn value(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "returnByValue": true });
        let mut response = self.call("Runtime.evaluate", parameters);
        assert!(response["exceptionDetails"].is_null(), "{expression}: {response}");
        response["result"]["value"].take()
    }

    /// Sets the size of the viewport.
    pub(crate) fn resize(&mut self, [width, height]: [u32; 2]) {
        let metrics =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setScrollbarsHidden", json!({ "hidden": true }));
        self.call("Emulation.setDeviceMetricsOverride", metrics);
        self.wait(&format!("innerWidth === {width}"));
    }

    /// Checks that the page does not scroll sideways on a phone or a laptop, and leaves the laptop's size. If
    /// `STANDFAST_SCREENSHOTS` names a directory, saves `NAME-WIDTH-light.png` and `NAME-WIDTH-dark.png` there.
    #[track_caller]
    pub(crate) fn check_layout(&mut self, name: &str) {
        for size @ [width, _] in [PHONE, LAPTOP] {
            self.resize(size);
            if let Some(directory) = std::env::var_os("STANDFAST_SCREENSHOTS") {
                for scheme in ["dark", "light"] {
                    let file = Path::new(&directory).join(format!("{name}-{width}-{scheme}.png"));
                    self.screenshot(scheme, &file);
                }
            }
            assert_eq!(self.value("document.documentElement.scrollWidth"), width, "{name}");
        }
    }

    /// Saves the first 4,000 pixels of the page in a colour scheme.
    fn screenshot(&mut self, scheme: &str, file: &Path) {
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
        let clip = self.value(
            "({ x: 0, y: 0, scale: 1, width: document.documentElement.scrollWidth,
                height: Math.min(document.documentElement.scrollHeight, 4000) })",
        );
        let parameters = json!({ "clip": clip, "captureBeyondViewport": true });
        let image = self.call("Page.captureScreenshot", parameters);
        let image = BASE64_STANDARD.decode(image["data"].as_str().expect("an image"));
        std::fs::write(file, image.expect("Base64")).expect("STANDFAST_SCREENSHOTS is writable");
    }

    /// Waits until an expression is true.
    #[track_caller]
    pub(crate) fn wait(&mut self, expression: &str) {
        let is_true = || (self.value(expression) == true).then_some(());
        if wait_until(LIMIT, is_true).is_none() {
            panic!(
                "not true: {expression}; the page has\n{}",
                self.value("document.body.innerText")
            );
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Its child processes exit with it.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
