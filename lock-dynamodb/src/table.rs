//! The table: its keys, and whether it is safe for locks.

use std::collections::HashMap;

use aws_sdk_dynamodb::types::{
    AttributeValue, KeyType, MultiRegionConsistency, ScalarAttributeType, TableDescription,
    TableStatus,
};
use lock_core::connection::wrong_protocol;
use lock_core::{Error, ErrorKind, Result};

use crate::api::{Api, Reply};
use crate::config::DynamoDbConfig;

/// The attribute with an item's record.
pub(crate) const RECORD: &str = "leasehold_record";

/// The attribute with the nonce of an item's last write.
pub(crate) const VERSION: &str = "leasehold_version";

/// The value of the sort key, in a table that has one.
const SORT_VALUE: &str = "leasehold";

pub(crate) type Item = HashMap<String, AttributeValue>;

#[derive(Debug)]
pub(crate) struct Table {
    /// Tells tables apart, including one that has been deleted and created again.
    pub(crate) id: String,
    pub(crate) partition_key: String,
    pub(crate) sort_key: Option<String>,
    /// The other regions that have a copy.
    pub(crate) replicas: Vec<String>,
    /// Whether a write in another region can go unnoticed.
    pub(crate) is_eventually_consistent: bool,
}

impl Table {
    /// Asks DynamoDB about the table.
    pub(crate) async fn describe(api: &Api, config: &DynamoDbConfig) -> Result<Reply<Self>> {
        let request = api.client.describe_table().table_name(&config.table);
        let send = |overrides| request.clone().customize().config_override(overrides).send();
        let Reply { output, time } = api.call("DescribeTable", send).await?;
        let description = output.table.ok_or_else(|| wrong_protocol("DynamoDB"))?;
        Ok(Reply { output: Self::new(&description, config, api)?, time })
    }

    fn new(description: &TableDescription, config: &DynamoDbConfig, api: &Api) -> Result<Self> {
        let place = &api.place;
        if description.table_status() == Some(&TableStatus::Creating) {
            let message = format!("{place} is still being created");
            return Err(Error::new(ErrorKind::Unavailable, message));
        }

        // A global table can list its own region, even if it has no other.
        let regions = description.replicas().iter().map(|replica| replica.region_name());
        let others = regions.filter(|region| region.is_none() || *region != api.region());
        let replicas = Vec::from_iter(others.map(|region| region.unwrap_or("?").to_owned()));
        let is_global =
            !replicas.is_empty() || description.global_table_version() == Some("2017.11.29");
        let is_strong =
            description.multi_region_consistency() == Some(&MultiRegionConsistency::Strong);

        let key_name = |kind: KeyType| {
            let key = description.key_schema().iter().find(|key| key.key_type == kind);
            key.map(|key| key.attribute_name.clone())
        };
        let id = [description.table_arn(), description.table_id()].map(Option::unwrap_or_default);
        let table = Self {
            id: id.join(" "),
            partition_key: key_name(KeyType::Hash).ok_or_else(|| wrong_protocol("DynamoDB"))?,
            sort_key: key_name(KeyType::Range),
            replicas,
            is_eventually_consistent: is_global && !is_strong,
        };
        table.check_attributes(description, &config.ttl_attribute, place).map(|()| table)
    }

    /// Checks the attributes that are keys of the table or of an index.
    fn check_attributes(&self, table: &TableDescription, ttl: &str, place: &str) -> Result<()> {
        for attribute in table.attribute_definitions() {
            let name = attribute.attribute_name();
            let is_key = self.keys().any(|key| key == name);
            let is_string = attribute.attribute_type == ScalarAttributeType::S;
            let is_number = attribute.attribute_type == ScalarAttributeType::N;

            let problem = match name {
                _ if is_key && !is_string => "is not a string; use a table whose keys are strings",
                RECORD | VERSION => "has a name that leasehold needs; use another table",
                _ if name == ttl && !is_number => {
                    "is also where the expiry would go; set `ttl_attribute` to another name"
                }
                _ => continue,
            };
            return Err(Error::misconfigured(format!("the key `{name}` of {place} {problem}")));
        }
        Ok(())
    }

    /// Returns the names of the partition key and any sort key.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &String> {
        [&self.partition_key].into_iter().chain(&self.sort_key)
    }

    /// Returns the primary key of a record's item.
    pub(crate) fn key_of(&self, name: &str) -> Item {
        let values = [name, SORT_VALUE].map(|value| AttributeValue::S(value.to_owned()));
        self.keys().cloned().zip(values).collect()
    }
}

/// Returns the error for a table in which each region could grant the same lock.
pub(crate) fn replicated(place: &str) -> Error {
    Error::misconfigured(format!(
        "{place} is an eventually consistent global table, so each region could grant the same \
         lock; use a table without replicas or with strong consistency, or give every client the \
         same `region` and `allow_replicas=on`"
    ))
}
