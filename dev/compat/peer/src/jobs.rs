//! Competes with other processes for the occurrences of a `Job` and the keys of a `Once`.

use std::time::{Duration, Instant, SystemTime};

use lock_core::LockClient;
use lock_recipes::{Job, Occurrence, Once};

use crate::Result;
use crate::room::{HOLD, Room, TIMEOUT};

const PERIOD: Duration = Duration::from_millis(100);

/// Tries `count` occurrences from `start` on, and prints a line for each run that it wins.
pub(crate) async fn run(client: &LockClient, room: &Room, start: SystemTime, count: u32) -> Result {
    let job = Job::builder(client, "rolling/job").build()?;
    let once = Once::new(client, "rolling/once", Duration::from_hours(1))?;
    for number in 0..count {
        // All processes wake at the same instant, as replicas on one schedule do.
        let due = start + PERIOD * number;
        tokio::time::sleep(due.duration_since(SystemTime::now()).unwrap_or_default()).await;
        // On a slow machine, one peer would otherwise run ahead and never meet the others.
        let deadline = Instant::now() + TIMEOUT;
        while !room.reach(&number.to_string())? {
            if Instant::now() > deadline {
                return Err(format!("another peer never reached occurrence {number}").into());
            }
            tokio::time::sleep(HOLD).await;
        }
        let job = job.run(Occurrence::at(due), async |lease| {
            let _inside = room.write(&lease)?;
            tokio::time::sleep(HOLD).await;
            println!("job {number}");
            Result::Ok(())
        });
        let once = once.run(number.to_string(), async |_| {
            tokio::time::sleep(HOLD).await;
            println!("once {number}");
            Result::Ok(())
        });
        let _ = tokio::try_join!(job, once)?;
    }
    Ok(())
}
