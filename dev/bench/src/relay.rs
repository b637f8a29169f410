//! A TCP relay that adds round-trip time, as a network does.
//!
//! It uses threads because tokio's timer only counts whole milliseconds. The entire delay is
//! applied to the server's messages, which clients cannot tell from half of it in each direction.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::num::NonZero;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::stats::median;

const HOST: &str = "127.0.0.1:";

static REQUESTS: AtomicU32 = AtomicU32::new(0);

/// How a relay treats its connections.
#[derive(Clone, Copy)]
pub(crate) struct Link {
    pub(crate) delay: Duration,
    /// Bytes that occur once in each request of a protocol that can send several at a time.
    /// Without them, each read from a client counts as one request.
    pub(crate) request_mark: Option<&'static [u8]>,
}

impl Link {
    pub(crate) const USUAL: Self = Self { delay: Duration::from_millis(1), request_mark: None };

    fn requests_in(self, chunk: &[u8]) -> u32 {
        let count = |mark: &[u8]| chunk.windows(mark.len()).map(|at| u32::from(at == mark)).sum();
        self.request_mark.map_or(1, count)
    }
}

/// Counts the requests that clients have sent through any relay.
pub(crate) fn requests() -> u32 {
    REQUESTS.load(Ordering::Relaxed)
}

/// Starts a relay for every server in a URL, and returns the URL that goes through them.
pub(crate) fn reroute(url: &str, link: Link) -> Result<String> {
    let mut parts = url.split(HOST);
    let mut rerouted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.bytes().take_while(u8::is_ascii_digit).count();
        let (port, rest) = part.split_at(digits);
        rerouted += &format!("{HOST}{}{rest}", start(port.parse()?, link)?);
    }
    Ok(rerouted)
}

/// Returns the median seconds for an echo: directly, and through a relay.
pub(crate) fn round_trips() -> Result<[f64; 2]> {
    let port = serve(|client| io::copy(&mut &client, &mut &client).map(drop))?;
    let measure = |port| -> Result<f64> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        let mut times = Vec::new();
        for _ in 0..200 {
            let start = Instant::now();
            stream.write_all(&[0])?;
            stream.read_exact(&mut [0])?;
            times.push(start.elapsed().as_secs_f64());
        }
        Ok(median(times))
    };
    Ok([measure(port)?, measure(start(port, Link::USUAL)?)?])
}

/// Listens on a free port until this process exits, with a thread for each connection.
fn serve(handle: impl Fn(TcpStream) -> io::Result<()> + Copy + Send + 'static) -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || client.set_nodelay(true).and_then(|()| handle(client)));
        }
    });
    Ok(port)
}

fn start(server_port: u16, link: Link) -> Result<u16> {
    serve(move |client| {
        let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server_port))?;
        server.set_nodelay(true)?;
        let client = &client;
        let server = &server;
        // Reading and writing are separate, so that a delayed chunk does not hold up the next.
        let (sender, chunks) = mpsc::channel::<(Instant, Vec<u8>)>();
        thread::scope(|scope| {
            scope.spawn(move || {
                for_each_chunk(server, |chunk| {
                    sender.send((Instant::now() + link.delay, chunk.to_vec())).is_ok()
                });
            });
            scope.spawn(move || {
                // By default, Linux lets a sleep run 50 µs over.
                let _ = rustix::thread::set_current_timer_slack(NonZero::new(1));
                for (due, chunk) in chunks {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    if !write(client, &chunk) {
                        break;
                    }
                }
                client.shutdown(Shutdown::Both)
            });
            for_each_chunk(client, |chunk| {
                REQUESTS.fetch_add(link.requests_in(chunk), Ordering::Relaxed);
                write(server, chunk)
            });
            server.shutdown(Shutdown::Both)
        })
    })
}

/// Reads until the stream ends or `forward` returns false.
fn for_each_chunk(mut stream: &TcpStream, mut forward: impl FnMut(&[u8]) -> bool) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(length @ 1..) = stream.read(&mut buffer)
        && forward(&buffer[..length])
    {}
}

fn write(mut stream: &TcpStream, chunk: &[u8]) -> bool {
    stream.write_all(chunk).is_ok()
}
