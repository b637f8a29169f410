//! The checks of `lockctl doctor`: the table's replicas and its time to live.

use async_trait::async_trait;
use aws_sdk_dynamodb::types::TimeToLiveStatus::{Disabled, Disabling, Enabled, Enabling};
use lock_core::Result;
use lock_core::backend::{Examine, Finding};

use crate::api::Failure;
use crate::error::Refusal;
use crate::register::Items;
use crate::table::Table;

#[async_trait]
impl Examine for Items {
    async fn examine(&self) -> Result<Vec<Finding>> {
        // Replicas may have been added since this provider connected.
        let table = Table::describe(&self.api, &self.config).await?.output;
        let keys = Vec::from_iter(table.keys().map(String::as_str)).join("` and `");
        let mut findings = vec![Finding::fine(format!("{} is keyed by `{keys}`", self.api.place))];

        if table.is_eventually_consistent {
            findings.push(Finding::problem(
                "the table is an eventually consistent global table",
                "Clients in different regions do not exclude each other, and a failover to another \
                 region can grant a lock twice. Use one region only.",
            ));
        } else if !table.replicas.is_empty() {
            findings.push(Finding::fine(format!(
                "the table has strongly consistent replicas in {}; such a table has no time to \
                 live, so idle items stay",
                table.replicas.join(", ")
            )));
            return Ok(findings);
        }

        findings.push(self.examine_time_to_live().await?);
        Ok(findings)
    }
}

impl Items {
    async fn examine_time_to_live(&self) -> Result<Finding> {
        let request = self.api.client.describe_time_to_live().table_name(&self.config.table);
        let send = |overrides| request.clone().customize().config_override(overrides).send();
        let description = match self.api.call("DescribeTimeToLive", send).await {
            Ok(reply) => reply.output.time_to_live_description,
            Err(Failure { refusal: Some(Refusal::Permission), .. }) => {
                return Ok(unknown("this user lacks `dynamodb:DescribeTimeToLive`"));
            }
            Err(Failure { refusal: Some(Refusal::Unsupported | Refusal::Invalid), .. }) => None,
            Err(failure) => return Err(failure.error),
        };

        let status = description.as_ref().and_then(|setting| setting.time_to_live_status());
        let name = description.as_ref().and_then(|setting| setting.attribute_name());
        let ours = &self.config.ttl_attribute;
        Ok(match (status, name) {
            (Some(Enabled | Enabling), Some(name)) if name == ours => {
                Finding::fine(format!("time to live deletes idle items, by `{name}`"))
            }
            (Some(Enabled | Enabling), Some(name)) => Finding::problem(
                format!("the table's time to live uses `{name}`, but leasehold writes `{ours}`"),
                format!(
                    "Locks work, but idle items are never deleted. Set `ttl_attribute={name}`."
                ),
            ),
            (Some(Disabled | Disabling), _) => Finding::problem(
                "the table's time to live is off",
                format!("Locks work, but idle items are never deleted. Turn it on for `{ours}`."),
            ),
            _ => unknown("the server did not report it"),
        })
    }
}

fn unknown(reason: &str) -> Finding {
    Finding::unknown(format!(
        "the table's time to live is unknown, because {reason}; check it in the console, or with \
         `aws dynamodb describe-time-to-live`"
    ))
}
