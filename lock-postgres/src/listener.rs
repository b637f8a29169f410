//! The built-in driver's listening connection.

use std::future::poll_fn;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use lock_core::Result;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket};

use crate::config::{Certificates, PostgresConfig};
use crate::dial::{connect_timeout, dial};
use crate::error::{too_slow, translate, translate_connecting};
use crate::tls::tls;
use crate::waiters::{HEARTBEAT, Inbox, Listen, RANDOM_NUMBER, listen_sql};

/// Where and how to open a listening connection.
pub(crate) struct NativeListener {
    server: Config,
    certificates: Certificates,
}

impl NativeListener {
    pub(crate) fn new(server: Config, config: &PostgresConfig) -> Self {
        Self { server, certificates: config.certificates.clone() }
    }

    async fn open(&self, inbox: Inbox) -> Result<(i64, Box<dyn Send>)> {
        match self.server.get_ssl_mode() {
            SslMode::Require => listen(&self.server, tls(&self.certificates)?, inbox).await,
            _ => listen(&self.server, NoTls, inbox).await,
        }
    }
}

#[async_trait]
impl Listen for NativeListener {
    async fn listen(&self, inbox: Inbox) -> Result<(i64, Box<dyn Send>)> {
        timeout(connect_timeout(&self.server), self.open(inbox)).await.map_err(|_| too_slow())?
    }
}

/// Opens a connection that listens on its own channel.
async fn listen<T>(server: &Config, tls: T, inbox: Inbox) -> Result<(i64, Box<dyn Send>)>
where
    T: MakeTlsConnect<Socket>,
    T::Stream: Send + 'static,
{
    let (client, mut connection) = dial(server, tls).await.map_err(translate_connecting)?;
    let client = Arc::new(client);
    let watched = Arc::downgrade(&client);
    tokio::spawn(async move {
        let receive = async {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await
            {
                if let AsyncMessage::Notification(message) = message {
                    inbox.notify(message.payload());
                }
            }
        };
        tokio::select! {
            biased;
            () = receive => {}
            () = wait_for_silence(&inbox, watched) => {}
        }
    });
    let number = client.query_typed_one(RANDOM_NUMBER, &[]).await.map_err(translate)?;
    let number = number.try_get(0).map_err(translate)?;
    client.batch_execute(&listen_sql(number)).await.map_err(translate)?;
    Ok((number, Box::new(client)))
}

/// Returns once the connection has gone silent while a waiter relies on it.
async fn wait_for_silence(inbox: &Inbox, client: Weak<Client>) {
    loop {
        sleep(HEARTBEAT).await;
        if inbox.has_waiters()
            && let Some(client) = client.upgrade()
            && timeout(HEARTBEAT, client.check_connection()).await.is_err()
        {
            return;
        }
    }
}
