//! An empty store of each kind.

use lock_harness::{azurite, dynamodb, etcd, minio, mysql, postgres, redis};
use tempfile::TempDir;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Redis,
    Postgres,
    Mysql,
    Sqlite,
    Etcd,
    DynamoDb,
    S3,
    Azure,
}

pub(crate) enum Store {
    Redis(redis::Server),
    Postgres(postgres::Server),
    Mysql(mysql::Server),
    Sqlite(TempDir),
    Etcd(etcd::Cluster),
    DynamoDb(dynamodb::Server),
    S3(minio::Server),
    Azure(azurite::Server),
}

impl Store {
    pub(crate) fn start(kind: Kind) -> Self {
        match kind {
            Kind::Redis => Self::Redis(redis::Server::start()),
            Kind::Postgres => Self::Postgres(postgres::Server::start()),
            Kind::Mysql => Self::Mysql(mysql::Server::start()),
            Kind::Sqlite => Self::Sqlite(lock_harness::directory()),
            Kind::Etcd => Self::Etcd(etcd::Cluster::single(&[])),
            Kind::DynamoDb => Self::DynamoDb(dynamodb::Server::start()),
            Kind::S3 => Self::S3(minio::Server::start()),
            Kind::Azure => Self::Azure(azurite::Server::start()),
        }
    }

    /// Returns a URL with which the first version creates the schema and later ones upgrade it.
    pub(crate) fn url(&self) -> String {
        match self {
            Self::Redis(server) => server.url(),
            Self::Postgres(server) => server.url() + "?migrate=on",
            Self::Mysql(server) => server.url() + "?migrate=on",
            Self::Sqlite(dir) => format!("sqlite://{}/locks.db", dir.path().display()),
            Self::Etcd(cluster) => cluster.url(),
            Self::DynamoDb(server) => server.url(),
            Self::S3(server) => minio::url("locks/app", server.port),
            Self::Azure(server) => azurite::url("locks/app", server.port),
        }
    }

    /// Returns the URL with the option `queue`, for MariaDB and SQLite.
    pub(crate) fn url_with_queue(&self, value: &str) -> String {
        let url = self.url();
        format!("{url}{}queue={value}", if url.contains('?') { '&' } else { '?' })
    }

    pub(crate) fn has_queue(&self) -> bool {
        !matches!(self, Self::DynamoDb(_) | Self::S3(_) | Self::Azure(_))
    }
}
