//! Reading and swapping fenced values, each of which has a separate record.

use std::sync::Arc;
use std::time::SystemTime;

use lock_core::backend::{Effect, Ttl, ValueWrite};
use lock_core::{FencedValue, LockKey, Result, ValueSnapshot, ValueVersion};
use tokio::time::{Instant, sleep};

use crate::contract::name;
use crate::contract::register::Register;
use crate::contract::time::Time;
use crate::ops::race::Priority;
use crate::ops::sweeper::Sweeper;
use crate::record::value_record::ValueRecord;

/// A key's value, with the version of its record and the time of the read. An expired value still
/// has a record.
type Current<V> = (Option<V>, Option<FencedValue>, Time);

async fn load<R: Register>(register: &R, name: &str, key: &LockKey) -> Result<Current<R::Version>> {
    let found = register.read(name).await?;
    let Some((version, bytes)) = found.record else { return Ok((None, None, found.time)) };
    Ok((Some(version), ValueRecord::decode(&bytes)?.value(key, &found.time)?, found.time))
}

pub(crate) async fn read<R: Register>(register: &R, key: &LockKey) -> Result<ValueSnapshot> {
    let name = name::of_value(register, key.as_str());
    let loaded = load(register, &name, key).await;
    let (_, value, time) = loaded.map_err(|error| error.with_effect(Effect::NotApplied))?;
    Ok(ValueSnapshot::new(value, SystemTime::UNIX_EPOCH.checked_add(time.day())))
}

pub(crate) async fn swap<R: Register>(
    register: &Arc<R>,
    sweeper: &Sweeper,
    key: &LockKey,
    expected: Option<ValueVersion>,
    new: &FencedValue,
    ttl: Ttl,
) -> Result<ValueWrite> {
    let limits = register.limits();
    let name = name::of_value(register, key.as_str());
    let mut races = 0;

    loop {
        let started = Instant::now();
        // A driver that sends a write twice can report a lost race although the first copy won.
        let effect = if races == 0 { Effect::NotApplied } else { Effect::Unknown };
        let loaded = load(&**register, &name, key).await;
        let (version, value, time) = loaded.map_err(|error| error.with_effect(effect))?;

        match value.map(|value| value.version) {
            stored if stored == Some(new.version) => return Ok(ValueWrite::Written),
            stored if stored != expected => return Ok(ValueWrite::Conflict),
            _ => {}
        }

        let record = ValueRecord::encode(key, new, ttl, &time, limits.record())?;
        if register.swap(&name, version.as_ref(), record.as_write()).await? {
            if version.is_none() {
                sweeper.record_created(register, &name);
            }
            return Ok(ValueWrite::Written);
        }

        // This need not be a conflict: a sweep may have deleted the record of an expired value, or
        // a copy of this request may have won.
        sleep(Priority::Holder.backoff(races, started.elapsed())).await;
        races += 1;
    }
}
