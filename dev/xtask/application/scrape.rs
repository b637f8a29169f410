// The rest of a program that starts with the example in `docs/operations.md`, which defines
// `observed`. It takes a lock, scrapes its own exporter, and prints the response.

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let locks = observed(leasehold::memory::MemoryProvider::new(), address)?;
    let guard = locks.lock("report").acquire().await?;
    locks.flush().await;

    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(std::time::Duration::from_secs(60)))?;
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    print!("{response}");

    Ok(guard.release().await?)
}
