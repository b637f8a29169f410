//! Renews many leases with one read and one write (guarantee T3).
//!
//! A batch is never retried. If it loses a race, its claims are renewed individually.

use std::collections::BTreeMap;

use lock_core::Result;
use lock_core::backend::{Claim, Effect, Grant, Renewal};

use crate::name::name;
use crate::record::Record;
use crate::register::{Register, Replacement};

pub(crate) async fn renew<R: Register>(
    register: &R,
    claims: &[Claim],
) -> Result<Vec<Option<Grant>>> {
    let (limits, mut grants) = (register.limits(), vec![None; claims.len()]);
    let Some(batches) = register.as_batches() else { return Ok(grants) };
    // Readers and permits of one key share a record, and therefore a write.
    let mut indexes = BTreeMap::<_, Vec<_>>::new();
    for (index, claim) in claims.iter().enumerate() {
        indexes.entry(name(claim.key().as_str(), limits.name())).or_default().push(index);
    }
    let names: Vec<_> = indexes.keys().map(String::as_str).collect();
    let found = batches.read_all(&names).await;
    let found = found.map_err(|error| error.with_effect(Effect::NotApplied))?;

    // The store accepts a request with one maximum-size record, so cap the total at that size.
    let (mut replacements, mut room) = (Vec::new(), limits.record());
    for ((name, indexes), found) in indexes.into_iter().zip(found) {
        let Some((version, bytes)) = found.record else { continue };
        let Ok(mut record) = Record::decode(claims[indexes[0]].key(), &bytes) else { continue };
        let renew = |index: usize| match record
            .renew(&claims[index], claims[index].ttl(), &found.time)
            .result
        {
            Renewal::Renewed(grant) => Some((index, grant)),
            Renewal::Lost => None,
        };
        let renewed: Vec<_> = indexes.into_iter().filter_map(renew).collect();
        if !renewed.is_empty()
            && let Ok(new) = record.seal(room, &found.time)
        {
            room = room.saturating_sub(new.as_write().record.len());
            replacements.push(Replacement::new(name, version, new));
            renewed.into_iter().for_each(|(index, grant)| grants[index] = Some(grant));
        }
    }
    let unknown = |error: lock_core::Error| error.with_effect(Effect::Unknown);
    if !replacements.is_empty() && !batches.swap_all(replacements).await.map_err(unknown)? {
        grants.fill(None);
    }
    Ok(grants)
}
