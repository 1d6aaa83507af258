//! Headless Chromium, driven through WebDriver.
//!
//! With `KELDA_TEST_SCREENSHOTS=DIRECTORY`, the tests save a picture of each page there.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use integration::harness::{eventually, free_port_pair, repository, run, spawn_bound};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Sets the title if a browser takes it for markup.
pub(crate) const MARKUP: &str =
    "</pre><img src=x onerror=document.title=1><script>document.title=1</script>";

/// The fields whose name for a screen reader is missing or is their parameter, and the links in
/// rows that do not name their row.
const UNNAMED: &str =
    "[...document.querySelectorAll('input:not([type=hidden]), select, textarea, td.actions a')]
    .filter((it) => [undefined, it.name?.toLowerCase()].includes(it.ariaLabel ?? it.labels?.[0]?.textContent))
    .map((it) => it.outerHTML)";

const FLAGS: [&str; 10] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    // The browser exits when the driver's end of the pipe closes.
    "--remote-debugging-pipe",
    "--window-size=1280,1000",
];

pub(crate) struct Browser {
    driver: Child,
    address: String,
    session: String,
    directory: TempDir,
}

impl Browser {
    pub(crate) fn start() -> Result<Self> {
        let setup = repository().join("integration/setup.sh");
        run(Command::new(setup).arg("browser"), Duration::from_secs(900))?;
        let (port, directory) = (free_port_pair(), tempfile::tempdir()?);
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).env("KELDA_TEST_LOG", directory.path().join("log"));
        let (driver, address) = (spawn_bound(&command)?, format!("127.0.0.1:{port}"));
        let mut browser = Self { driver, address, session: String::new(), directory };
        eventually(|| browser.send("GET /status", ""))?;
        let profile = format!("--user-data-dir={}/profile", browser.directory.path().display());
        let mut flags = [&FLAGS[..], &[&profile]].concat();
        // Chromium's sandbox does not work for root.
        flags.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let options =
            json!({"goog:chromeOptions": {"args": flags}, "goog:loggingPrefs": {"browser": "ALL"}});
        let session = browser.call("", &json!({"capabilities": {"alwaysMatch": options}}))?;
        browser.session = format!("/{}", session["sessionId"].as_str().context("no session")?);
        let behavior = json!({"behavior": "allow", "downloadPath": browser.directory.path()});
        browser.devtools("Browser.setDownloadBehavior", &behavior)?;
        Ok(browser)
    }

    /// The driver keeps the connection open, so the response ends with its JSON value.
    fn send(&self, what: &str, body: &str) -> Result<Value> {
        let (address, length) = (&self.address, body.len());
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        let head = format!("{what} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}");
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        let mut reader = BufReader::new(stream);
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let mut values = serde_json::Deserializer::from_reader(reader).into_iter::<Value>();
        let mut response = values.next().context("no response")??;
        ensure!(head.first().is_some_and(|it| it.contains(" 200 ")), "{what} {body}: {response}");
        Ok(response["value"].take())
    }

    fn call(&self, command: &str, body: &Value) -> Result<Value> {
        self.send(&format!("POST /session{}{command}", self.session), &body.to_string())
    }

    fn devtools(&self, method: &str, parameters: &Value) -> Result<Value> {
        self.call("/goog/cdp/execute", &json!({"cmd": method, "params": parameters}))
    }

    pub(crate) fn open(&self, url: &str) -> Result<()> {
        self.call("/url", &json!({"url": url})).map(drop)
    }

    /// The value of a JavaScript expression.
    pub(crate) fn evaluate(&self, expression: &str) -> Result<Value> {
        self.call("/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    fn on_element(&self, xpath: &str, command: &str, body: &Value) -> Result<()> {
        let found = self.call("/element", &json!({"using": "xpath", "value": xpath}))?;
        let id = found.as_object().and_then(|it| it.values().next()?.as_str()).context("no id")?;
        self.call(&format!("/element/{id}/{command}"), body).map(drop)
    }

    /// Clicks the first link, button or record that contains this text.
    pub(crate) fn click(&self, text: &str) -> Result<()> {
        let xpath = format!("(//a|//button|//summary)[contains(., '{text}')]");
        eventually(|| self.on_element(&xpath, "click", &json!({})))
    }

    pub(crate) fn fill(&self, name: &str, text: &str) -> Result<()> {
        self.on_element(&format!("//input[@name='{name}']"), "value", &json!({"text": text}))
    }

    /// Sets the fields of an action's form, as if they were typed. The value `on` checks a box.
    pub(crate) fn set_fields(&self, fields: &[(&str, &str)]) -> Result<()> {
        let script = "forEach(([name, value]) => {
            const field = document.querySelector('form.action').elements.namedItem(name);
            if (field.type == 'checkbox') return field.checked || field.click();
            if (field.type == 'select-one') return field.value = value;
            field.focus();
            field.select();
            document.execCommand('insertText', false, value);
        })";
        self.evaluate(&format!("{}.{script}", json!(fields))).map(drop)
    }

    /// The names and values that an action's form would send.
    pub(crate) fn fields(&self) -> Result<Vec<(String, String)>> {
        let fields = self.evaluate("[...new FormData(document.querySelector('form.action'))]");
        Ok(serde_json::from_value(fields.with_context(|| self.text())?)?)
    }

    /// Presses and releases a key.
    pub(crate) fn press(&self, key: char) -> Result<()> {
        let actions = ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        self.call(
            "/actions",
            &json!({"actions": [{"type": "key", "id": "keys", "actions": actions}]}),
        )
        .map(drop)
    }

    /// Clicks twice on the first element that a CSS selector finds.
    pub(crate) fn double_click(&self, selector: &str) -> Result<()> {
        let origin = self.evaluate(&format!("document.querySelector('{selector}')"))?;
        let mut actions = vec![json!({"type": "pointerMove", "origin": origin, "x": 0, "y": 0})];
        let kinds = ["pointerDown", "pointerUp"].repeat(2);
        actions.extend(kinds.iter().map(|kind| json!({"type": kind, "button": 0})));
        self.call(
            "/actions",
            &json!({"actions": [{"type": "pointer", "id": "mouse", "actions": actions}]}),
        )
        .map(drop)
    }

    /// Makes the requests fail whose URL matches one of these patterns, and no others.
    pub(crate) fn block(&self, patterns: &[&str]) -> Result<()> {
        self.devtools("Network.enable", &json!({}))?;
        self.devtools("Network.setBlockedURLs", &json!({"urls": patterns})).map(drop)
    }

    /// Waits for a download, and returns its text. The file is removed, so its name can be reused.
    pub(crate) fn take_download(&self, name: &str) -> Result<String> {
        let path = self.directory.path().join(name);
        let text = eventually(|| {
            // Chromium reserves the name with an empty file.
            Some(fs::read_to_string(&path)?).filter(|it| !it.is_empty()).context("an empty file")
        })?;
        fs::remove_file(path).map(|()| text).map_err(Into::into)
    }

    /// Fails if a download has not been taken.
    pub(crate) fn has_no_download(&self) -> Result<()> {
        for file in fs::read_dir(self.directory.path())? {
            let name = file?.file_name();
            ensure!(!name.to_string_lossy().contains(".jsonl"), "{} was saved", name.display());
        }
        Ok(())
    }

    /// Does something that loads a page, and waits for that page.
    fn leave(&self, step: impl FnOnce() -> Result<()>) -> Result<()> {
        self.evaluate("window.isOld = true")?;
        step()?;
        let is_new = "!window.isOld && document.readyState == 'complete'";
        eventually(|| (self.evaluate(is_new)? == true).then_some(()).context("no new page"))
    }

    /// Clicks the button of an action's form, and waits for the next page.
    pub(crate) fn submit(&self) -> Result<()> {
        self.leave(|| {
            self.on_element("//form[contains(@class, 'action')]//button", "click", &json!({}))
        })
    }

    /// Sends an action's form twice at once, as a double click on a slow link does, and waits for
    /// the page of the second request. Returns the form's URL and fields.
    pub(crate) fn submit_twice(&self) -> Result<Value> {
        let form = "document.querySelector('form.action')";
        let sent = self.evaluate(&format!("[{form}.action, [...new FormData({form})]]"))?;
        let script = "(form => {
            const body = new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, value.replace(/\\r?\\n/g, '\\r\\n')]));
            fetch(form.action, {method: 'POST', body, keepalive: true, redirect: 'manual'});
            form.querySelector('button').click();
        })";
        self.leave(|| self.evaluate(&format!("{script}({form})")).map(drop)).map(|()| sent)
    }

    /// Sends a form, given as its URL and fields, from the current page. Waits for the next page.
    pub(crate) fn send_form(&self, form: &Value) -> Result<()> {
        let script = "(([action, fields]) => {
            const form = Object.assign(document.createElement('form'), {method: 'post', action});
            for (const [name, value] of fields) form.append(Object.assign(document.createElement('textarea'), {name, value}));
            document.body.append(form);
            HTMLFormElement.prototype.submit.call(form);
        })";
        self.leave(|| self.evaluate(&format!("{script}({form})")).map(drop))
    }

    /// `command` is `back`, `forward` or `refresh`.
    pub(crate) fn navigate(&self, command: &str) -> Result<()> {
        self.call(&format!("/{command}"), &json!({})).map(drop)
    }

    /// All that the page shows, or the reason why that is unknown.
    pub(crate) fn text(&self) -> String {
        match self.evaluate("document.body.innerText") {
            Ok(text) => text.as_str().unwrap_or_default().to_owned(),
            Err(error) => error.to_string(),
        }
    }

    /// Waits, without reloading, until the page shows all of these texts. Returns all that it shows.
    pub(crate) fn shows(&self, parts: &[&str]) -> Result<String> {
        eventually(|| {
            let text = self.text();
            crate::console::contains_all(&text, parts).map(|()| text)
        })
    }

    /// As [`Self::shows`]. Also checks that no text became markup and that all controls have
    /// readable names, and takes a screenshot.
    pub(crate) fn check(&self, name: &str, parts: &[&str]) -> Result<String> {
        let text = self.shows(parts)?;
        let injected = "document.querySelectorAll('main :is(img, script, u)').length";
        ensure!(self.evaluate(injected)? == 0, "{name}: text became markup");
        ensure!(self.evaluate("document.title.endsWith('Kelda')")? == true, "{name}: a script ran");
        let unnamed = self.evaluate(UNNAMED)?;
        ensure!(unnamed == json!([]), "{name}: {unnamed} have no readable name");
        let errors = self.errors()?;
        ensure!(errors.is_empty(), "{name}: {errors:?}");
        self.screenshot(name).map(|()| text)
    }

    /// Checks that the page fits a phone's screen, and takes a screenshot in the dark theme.
    pub(crate) fn check_narrow(&self, name: &str) -> Result<()> {
        self.set_narrow(true)?;
        self.set_theme("dark")?;
        eventually(|| {
            let width = self.evaluate("document.documentElement.scrollWidth")?;
            ensure!(width.as_u64().is_some_and(|it| it <= 390), "{name} is {width} pixels wide");
            Ok(())
        })?;
        self.screenshot(&format!("{name}-narrow"))?;
        self.set_narrow(false)?;
        self.set_theme("light")
    }

    /// Switches to a phone's screen, or back.
    pub(crate) fn set_narrow(&self, is_narrow: bool) -> Result<()> {
        let screen = json!({"width": 390, "height": 860, "deviceScaleFactor": 1, "mobile": false});
        match is_narrow {
            true => self.devtools("Emulation.setDeviceMetricsOverride", &screen).map(drop),
            false => self.devtools("Emulation.clearDeviceMetricsOverride", &json!({})).map(drop),
        }
    }

    /// Script errors and policy violations since the last call. An HTTP status is neither.
    pub(crate) fn errors(&self) -> Result<Vec<String>> {
        let log = self.call("/se/log", &json!({"type": "browser"}))?;
        let entries = log.as_array().context("no log")?.iter();
        let errors = entries.filter(|it| it["level"] == "SEVERE" && it["source"] != "network");
        Ok(errors.map(|it| it["message"].to_string()).collect())
    }

    pub(crate) fn set_theme(&self, theme: &str) -> Result<()> {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": theme}]});
        self.devtools("Emulation.setEmulatedMedia", &features).map(drop)
    }

    pub(crate) fn screenshot(&self, name: &str) -> Result<()> {
        let Some(directory) = env::var_os("KELDA_TEST_SCREENSHOTS") else { return Ok(()) };
        let picture = self.devtools("Page.captureScreenshot", &json!({}))?;
        let bytes = BASE64_STANDARD.decode(picture["data"].as_str().context("no picture")?)?;
        Ok(fs::write(Path::new(&directory).join(format!("{name}.png")), bytes)?)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.send(&format!("DELETE /session{}", self.session), "").ok();
        self.driver.kill().ok();
        self.driver.wait().ok();
    }
}
