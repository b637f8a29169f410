//! Stands in front of a server, as poolers and managed services do, and refuses some connections.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Refuses connections with an error, and forwards the others. It ends with the test process.
pub(crate) struct Doorman {
    pub(crate) port: u16,
    asked: Arc<AtomicBool>,
}

impl Doorman {
    /// Refuses every connection with this code and message.
    pub(crate) fn refuses_all(code: &str, message: &str) -> Self {
        Self::start(None, code, message)
    }

    /// Refuses connections with the parameter `options`, and forwards the others to a local port.
    pub(crate) fn refuses_options(server: u16, code: &str, message: &str) -> Self {
        Self::start(Some(server), code, message)
    }

    /// Lets everybody in, and then answers nothing, as a pooler without a free connection to its
    /// server.
    pub(crate) fn lets_wait() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let asked = Arc::new(AtomicBool::new(false));
        let heard = Arc::clone(&asked);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let heard = Arc::clone(&heard);
                thread::spawn(move || keep_waiting(client, &heard));
            }
        });
        Self { port, asked }
    }

    /// Whether somebody waits for an answer.
    pub(crate) fn is_asked(&self) -> bool {
        self.asked.load(Ordering::SeqCst)
    }

    fn start(server: Option<u16>, code: &str, message: &str) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let fields = format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0");
        let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
        let refusal = Arc::new([&b"E"[..], &length, fields.as_bytes()].concat());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let refusal = Arc::clone(&refusal);
                thread::spawn(move || attend(client, server, &refusal));
            }
        });
        Self { port, asked: Arc::default() }
    }
}

fn keep_waiting(mut client: TcpStream, heard: &AtomicBool) -> std::io::Result<()> {
    let _login = client.read(&mut [0; 1024])?;
    // The login is accepted, and the server is ready.
    client.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I")?;
    let _request = client.read(&mut [0; 1024])?;
    heard.store(true, Ordering::SeqCst);
    std::io::copy(&mut client, &mut std::io::sink()).map(drop)
}

/// Reads the first message of a client, and refuses or forwards the client.
fn attend(mut client: TcpStream, server: Option<u16>, refusal: &[u8]) -> Option<()> {
    let mut length = [0; 4];
    client.read_exact(&mut length).ok()?;
    let mut rest = vec![0; usize::try_from(u32::from_be_bytes(length)).ok()? - 4];
    client.read_exact(&mut rest).ok()?;
    let has_options = rest.windows(9).any(|part| part == b"\0options\0");
    let Some(server) = server.filter(|_| !has_options) else {
        return client.write_all(refusal).ok();
    };
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, server)).ok()?;
    server.write_all(&[&length[..], &rest].concat()).ok()?;
    let (mut from, mut to) = (client.try_clone().ok()?, server.try_clone().ok()?);
    thread::spawn(move || {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
    let _ = std::io::copy(&mut server, &mut client);
    client.shutdown(Shutdown::Both).ok()
}
