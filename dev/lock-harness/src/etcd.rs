//! A cluster of the `etcd` on the path, or of the one in the directory `LOCK_TEST_ETCD`.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use tempfile::TempDir;

use crate::process::run;
use crate::program::locate;
use crate::proxy::{Action, Direction};
use crate::{Port, Process, Proxy, Shared, Signal, Tls, ca, directory, wait_until};

/// The prefix of the keys that the user `app` may use.
pub const PREFIX: &str = "locks/";

/// How to set up a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of members.
    pub size: usize,
    /// Whether writes wait for the disk, as they do in production.
    pub fsync: bool,
    /// Whether members talk through proxies, which [`Cluster::isolate`] needs.
    pub partitions: bool,
    /// How long those proxies delay each request from one member to another.
    pub peer_delay: Duration,
    /// The certificate for a client port with TLS. etcd 3.4 cannot select protocol versions.
    pub tls: Option<Tls>,
    /// Whether that port requires a client certificate that the test CA has signed.
    pub client_certificates: bool,
    /// Extra arguments for every member.
    pub arguments: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        let (fsync, partitions, peer_delay, tls, client_certificates, arguments) =
            Default::default();
        Self { size: 3, fsync, partitions, peer_delay, tls, client_certificates, arguments }
    }
}

/// A running cluster with authentication. The users `root` and `app` have the password `s3cret`,
/// and `app` has only the role that `docs/stores/etcd.md` describes, for [`PREFIX`].
///
/// The minimum TTL is two seconds, as with etcd's defaults.
#[derive(Debug)]
pub struct Cluster {
    /// The members, whose indexes the methods take.
    pub members: Vec<Member>,
    faults: Arc<PeerFaults>,
    options: Options,
    directory: TempDir,
}

#[derive(Debug, Default)]
struct PeerFaults {
    /// The advertised peer port of the isolated member, or zero.
    isolated: AtomicU16,
    drops_keep_alives: AtomicBool,
}

/// One member of a [`Cluster`].
#[derive(Debug)]
pub struct Member {
    process: Option<Process>,
    /// The client port, which uses TLS if the cluster does.
    pub port: u16,
    /// A client port that never uses TLS.
    pub plain_port: u16,
    peer_port: u16,
    proxy: Option<Proxy>,
    _reserved: [Port; 3],
}

impl Member {
    fn new(options: &Options, faults: &Arc<PeerFaults>) -> Self {
        let reserved = [(); 3].map(|()| Port::reserve());
        let [plain_port, tls_port, peer_port] = reserved.each_ref().map(Port::number);
        let port = if options.tls.is_some() { tls_port } else { plain_port };
        let proxy = options
            .partitions
            .then(|| peer_proxy(peer_port, options.peer_delay, Arc::clone(faults)));
        Self { process: None, port, plain_port, peer_port, proxy, _reserved: reserved }
    }

    fn advertised_peer_port(&self) -> u16 {
        self.proxy.as_ref().map_or(self.peer_port, |proxy| proxy.port)
    }

    /// Returns the member's process, which must be running.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the member is running")
    }
}

impl Cluster {
    /// Starts three members.
    pub fn start() -> Self {
        Self::with(Options::default())
    }

    /// Returns the cluster of three that the running tests of this process share.
    pub fn common() -> Arc<Self> {
        static COMMON: Shared<Cluster> = Shared::new();
        COMMON.get(Self::start)
    }

    /// Starts one member with extra arguments.
    pub fn single(arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Self::with(Options { size: 1, arguments, ..Options::default() })
    }

    /// Starts a cluster whose first member is the leader.
    pub fn with(options: Options) -> Self {
        let faults = Arc::default();
        let members = (0..options.size).map(|_| Member::new(&options, &faults)).collect();
        let mut cluster = Self { members, faults, options, directory: directory() };
        (0..cluster.members.len()).for_each(|index| cluster.restart(index));
        for member in &mut cluster.members {
            let mut probe = etcdctl(member.plain_port);
            probe.args(["get", "ready"]);
            let address = ("127.0.0.1", member.plain_port);
            member.process.as_mut().unwrap().wait_until_ready(|| {
                std::net::TcpStream::connect(address).is_ok()
                    && probe.output().is_ok_and(|output| output.status.success())
            });
        }
        let grant = format!("role grant-permission locks --prefix=true readwrite {PREFIX}");
        for step in [
            "user add root:s3cret",
            "user add app:s3cret",
            "role add locks",
            &grant,
            "user grant-role app locks",
            "user grant-role root root",
            "auth enable",
        ] {
            run(etcdctl(cluster.members[0].plain_port).args(step.split(' ')));
        }
        cluster.move_leader(0);
        cluster
    }

