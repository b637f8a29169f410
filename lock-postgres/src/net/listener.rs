//! The built-in driver's listening connection.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use lock_core::Result;
use lock_core::connection::timed_out;
use tokio::time::{sleep, timeout};
use tokio_postgres::{AsyncMessage, Client};

use crate::error::translate;
use crate::net::dial::Dialer;
use crate::net::waiters::{HEARTBEAT, Inbox, Listen, RANDOM_NUMBER, listen_sql};

#[async_trait]
impl Listen for Dialer {
    async fn listen(&self, inbox: Inbox) -> Result<(i64, Box<dyn Send>)> {
        let (client, mut messages) = self.open().await?;
        let client = Arc::new(client);

        // The task gets a weak reference, so that dropping the client closes the connection.
        let watched = Arc::downgrade(&client);
        tokio::spawn(async move {
            let receive = async {
                while let Some(message) = messages.next().await {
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

        let subscribe = async {
            let number = client.query_typed_one(RANDOM_NUMBER, &[]).await?.try_get(0)?;
            client.batch_execute(&listen_sql(number)).await.map(|()| number)
        };
        let number = timeout(self.timeout(), subscribe).await.map_err(|_| timed_out())?;
        Ok((number.map_err(translate)?, Box::new(client)))
    }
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
