//! A worker pauses until its lease has expired. When it resumes, the database rejects its payment.
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@localhost/postgres cargo run -p lock-postgres --example ledger
//! ```

#![allow(clippy::print_stdout, reason = "an example talks to its reader")]

use std::error::Error;
use std::time::Duration;

use lock_core::{LockClient, LockGuard};
use lock_postgres::tokio_postgres::{Client, Config, NoTls};
use lock_postgres::{PostgresConfig, PostgresProvider, fence};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL to a database")?;
    run(url.parse()?).await
}

/// Pays one invoice in a database, with two workers.
pub(crate) async fn run(database: Config) -> Result<(), Box<dyn Error>> {
    let (mut db, connection) = database.connect(NoTls).await?;
    tokio::spawn(connection);
    db.batch_execute("CREATE TABLE IF NOT EXISTS payments (invoice int, paid_by text)").await?;
    let config = PostgresConfig::new(database).migrate(true);
    let locks = LockClient::new(PostgresProvider::connect(config).await?);

    // A paused process renews nothing.
    let unrenewed = locks.lock("invoice/42").ttl(Duration::from_secs(1)).no_renewal();
    let paused = unrenewed.acquire().await?;
    println!("worker 1 has the lock for a second, and is paused");
    let next = locks.lock("invoice/42").acquire().await?; // waits until the lease has expired
    pay(&mut db, &next, "worker 2").await?;
    println!("worker 2 has paid");

    match pay(&mut db, &paused, "worker 1").await {
        Ok(()) => return Err("worker 1 was not rejected".into()),
        Err(error) => println!("worker 1 wakes up and is rejected: {error}"),
    }
    next.release().await?;
    Ok(())
}

/// Pays the invoice unless it is already paid. This is checked after `fence`, because an earlier
/// holder can write until then.
async fn pay(db: &mut Client, guard: &LockGuard, who: &str) -> Result<(), Box<dyn Error>> {
    let token = guard.fencing_token().ok_or("this store has no fencing")?;
    let transaction = db.transaction().await?;
    fence(&transaction, "invoice/42", token).await?;
    let paid = transaction.query("SELECT 1 FROM payments WHERE invoice = 42", &[]).await?;
    if paid.is_empty() {
        transaction.execute("INSERT INTO payments VALUES (42, $1)", &[&who]).await?;
    }
    transaction.commit().await?;
    Ok(())
}