    /// Returns the URL for the user `app`, with all members and the prefix.
    pub fn url(&self) -> String {
        let host = if self.options.tls.is_some() { "localhost" } else { "127.0.0.1" };
        let hosts: Vec<_> = self.members.iter().map(|one| format!("{host}:{}", one.port)).collect();
        let url = format!("etcd://app:s3cret@{}?prefix={PREFIX}", hosts.join(","));
        match self.options.tls {
            Some(_) => format!("{url}&sslmode=require&ca={}", ca().display()),
            None => url,
        }
    }

    /// Prepares an `etcdctl` command that logs in to one member as `root`.
    pub fn etcdctl(&self, index: usize) -> Command {
        let mut command = etcdctl(self.members[index].plain_port);
        command.arg("--user=root:s3cret");
        command
    }

    /// Runs `etcdctl` on the first member with arguments separated by spaces, and returns its
    /// output.
    pub fn run(&self, arguments: &str) -> String {
        run(self.etcdctl(0).args(arguments.split(' ')))
    }

    /// Waits for a leader, and returns its index. No member may be frozen.
    pub fn leader(&self) -> usize {
        let mut leader = None;
        wait_until(|| {
            let is_leader = |index: &usize| self.status(*index).is_some_and(|(_, leads)| leads);
            leader = (0..self.members.len()).find(is_leader);
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Makes a member the leader, which starts a new Raft term unless it already leads.
    pub fn move_leader(&self, to: usize) {
        wait_until(|| match self.status(to) {
            Some((id, false)) => {
                // This fails if an election intervenes, which the next round finds out.
                let _ = self.etcdctl(self.leader()).args(["move-leader", &id]).output();
                false
            }
            status => status.is_some(),
        });
    }

    /// Returns a member's id and whether it leads, or `None` if it cannot serve requests.
    fn status(&self, index: usize) -> Option<(String, bool)> {
        let member = &self.members[index];
        if member.process.is_none()
            || member.advertised_peer_port() == self.faults.isolated.load(Ordering::SeqCst)
        {
            return None;
        }
        let output = self.etcdctl(index).args(["endpoint", "status"]).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let columns: Vec<_> = text.split(", ").collect();
        let leads = columns.iter().find_map(|column| column.parse().ok())?;
        Some((columns[1].to_owned(), leads))
    }

    /// Cuts the Raft traffic between one member and the others, or restores all of it. Clients can
    /// still reach every member.
    pub fn isolate(&self, index: Option<usize>) {
        let port = index.map_or(0, |index| self.members[index].advertised_peer_port());
        self.faults.isolated.store(port, Ordering::SeqCst);
        for (other, member) in self.members.iter().enumerate() {
            member
                .proxy
                .as_ref()
                .expect("`Options::partitions` is set")
                .refuse(index == Some(other));
        }
    }

    /// Leaves the keep-alives that followers forward without a response, as a leader does while it
    /// is being defragmented. This needs [`Options::partitions`].
    pub fn drop_keep_alives(&self) {
        self.faults.drops_keep_alives.store(true, Ordering::SeqCst);
    }

    /// Starts etcd's `grpc-proxy` in front of the first member, without waiting for it.
    pub fn grpc_proxy(&self) -> (Process, Port) {
        let port = Port::reserve();
        let mut command = program("etcd");
        command.args(["grpc-proxy", "start"]).current_dir(&self.directory).args([
            format!("--endpoints=127.0.0.1:{}", self.members[0].plain_port),
            format!("--listen-addr=127.0.0.1:{}", port.number()),
            format!("--advertise-client-url=127.0.0.1:{}", port.number()),
        ]);
        (
            Process::server(&mut command, &self.directory.path().join("proxy.log"), Signal::KILL),
            port,
        )
    }

    /// Kills a member.
    pub fn kill(&mut self, index: usize) {
        self.members[index].process = None;
    }

    /// Returns a member's data directory.
    pub fn data(&self, index: usize) -> PathBuf {
        self.directory.path().join(format!("m{index}"))
    }

    /// Starts a member on its existing data, without waiting for it. Kills it first if it runs.
    pub fn restart(&mut self, index: usize) {
        self.kill(index);
        let member = &self.members[index];
        let options = &self.options;
        let url = |port| format!("http://127.0.0.1:{port}");
        let peers = self.members.iter().map(Member::advertised_peer_port).zip(0..);
        let peers: Vec<_> = peers.map(|(port, index)| format!("m{index}={}", url(port))).collect();
        let mut clients = url(member.plain_port);
        let mut command = program("etcd");
        if let Some([certificate, key]) = options.tls.map(Tls::files) {
            clients += &format!(",https://127.0.0.1:{}", member.port);
            command.arg("--cert-file").arg(certificate).arg("--key-file").arg(key);
        }
        if options.client_certificates {
            command.args(["--client-cert-auth", "--trusted-ca-file"]).arg(ca());
        }
        if !options.fsync {
            // On a few shared cores, more threads and garbage collections only cost time.
            command.arg("--unsafe-no-fsync").env("GOMAXPROCS", "1").env("GOGC", "400");
        }
        command.args([
            format!("--name=m{index}"),
            format!("--data-dir={}", self.data(index).display()),
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={}", url(member.peer_port)),
            format!("--initial-advertise-peer-urls={}", url(member.advertised_peer_port())),
            format!("--initial-cluster={}", peers.join(",")),
        ]);
        // A longer election timeout would raise the minimum TTL.
        command.args(["--election-timeout=1300", "--bcrypt-cost=4", "--logger=zap"]);
        command.arg("--log-level=error").args(&options.arguments);
        let log = self.directory.path().join(format!("m{index}.log"));
        self.members[index].process = Some(Process::server(&mut command, &log, Signal::KILL));
    }
}

/// Forwards connections to a member's peer port, except those that the isolated member opens.
fn peer_proxy(port: u16, delay: Duration, faults: Arc<PeerFaults>) -> Proxy {
    Proxy::with_filter(Some(port), move |connection| {
        connection.delay(delay);
        let faults = Arc::clone(&faults);
        let mut sender = None;
        move |direction, bytes: &[u8]| {
            if direction == Direction::Request && sender.is_none() {
                let text = String::from_utf8_lossy(bytes);
                let port = text.split("X-Peerurls: http://127.0.0.1:").nth(1);
                sender = port.and_then(|rest| rest.lines().next()?.parse::<u16>().ok());
            }
            if faults.drops_keep_alives.load(Ordering::SeqCst) && bytes.starts_with(b"POST /leases")
            {
                return Action::Discard;
            }
            let is_cut = sender == Some(faults.isolated.load(Ordering::SeqCst));
            if is_cut { Action::Truncate(0) } else { Action::Forward }
        }
    })
}

fn etcdctl(port: u16) -> Command {
    let mut command = program("etcdctl");
    command.arg(format!("--endpoints=127.0.0.1:{port}"));
    command.args(["--dial-timeout=60s", "--command-timeout=60s"]).env("GOMAXPROCS", "1");
    command
}

pub(crate) fn program(name: &str) -> Command {
    let directory = std::env::var_os("LOCK_TEST_ETCD").map(PathBuf::from);
    let mut command = Command::new(locate(directory, name));
    // Both programs take settings from the environment, which could point at another cluster.
    let settings = std::env::vars_os().map(|(variable, _)| variable);
    for variable in settings.filter(|variable| variable.as_encoded_bytes().starts_with(b"ETCD")) {
        command.env_remove(variable);
    }

    // Without this variable, etcd 3.4 exits at startup on Arm.
    if cfg!(target_arch = "aarch64") {
        command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
    }
    command
}
