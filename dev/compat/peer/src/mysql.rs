//! Fenced transactions on MariaDB and MySQL.

use lock_mysql::mysql_async::{Conn, TxOpts};

use crate::Result;
use crate::resources::Access;

pub(crate) async fn fence(Access { url, resource, token, is_reader }: Access) -> Result<bool> {
    let mut connection = Conn::from_url(url).await?;
    let mut transaction = connection.start_transaction(TxOpts::default()).await?;
    let fenced = match is_reader {
        true => lock_mysql::fence_reader(&mut transaction, &resource, token).await,
        false => lock_mysql::fence(&mut transaction, &resource, token).await,
    };
    match fenced {
        Ok(()) => Ok(transaction.commit().await.map(|()| true)?),
        Err(error) if error.is_lost() => Ok(transaction.rollback().await.map(|()| false)?),
        Err(error) => Err(error.into()),
    }
}
