//! One broker process with its folder, port and log.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use tempfile::TempDir;

use super::network::Home;
use super::{build_kelda, free_port_pair, repository, run, spawn_bound, wait_for};
use crate::wire::Client;

/// Which broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The `kelda` binary of this tree.
    Kelda,
    /// Apache Kafka 4.4.0.
    Kafka,
}

impl Kind {
    /// What `KELDA_TEST_BROKER` says: `kelda` (default) or `kafka`.
    ///
    /// # Panics
    /// On another word.
    #[must_use]
    pub fn selected() -> Self {
        match std::env::var("KELDA_TEST_BROKER").as_deref() {
            Err(_) | Ok("" | "kelda") => Self::Kelda,
            Ok("kafka") => Self::Kafka,
            Ok(other) => panic!("KELDA_TEST_BROKER is kelda or kafka, not {other}"),
        }
    }
}

/// Settings that every broker of the tests has: small internal topics, no long waits.
const SETTINGS: [(&str, &str); 7] = [
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "4"),
    ("transaction.state.log.num.partitions", "4"),
    ("share.coordinator.state.topic.num.partitions", "4"),
    ("auto.create.topics.enable", "true"),
    ("log.retention.check.interval.ms", "1000"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "200"),
];

/// How long a broker may take to start or to stop: a JVM on a busy machine takes long.
const LIMIT: Duration = Duration::from_secs(120);

/// A broker: a process, or the folder that one has left. Killed when dropped.
#[derive(Debug)]
pub struct Broker {
    kind: Kind,
    folder: PathBuf,
    /// Where it lives; `None` is this machine's loopback.
    home: Option<Home>,
    /// A process whose mount namespace a broker with a home joins.
    mount_namespace: Option<u32>,
    port: u16,
    child: Option<Child>,
    is_frozen: bool,
    /// `KAFKA_OPTS`: options of the JVM.
    jvm_options: String,
    /// `KAFKA_VERSION`: another release than 4.4.0; empty for none.
    release: &'static str,
    /// The `kelda` that runs; `None` is that of this tree.
    program: Option<PathBuf>,
    descriptor_limit: Option<u32>,
    /// Further environment variables.
    variables: Vec<(String, String)>,
    _temporary: Option<TempDir>,
}

impl Broker {
    /// Starts the selected broker in a new folder with these settings beside the common ones.
    ///
    /// # Panics
    /// When it does not serve; its log is in the message.
    #[must_use]
    pub fn start(settings: &[(&str, &str)]) -> Self {
        Self::start_kind(Kind::selected(), settings)
    }

