//! One Redis server, controlled over its Unix socket.

use std::io::{self, BufRead, BufReader, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

use crate::process::run;
use crate::program::find;
use crate::wait::TIMEOUT;
use crate::{Port, Process, Signal, Tls, ca};

/// The major and minor version of the server program.
pub static VERSION: LazyLock<(u32, u32)> = LazyLock::new(|| {
    let output = run(program().arg("--version"));
    let (_, version) = output.split_once("v=").expect("a version");
    let mut numbers = version.split('.').map(|number| number.parse().unwrap());
    (numbers.next().unwrap(), numbers.next().unwrap())
});

/// A running Redis server without persistence.
#[derive(Debug)]
pub struct Server {
    process: Process,
    /// The TCP port.
    pub port: u16,
    /// The client port and the cluster bus port.
    pub(super) ports: [Port; 2],
    directory: TempDir,
    arguments: Vec<String>,
}

impl Server {
    /// Starts a server.
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Starts a server with extra arguments, in which `PORT` stands for its port and `BUS` for a
    /// second reserved port.
    pub fn with(arguments: &[&str]) -> Self {
        Self::with_file("", arguments)
    }

    /// Like [`with`](Self::with), with the contents of a configuration file.
    pub fn with_file(config: &str, arguments: &[impl AsRef<str>]) -> Self {
        let directory = crate::directory();
        let ports = [Port::reserve(), Port::reserve()];
        std::fs::write(directory.path().join("redis.conf"), config).unwrap();
        let [port, bus] = ports.each_ref().map(Port::number);
        let fill = |argument: &str| match argument {
            "PORT" => port.to_string(),
            "BUS" => bus.to_string(),
            _ => argument.to_owned(),
        };
        let arguments: Vec<_> = arguments.iter().map(|argument| fill(argument.as_ref())).collect();
        let process = launch(directory.path(), port, &arguments);
        Self { process, port, ports, directory, arguments }
    }

    /// Starts a server that accepts only TLS on its port.
    pub fn tls(tls: Tls) -> Self {
        Self::with_file("", &Self::tls_arguments(tls))
    }

    /// Returns the arguments that [`tls`](Self::tls) uses.
    pub fn tls_arguments(tls: Tls) -> Vec<String> {
        let fixed = "--port 0 --tls-port PORT --tls-auth-clients no --tls-replication yes";
        let mut arguments: Vec<_> = fixed.split(' ').map(str::to_owned).collect();
        arguments.extend(["--tls-protocols".to_owned(), tls.versions.join(" ")]);
        let [certificate, key] = tls.files();
        for (name, file) in [("cert", certificate), ("key", key), ("ca-cert", ca())] {
            arguments.extend([format!("--tls-{name}-file"), file.display().to_string()]);
        }
        arguments
    }

    /// Returns the `redis://` URL.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Returns the path of the Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("socket")
    }

    /// Sends a space-separated command as the default user, and returns the raw reply.
    pub fn command(&self, line: &str) -> String {
        self.send(&line.split(' ').collect::<Vec<_>>())
    }

    /// Like [`command`](Self::command), for arguments that may contain spaces.
    pub fn send(&self, words: &[&str]) -> String {
        request(&self.socket(), words).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    /// Sends a command whose reply must be `OK`.
    pub fn ok(&self, words: &[&str]) {
        let reply = self.send(words);
        assert!(reply.starts_with("+OK"), "{words:?}: {reply}");
    }

    /// Returns a field from the reply to a command such as `INFO`.
    pub fn field(&self, command: &str, name: &str) -> Option<String> {
        let reply = self.command(command);
        let value = reply.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.map(str::to_owned)
    }

    /// Deletes a key, which its holder cannot tell from an expiry.
    pub fn expire(&self, key: &str) {
        let reply = self.send(&["DEL", key]);
        assert!(reply.starts_with(':'), "{reply}");
    }

    /// Returns how often the server has run a command.
    pub fn calls(&self, command: &str) -> u64 {
        let stats = self.field("INFO commandstats", &format!("cmdstat_{command}"));
        let calls = stats.as_ref().and_then(|line| line.strip_prefix("calls=")?.split(',').next());
        calls.map_or(0, |calls| calls.parse().unwrap())
    }

    /// Kills the server, which loses whatever it has not saved.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Saves the data and kills the server.
    pub fn take_down(&mut self) {
        self.ok(&["SAVE"]);
        self.kill();
    }

    /// Restarts the server on the same port, with the data that it has saved.
    pub fn start_again(&mut self) {
        self.start_again_with(&[]);
    }

    /// Like [`start_again`](Self::start_again), on another port.
    pub fn start_elsewhere(&mut self) {
        self.ports.swap(0, 1);
        self.port = self.ports[0].number();
        self.start_again();
    }

    pub(super) fn start_again_with(&mut self, more_arguments: &[String]) {
        self.kill();
        let arguments = [&self.arguments, more_arguments].concat();
        self.process = launch(self.directory.path(), self.port, &arguments);
    }

    /// Suspends the server, so that connections stay open but get no response.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Resumes a frozen server.
    pub fn thaw(&self) {
        self.process.thaw();
    }
}

/// Joins the addresses of servers as URLs with several hosts do.
pub(super) fn hosts(servers: &[Server]) -> String {
    let hosts = servers.iter().map(|server| format!("127.0.0.1:{}", server.port));
    hosts.collect::<Vec<_>>().join(",")
}

fn program() -> Command {
    let chosen = std::env::var_os("LOCK_TEST_REDIS_SERVER").map(PathBuf::from);
    let server = chosen.or_else(|| find("redis-server")).or_else(|| find("valkey-server"));
    // Debian's `redis-tools` has the server without a service, but under this other name.
    let server = server.or_else(|| find("redis-check-rdb"));
    let mut command = Command::new(server.unwrap_or("redis-server".into()));
    // Since 7.2, Redis exits if the user's locale is not installed.
    command.arg0("redis-server").env("LC_ALL", "C");
    command
}

fn launch(directory: &Path, port: u16, arguments: &[String]) -> Process {
    let socket = directory.join("socket");
    let mut command = program();
    command.arg(directory.join("redis.conf"));
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
    if *VERSION >= (7, 0) {
        command.args(["--enable-debug-command", "local"]);
    }
    command.arg("--unixsocket").arg(&socket).arg("--dir").arg(directory).args(arguments);
    let mut process = Process::server(&mut command, &directory.join("log"), Signal::KILL);
    process.wait_until_ready(|| request(&socket, &["PING"]).is_ok_and(|pong| pong == "+PONG\r\n"));
    process
}

fn request(socket: &Path, words: &[&str]) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut request = format!("*{}\r\n", words.len());
    for word in words {
        request += &format!("${}\r\n{word}\r\n", word.len());
    }
    stream.write_all(request.as_bytes())?;
    let mut reader = BufReader::new(&stream);
    let mut reply = Vec::new();
    read_reply(&mut reader, &mut reply)?;
    // Waits for the server to close its end, so that tests which count clients never see this one.
    let _ = stream.shutdown(Shutdown::Write).and_then(|()| io::copy(&mut reader, &mut io::sink()));
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

/// Appends one RESP2 value to `reply`.
fn read_reply(reader: &mut impl BufRead, reply: &mut Vec<u8>) -> io::Result<()> {
    let start = reply.len();
    if reader.read_until(b'\n', reply)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    match (reply[start], String::from_utf8_lossy(&reply[start + 1..]).trim().parse::<usize>()) {
        (b'*', Ok(count)) => (0..count).try_for_each(|_| read_reply(reader, reply)),
        (b'$', Ok(length)) => {
            let start = reply.len();
            reply.resize(start + length + 2, 0);
            reader.read_exact(&mut reply[start..])
        }
        _ => Ok(()),
    }
}
