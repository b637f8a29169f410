//! Azurite, Microsoft's emulator of Azure Blob Storage. It runs on Node.js.

use std::net::TcpStream;
use std::process::Command;

use tempfile::TempDir;

use crate::http::Message;
use crate::program::tool;
use crate::{Port, Process, Signal, loopback};

/// The account's name.
pub const ACCOUNT: &str = "account";

/// The account's key, which is `not-a-s3cret-key` in base64.
pub const KEY: &str = "bm90LWEtczNjcmV0LWtleQ==";

/// A shared access signature for the whole account, made with that key.
pub const SAS: &str = "sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2099-01-01T00%3A00%3A00Z\
                       &sig=zENc9rpME3g1ADFPmDp9H72V8lDs9aQmgOOb3acNYec%3D";

/// Runs the entry point that follows it, with the garbage collector postponed for a day.
///
/// Azurite has no flag for that. Every ten minutes it deletes the overwritten contents of blobs,
/// and sorts its whole index after each one. After a busy suite, it then stops responding for more
/// than half an hour.
const WITHOUT_GARBAGE_COLLECTION: &str = "
    const main = require('path').resolve(process.argv[1]);
    require(require('path').join(main, '../blob/utils/constants')).DEFAULT_GC_INTERVAL_MS = 864e5;
    require(main);";

/// A running server, with the container `locks`.
#[derive(Debug)]
pub struct Server {
    _process: Process,
    /// The port that it listens on.
    pub port: u16,
    _reserved: Port,
    _directory: TempDir,
}

impl Server {
    /// Starts a server.
    pub fn start() -> Self {
        let directory = crate::directory();
        let reserved = Port::reserve();
        let port = reserved.number();
        let package = tool("LOCK_TEST_AZURITE", "azurite-3.38.0/node_modules/azurite");
        // Idle connections must stay open, because a busy Node.js accepts only a few new ones per
        // second. The entry point for blobs alone ignores `--blobKeepAliveTimeout`, so this one
        // also starts the unused services for queues and tables.
        let flags = "--queueHost 127.0.0.1 --queuePort 0 --tableHost 127.0.0.1 --tablePort 0 \
                     --inMemoryPersistence --disableTelemetry --skipApiVersionCheck --silent \
                     --blobKeepAliveTimeout 600 --blobHost 127.0.0.1 --blobPort";
        let mut node = Command::new("node");
        node.args(["--eval", WITHOUT_GARBAGE_COLLECTION]);
        node.arg(package.join("dist/src/azurite.js")).args(flags.split(' ')).arg(port.to_string());
        node.env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{KEY}")).current_dir(directory.path());
        let mut process = Process::server(&mut node, &directory.path().join("log"), Signal::KILL);
        process.wait_until_ready(|| TcpStream::connect(loopback(port)).is_ok());
        let create = request("PUT", "locks?restype=container", "");
        let created = create.send_to(port).unwrap();
        assert_eq!(created.target(), "201", "{}", created.text());
        Self { _process: process, port, _reserved: reserved, _directory: directory }
    }
}

/// Returns the URL of a container and a path in it. Further options can be added with `&`.
pub fn url(place: &str, port: u16) -> String {
    let key = KEY.replace('=', "%3D");
    format!("az://{ACCOUNT}:{key}@{place}?endpoint=http://127.0.0.1:{port}/{ACCOUNT}")
}

/// Returns an authorized request for a container and a path in it.
pub fn request(method: &str, place: &str, body: &str) -> Message {
    let separator = if place.contains('?') { '&' } else { '?' };
    Message::new(&format!("{method} /{ACCOUNT}/{place}{separator}{SAS} HTTP/1.1"), body)
        .with("host", "127.0.0.1")
        .with("x-ms-blob-type", "BlockBlob")
}