    /// As [`Self::start`], with settings that depend on the port of the first listener.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn start_by(settings: impl FnOnce(u16) -> Vec<(&'static str, String)>) -> Self {
        let port = free_port_pair();
        let settings = settings(port);
        let settings: Vec<_> = settings.iter().map(|(name, value)| (*name, &**value)).collect();
        Self::start_on(Kind::selected(), port, &settings)
    }

    /// As [`Self::start`], of a given kind.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn start_kind(kind: Kind, settings: &[(&str, &str)]) -> Self {
        Self::start_on(kind, free_port_pair(), settings)
    }

    /// As [`Self::start_by`], of a given kind.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn start_kind_by(kind: Kind, settings: impl FnOnce(u16) -> Vec<(String, String)>) -> Self {
        let port = free_port_pair();
        let settings = settings(port);
        let settings: Vec<_> = settings.iter().map(|(name, value)| (&**name, &**value)).collect();
        Self::start_on(kind, port, &settings)
    }

    /// As [`Self::start`], with settings that depend on the folder, whose `data` is the usual log directory.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn start_in(settings: impl FnOnce(&Path) -> Vec<(&'static str, String)>) -> Self {
        let temporary = temporary();
        let settings = settings(temporary.path());
        let settings: Vec<_> = settings.iter().map(|(name, value)| (*name, &**value)).collect();
        Self::start_at(Kind::selected(), free_port_pair(), temporary, &settings)
    }

    fn start_on(kind: Kind, port: u16, settings: &[(&str, &str)]) -> Self {
        Self::start_at(kind, port, temporary(), settings)
    }

    fn start_at(kind: Kind, port: u16, temporary: TempDir, settings: &[(&str, &str)]) -> Self {
        let mut broker = Self::unstarted(kind, port, temporary);
        broker.configure(settings);
        broker.start_again();
        broker
    }

    /// One in a namespace that has a folder and a port, and has not been started.
    pub(super) fn unstarted_at(kind: Kind, home: Home) -> Self {
        let mut broker = Self::unstarted(kind, 9092, temporary());
        broker.home = Some(home);
        broker
    }

    /// One on loopback that has a folder and a port, and has not been started.
    pub(super) fn unstarted(kind: Kind, port: u16, temporary: TempDir) -> Self {
        let folder = temporary.path().to_path_buf();
        let jvm_options = String::new();
        let release = "";
        Self {
            kind,
            folder,
            home: None,
            mount_namespace: None,
            program: None,
            descriptor_limit: None,
            port,
            child: None,
            is_frozen: false,
            jvm_options,
            release,
            variables: Vec::new(),
            _temporary: Some(temporary),
        }
    }

    /// A broker with these settings that has not been started.
    #[must_use]
    pub fn configured(kind: Kind, settings: &[(&str, &str)]) -> Self {
        let broker = Self::unstarted(kind, free_port_pair(), temporary());
        broker.configure(settings);
        broker
    }

    /// From the next start on, the broker sees the files that this process sees.
    pub(crate) fn set_mount_namespace(&mut self, pid: u32) {
        self.mount_namespace = Some(pid);
    }

    /// Sets an environment variable for the next start.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Starts the selected broker, of Apache Kafka this release.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn start_release(release: &'static str) -> Self {
        let mut broker = Self::unstarted(Kind::selected(), free_port_pair(), temporary());
        broker.set_release(release);
        broker.configure(&[]);
        broker.start_again();
        broker
    }

    /// Apache Kafka is to be of this release.
    pub(super) fn set_release(&mut self, release: &'static str) {
        self.release = release;
    }

    /// Starts Apache Kafka with jmx_exporter's agent, which serves its metrics on this port of 127.0.0.1, by the rules `jmx`.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn start_kafka_with_metrics(metrics_port: u16) -> Self {
        let mut command = kafka_script();
        let agent = run(command.arg("agent"), LIMIT).expect("the agent");
        let mut broker = Self::unstarted(Kind::Kafka, free_port_pair(), temporary());
        broker.set_metrics_rules("jmx");
        let (agent, rules) = (agent.trim(), broker.metrics_rules());
        broker.jvm_options =
            format!("-javaagent:{agent}=127.0.0.1:{metrics_port}:{}", rules.display());
        broker.configure(&[]);
        broker.start_again();
        broker
    }

    fn metrics_rules(&self) -> PathBuf {
        self.folder.join("rules.yml")
    }

    /// By which rules the agent of [`Self::start_kafka_with_metrics`] names the metrics of the next scrape on; it looks at the
    /// time of the file.
    ///
    /// # Panics
    /// When there are no such rules.
    pub fn set_metrics_rules(&self, dialect: &str) {
        let rules = repository().join(format!("integration/kafka/rules/{dialect}.yml"));
        let text = fs::read(&rules).expect("rules");
        fs::write(self.metrics_rules(), text).expect("the rules are written");
    }

    /// The broker that all tests of this program share; topics and groups must have names of their own.
    /// `KELDA_TEST_ADDRESS` names one that runs already.
    ///
    /// # Panics
    /// When it does not serve.
    #[must_use]
    pub fn shared() -> &'static str {
        static GIVEN: OnceLock<Option<String>> = OnceLock::new();
        static SHARED: OnceLock<(Mutex<Broker>, String)> = OnceLock::new();
        if let Some(address) = GIVEN.get_or_init(|| std::env::var("KELDA_TEST_ADDRESS").ok()) {
            return address;
        }
        let (broker, address) = SHARED.get_or_init(|| {
            let broker = Self::start(&[]);
            let address = broker.address();
            (Mutex::new(broker), address)
        });
        let mut broker = broker.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(broker.is_running(), "the shared broker has ended:\n{}", broker.log_tail());
        address
    }

    /// HOST:PORT for clients.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}:{}", self.host(), self.port)
    }

    /// HOST:PORT of its controller.
    #[must_use]
    pub fn controller(&self) -> String {
        format!("{}:{}", self.host(), self.port + 1)
    }

    fn host(&self) -> &str {
        self.home.as_ref().map_or("127.0.0.1", |home| &home.address)
    }

    /// Which broker it is.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The log directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// Offset before which the first partition of a topic is compacted, once the broker has written that down.
    #[must_use]
    pub fn cleaned_to(&self, topic: &str) -> Option<i64> {
        let text = fs::read_to_string(self.data().join("cleaner-offset-checkpoint")).ok()?;
        text.lines().find_map(|line| line.strip_prefix(&format!("{topic} 0 "))?.parse().ok())
    }

    /// The process id, while there is a process.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether the process lives.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Whether the test has started the process, and has neither ended nor frozen it.
    pub(super) fn is_awake(&self) -> bool {
        self.child.is_some() && !self.is_frozen
    }

    /// A raw connection.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn connect(&self) -> Client {
        Client::connect(&self.address()).expect("the broker accepts connections")
    }

    /// Goes on with the same folder and port as another kind of broker: the data directory changes hands.
    ///
    /// # Panics
    /// While the process runs.
    pub fn become_kind(&mut self, kind: Kind) {
        assert!(self.child.is_none(), "stop it first");
        self.kind = kind;
    }

    /// Starts the process on the folder as it is and waits until it serves.
    ///
    /// # Panics
    /// When it does not serve.
    pub fn start_again(&mut self) {
        self.spawn();
        self.wait_until_served();
    }

    /// Starts the process on the folder as it is, and no more.
    ///
    /// # Panics
    /// While it runs.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "it runs already");
        let file = self.settings();
        let mut command = match self.kind {
            Kind::Kelda => {
                let program = self.program.clone().unwrap_or_else(build_kelda);
                let mut command = match (self.in_namespace(), self.descriptor_limit) {
                    (Some(mut command), _) => {
                        command.arg(program);
                        command
                    }
                    (None, Some(limit)) => {
                        let mut command = Command::new("prlimit");
                        command.arg(format!("--nofile={limit}")).arg(program);
                        command
                    }
                    (None, None) => Command::new(program),
                };
                command.arg("serve").arg(&file);
                command
            }
            Kind::Kafka => {
                let mut command = kafka_script();
                if let Some(mut outer) = self.in_namespace() {
                    let variables =
                        command.get_envs().filter_map(|(name, value)| Some((name, value?)));
                    outer.arg(command.get_program()).envs(variables);
                    command = outer;
                }
                command.arg("run").arg(&self.folder).env("KAFKA_OPTS", &self.jvm_options);
                command.env("KAFKA_VERSION", self.release);
                command
            }
        };
        command.envs(self.variables.iter().cloned());
        command.current_dir(&self.folder).env("KELDA_TEST_LOG", self.folder.join("broker.log"));
        self.child = Some(spawn_bound(&command).expect("the broker starts"));
        self.is_frozen = false;
    }

    /// A command that runs its arguments in the broker's namespaces, if it has any.
    fn in_namespace(&self) -> Option<Command> {
        // `ip netns exec` would keep all that is mounted now.
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.home.as_ref()?.namespace));
        if let Some(pid) = self.mount_namespace {
            command.arg(format!("--mount=/proc/{pid}/ns/mnt"));
            command.args(["env", "--chdir"]).arg(&self.folder);
        }
        Some(command)
    }

    /// Waits until it serves.
    ///
    /// # Panics
    /// When it does not.
    pub fn wait_until_served(&mut self) {
        let address = self.address();
        let served = wait_for(LIMIT, || {
            if !self.is_running() {
                return Some(false);
            }
            let serves = Client::connect(&address).ok()?.metadata_has_brokers();
            (serves && !self.is_starting()).then_some(true)
        });
        assert!(served == Some(true), "{:?} does not serve:\n{}", self.kind, self.log_tail());
    }

    /// Kelda opens its listeners shortly before it reports readiness. The log shows the end of
    /// startup even if the admin listener is disabled or needs TLS.
    fn is_starting(&self) -> bool {
        let log = self.log();
        log.rfind("Kelda starting") > log.rfind("Kelda started")
    }

    /// Another `kelda` runs from the next start on; `None` is that of this tree.
    pub fn set_program(&mut self, program: Option<PathBuf>) {
        self.program = program;
    }

    /// SIGTERM, and waits for the end.
    ///
    /// # Panics
    /// When it does not end, or not with success (143 is success for a JVM).
    pub fn stop(&mut self) {
        let status = self.end(Signal::TERM);
        let clean = status.success() || (self.kind == Kind::Kafka && status.code() == Some(143));
        assert!(clean, "{:?} ended with {status} on SIGTERM:\n{}", self.kind, self.log_tail());
    }

    /// Sends SIGTERM, and does not wait.
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    /// As [`Self::stop`] for a broker with an offline log directory, where Kelda exits with 1 unless
    /// the directory was offline from the start.
    ///
    /// # Panics
    /// The broker does not end, or has another exit code.
    pub fn stop_degraded(&mut self) {
        if self.kind == Kind::Kafka {
            return self.stop();
        }
        let count_unclean = |log: String| log.matches("the shutdown was not clean").count();
        let before = count_unclean(self.log());
        let code = self.end(Signal::TERM).code();
        let expected = i32::from(count_unclean(self.log()) > before);
        assert_eq!(code, Some(expected), "{}", self.log_tail());
    }

    /// SIGKILL, and asserts that it was that which ended the process.
    ///
    /// # Panics
    /// When it had ended otherwise before.
    pub fn kill(&mut self) {
        let status = self.end(Signal::KILL);
        assert_eq!(status.signal(), Some(libc::SIGKILL), "{:?}:\n{}", self.kind, self.log_tail());
    }

    /// SIGKILL, unless it has ended by itself.
    ///
    /// # Panics
    /// When it was not started.
    pub fn end_anyhow(&mut self) {
        self.end(Signal::KILL);
    }

    /// SIGSTOP, and waits until no thread can do anything more: each has stopped, or is within the kernel.
    ///
    /// # Panics
    /// When it does not stop.
    pub fn freeze(&mut self) {
        let child = self.child.as_ref().expect("it runs");
        kill_process(Pid::from_child(child), Signal::STOP).ok();
        let tasks = format!("/proc/{}/task", child.id());
        let frozen = wait_for(LIMIT, || {
            let all = fs::read_dir(&tasks).ok()?.flatten().all(|task| {
                // `PID (NAME) STATE ...`; a name may hold anything.
                let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                let state = stat.rsplit(") ").next().unwrap_or_default();
                !state.starts_with(['R', 'S'])
            });
            all.then_some(())
        });
        assert!(frozen.is_some(), "it does not stop");
        self.is_frozen = true;
    }

    /// SIGCONT: it goes on after [`Self::freeze`].
    ///
    /// # Panics
    /// Without a process.
    pub fn thaw(&mut self) {
        self.signal(Signal::CONT);
        self.is_frozen = false;
    }

    /// Makes every call that needs a new file descriptor fail with EMFILE.
    pub fn exhaust_descriptors(&mut self) {
        self.limit_descriptors(Some(3));
    }

    /// Undoes [`Self::exhaust_descriptors`].
    pub fn restore_descriptors(&mut self) {
        self.limit_descriptors(getrlimit(Resource::Nofile).maximum);
    }

    /// Sets both limits on descriptors from the next start on: Kelda raises its soft limit.
    pub fn set_descriptor_limit(&mut self, limit: u32) {
        self.descriptor_limit = Some(limit);
    }

    fn limit_descriptors(&mut self, current: Option<u64>) {
        if let Some(pid) = self.live_pid() {
            let limit = Rlimit { current, ..getrlimit(Resource::Nofile) };
            prlimit(Some(pid), Resource::Nofile, limit).expect("the soft limit can be changed");
        }
    }

    /// `None` after the process exited, because its id may have been reused.
    fn live_pid(&mut self) -> Option<Pid> {
        let pid = Pid::from_child(self.child.as_ref().expect("it runs"));
        self.is_running().then_some(pid)
    }

    fn signal(&mut self, signal: Signal) {
        if let Some(pid) = self.live_pid() {
            kill_process(pid, signal).ok();
        }
    }

    fn end(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// Waits for the end of the process.
    ///
    /// # Panics
    /// When it does not end.
    pub fn wait(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it runs");
        wait_for(LIMIT, || child.try_wait().ok().flatten()).unwrap_or_else(|| {
            child.kill().ok();
            panic!("{:?} did not end in {LIMIT:?}:\n{}", self.kind, self.log_tail())
        })
    }

    /// Whether the broker has logged this, at any time.
    #[must_use]
    pub fn has_logged(&self, text: &str) -> bool {
        self.log().contains(text)
    }

    /// Waits for a text in the log. A client can observe an event before the broker logs it.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn await_logged(&self, text: &str) {
        let logged = wait_for(LIMIT, || self.has_logged(text).then_some(()));
        assert!(logged.is_some(), "{text:?} was not logged:\n{}", self.log_tail());
    }

    /// Discards what the broker has logged so far.
    pub fn clear_log(&self) {
        fs::write(self.folder.join("broker.log"), "").expect("the log is writable");
    }

    /// Everything that the broker has logged.
    #[must_use]
    pub fn log(&self) -> String {
        let text = fs::read(self.folder.join("broker.log")).unwrap_or_default();
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The last lines of the broker's log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let text = self.log();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }

    /// Its server.properties.
    #[must_use]
    pub fn settings(&self) -> PathBuf {
        self.folder.join("server.properties")
    }

    /// Changes a setting for the next start.
    pub fn set(&self, name: &str, value: &str) {
        self.replace_setting(name, &format!("{name}={value}\n"));
    }

    /// Removes a setting for the next start.
    pub fn unset(&self, name: &str) {
        self.replace_setting(name, "");
    }

    fn replace_setting(&self, name: &str, line: &str) {
        let text = fs::read_to_string(self.settings()).expect("server.properties");
        let others = text.lines().filter(|line| line.split('=').next() != Some(name));
        let others = others.collect::<Vec<_>>().join("\n");
        fs::write(self.settings(), format!("{others}\n{line}")).expect("server.properties");
    }

    /// Formats its log directories.
    ///
    /// # Panics
    /// When that fails.
    pub fn format(&self, words: &[&str]) {
        let mut command = Command::new(build_kelda());
        command.arg("format").arg(self.settings()).args(words);
        run(&command, LIMIT).expect("the folder is formatted");
    }

    /// Its disk is replaced by an empty one while it is down.
    ///
    /// # Panics
    /// When it runs.
    pub fn lose_disk(&mut self) {
        assert!(self.child.is_none(), "it runs");
        fs::remove_dir_all(self.data()).expect("its data is gone");
    }

    pub(super) fn configure(&self, settings: &[(&str, &str)]) {
        let all = SETTINGS.iter().filter(|(name, _)| !settings.iter().any(|(own, _)| own == name));
        let extra: Vec<String> =
            all.chain(settings).map(|(name, value)| format!("{name}={value}")).collect();
        match self.kind {
            Kind::Kafka => {
                let mut command = kafka_script();
                command.arg("configure").arg(&self.folder).arg(self.port.to_string()).args(&extra);
                command.env("KAFKA_HOST", self.host());
                command.env("KAFKA_VERSION", self.release).envs(self.variables.iter().cloned());
                run(&command, LIMIT).expect("the folder is formatted");
            }
            Kind::Kelda => {
                let cores = format!("kelda.cores={}", cores());
                write_properties(
                    &self.folder,
                    self.host(),
                    self.port,
                    &[&[cores], &*extra].concat(),
                );
            }
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
        if std::thread::panicking() || super::retry::HAS_GIVEN_UP.get() {
            eprintln!("--- end of the log of {:?}\n{}\n---", self.kind, self.log_tail());
        }
    }
}

pub(super) fn temporary() -> TempDir {
    TempDir::with_prefix("kelda-test-").expect("a temporary folder")
}

/// The `kelda.cores` of a broker whose test does not set it: `KELDA_TEST_CORES`, or one.
fn cores() -> u16 {
    std::env::var("KELDA_TEST_CORES")
        .map_or(1, |cores| cores.parse().expect("KELDA_TEST_CORES is a number"))
}

/// `kafka.sh` with a heap that a small machine can give, and a JVM that starts quickly.
#[must_use]
pub fn kafka_script() -> Command {
    let mut command = Command::new(repository().join("integration/kafka/kafka.sh"));
    if std::env::var_os("KAFKA_HEAP_OPTS").is_none() {
        command.env("KAFKA_HEAP_OPTS", "-Xmx512m -Xms256m").env("KAFKA_QUICK", "1");
    }
    command
}

/// What `kafka.sh configure` writes, for a broker that needs no formatting.
fn write_properties(folder: &Path, host: &str, port: u16, extra: &[String]) {
    let controller = port + 1;
    let data = folder.join("data");
    let lines = [
        "process.roles=broker,controller".to_owned(),
        "node.id=1".to_owned(),
        format!("controller.quorum.voters=1@{host}:{controller}"),
        format!("listeners=PLAINTEXT://{host}:{port},CONTROLLER://{host}:{controller}"),
        format!("advertised.listeners=PLAINTEXT://{host}:{port}"),
        "controller.listener.names=CONTROLLER".to_owned(),
        "inter.broker.listener.name=PLAINTEXT".to_owned(),
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned(),
        format!("log.dirs={}", data.display()),
        "kelda.admin.listener=".to_owned(),
        "offsets.topic.replication.factor=1".to_owned(),
        "transaction.state.log.replication.factor=1".to_owned(),
        "transaction.state.log.min.isr=1".to_owned(),
    ];
    let name = |line: &String| line.split('=').next().unwrap_or_default().to_owned();
    let own = lines.iter().filter(|line| !extra.iter().any(|other| name(other) == name(line)));
    let text = own.chain(extra).fold(String::new(), |text, line| text + line + "\n");
    fs::create_dir_all(&data).expect("the log directory");
    fs::write(folder.join("server.properties"), text).expect("server.properties");
}
