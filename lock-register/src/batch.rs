//! Renews many leases with one read and one write (law T3).
//!
//! A batch is never tried again. If another writer was faster, each claim is renewed alone.

use std::collections::BTreeMap;

use lock_core::Result;
use lock_core::backend::{Claim, Effect, Grant, Renewal};

use crate::lock::seal;
use crate::name::name;
use crate::record::Record;
use crate::register::{Register, Replacement};

pub(crate) async fn renew<R: Register>(
    register: &R,
    claims: &[Claim],
) -> Result<Vec<Option<Grant>>> {
    let (limits, mut grants) = (register.limits(), vec![None; claims.len()]);
    let Some(batches) = register.as_batches() else { return Ok(grants) };
    // Readers and permits of one key share a record, and so a write.
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for (place, claim) in claims.iter().enumerate() {
        places.entry(name(claim.key().as_str(), limits.name())).or_default().push(place);
    }
    let names: Vec<_> = places.keys().map(String::as_str).collect();
    let found = batches.read_all(&names).await;
    let found = found.map_err(|error| error.with_effect(Effect::NotApplied))?;

    // The store accepts a request with its largest record. All records together are no larger.
    let (mut replacements, mut room) = (Vec::new(), limits.record());
    for ((name, places), found) in places.into_iter().zip(found) {
        let Some((version, bytes)) = found.record else { continue };
        let Ok(mut record) = Record::read(claims[places[0]].key(), &bytes) else { continue };
        let renew = |place: usize| match record
            .renew(&claims[place], claims[place].ttl(), &found.time)
            .answer
        {
            Renewal::Renewed(grant) => Some((place, grant)),
            Renewal::Lost => None,
        };
        let renewed: Vec<_> = places.into_iter().filter_map(renew).collect();
        if !renewed.is_empty()
            && let Ok(new) = seal(record, room, &found.time)
        {
            room = room.saturating_sub(new.as_write().record.len());
            replacements.push(Replacement::new(name, version, new));
            renewed.into_iter().for_each(|(place, grant)| grants[place] = Some(grant));
        }
    }
    let unknown = |error: lock_core::Error| error.with_effect(Effect::Unknown);
    if !replacements.is_empty() && !batches.swap_all(replacements).await.map_err(unknown)? {
        grants.fill(None);
    }
    Ok(grants)
}
