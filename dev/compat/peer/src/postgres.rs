//! Fenced transactions on PostgreSQL.

use lock_postgres::tokio_postgres::{NoTls, connect};

use crate::Result;
use crate::resources::Access;

pub(crate) async fn fence(Access { url, resource, token, is_reader }: Access) -> Result<bool> {
    let (mut client, connection) = connect(&url, NoTls).await?;
    tokio::spawn(connection);
    let transaction = client.transaction().await?;
    let fenced = match is_reader {
        true => lock_postgres::fence_reader(&transaction, &resource, token).await,
        false => lock_postgres::fence(&transaction, &resource, token).await,
    };
    match fenced {
        Ok(()) => Ok(transaction.commit().await.map(|()| true)?),
        Err(error) if error.is_lost() => Ok(transaction.rollback().await.map(|()| false)?),
        Err(error) => Err(error.into()),
    }
}
