//! The in-flight and waiting requests of one shard, and the rules for admitting them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use foldhash::HashMap;
use tokio::sync::oneshot;

use super::Priority;
use crate::clock::Moment;
use crate::value::Ttl;

/// A request still in flight after this many timeouts belongs to a task that is not being polled,
/// so its slot is given to another request.
pub(super) const ABANDON_AFTER_TIMEOUTS: u32 = 3;

/// The timeout by which a lingering renewal counts as abandoned. None is awaited beyond a minute.
pub(super) const LINGERING_TIMEOUT: Duration = Duration::from_secs(20);

/// After one renewal for each slot, but at least this many, one other request gets its turn.
/// Holders that cannot finish their work or release would otherwise keep the renewals coming for
/// ever.
const MIN_OVERTAKING: usize = 8;

/// After this many rounds of renewals without a sign of one that hangs, a backlog of them gets the
/// last slot too. The store is merely slow, and they need every slot.
const STEADY_ROUNDS: usize = 3;

/// The size of a full batch of acquisitions and releases. With larger ones, the client and the
/// store would take turns instead of working in parallel.
pub(crate) const FULL_BATCH: usize = 32;

/// The most callers that share a slot.
const MAX_SHARERS: usize = 64;

/// A set of requests that tend to hang together, and so may use only part of the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    /// The renewals of the key with this hash.
    Renewals(u64),
    /// The releases of the key with this hash.
    Releases(u64),
    /// The other requests for the key with this hash.
    Others(u64),
    /// Requests whose previous try failed, and renewals that are lingering. This lane contains the
    /// damage when many keys are stuck.
    Retries,
    /// The renewals of leases whose TTL in milliseconds has this logarithm. Many keys can begin to
    /// hang at once, before any of their renewals is a retry.
    Leases(u32),
}

/// What decides when a request is admitted.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) priority: Priority,
    pub(super) is_batch: bool,
    /// A renewal that has timed out, but whose response is still awaited.
    pub(super) is_lingering: bool,
    /// How many callers have this slot because they share a write, or zero if it cannot be shared.
    pub(super) sharers: usize,
    /// Zero for renewals, which no backlog of other operations may hold up.
    pub(super) operations: usize,
    pub(super) lanes: [Option<Lane>; 3],
    pub(super) timeout: Duration,
    /// The TTL of the lock, for a renewal.
    pub(super) ttl: Option<Ttl>,
    /// When the caller started waiting for an earlier request for the same key, if it did.
    pub(super) since: Option<Moment>,
    /// When the request got its slot.
    pub(super) admitted: Moment,
}

impl Request {
    /// Returns the time by which the request would have timed out, if it were being polled.
    fn overdue_at(&self) -> Moment {
        self.admitted.after(self.timeout).after(self.timeout / 8)
    }

    fn lease_class(&self) -> Option<u32> {
        match self.lanes {
            [.., Some(Lane::Leases(class))] => Some(class),
            _ => None,
        }
    }
}

/// An in-flight request: the time at which it counts as abandoned, and its sequence number.
pub(super) type SlotId = (Moment, u64);

/// A waiting request: its priority and its sequence number.
pub(super) type Position = (Priority, u64);

/// A slot, and the time of the last response to the requests that it had to wait for.
pub(super) type Admission = (SlotId, Moment);

#[derive(Default)]
struct Backlog {
    waiting: BTreeMap<Position, (Request, oneshot::Sender<Admission>)>,
    /// When the store last responded to one of the requests that this queue waits for.
    last_response: Moment,
    /// How many of those requests in a row got a response.
    responses: usize,
}

/// A lane that has requests in flight.
struct Usage {
    in_flight: usize,
    /// When the lane last got a response, or else when the wait for one began.
    last_response: Moment,
}

pub(super) struct Shard {
    max: usize,
    /// Sorted by id. Requests are mostly added at the back, and removed at the front.
    in_flight: VecDeque<(SlotId, Request)>,
    /// How many operations those requests have.
    operations: usize,
    /// How many of the requests are neither renewals nor releases.
    others: usize,
    /// How many renewals in a row have been admitted while another request was waiting.
    overtaken: usize,
    usage: HashMap<Lane, Usage>,
    /// The requests that wait for a slot.
    queue: Backlog,
    /// The requests that wait for room in a lane. They never delay the requests in other lanes.
    blocked: HashMap<Lane, Backlog>,
    /// The sequence number of the latest request.
    last: u64,
    /// When requests were last considered for admission.
    now: Moment,
}

impl Shard {
    pub(super) fn new(max: usize) -> Self {
        Self {
            max,
            in_flight: VecDeque::new(),
            operations: 0,
            others: 0,
            overtaken: 0,
            usage: HashMap::default(),
            queue: Backlog::default(),
            blocked: HashMap::default(),
            last: 0,
            now: Moment::NEVER,
        }
    }

    /// Takes a slot if the request does not have to wait.
    pub(super) fn try_enter(&mut self, request: Request, now: Moment) -> Option<Admission> {
        self.now = now;
        let is_free = self.queue.waiting.is_empty()
            && self.has_room(request)
            && self.full_lane(request).is_none();
        is_free.then(|| (self.begin(request, now), self.queue.last_response))
    }

    /// Queues a request, which is admitted immediately if possible.
    pub(super) fn enqueue(
        &mut self,
        request: Request,
        admitted: oneshot::Sender<Admission>,
        now: Moment,
    ) -> Position {
        self.last += 1;
        let position = (request.priority, self.last);
        self.queue.waiting.insert(position, (request, admitted));
        self.admit(now);
        position
    }

    /// Removes a waiting request.
    pub(super) fn cancel(&mut self, position: Position) {
        self.queue.waiting.remove(&position);
        self.blocked.retain(|_, queue| {
            queue.waiting.remove(&position);
            !queue.waiting.is_empty()
        });
    }

    /// Returns when the store last responded to a request that this one is waiting for.
    pub(super) fn last_response(&self, position: Position) -> Moment {
        let lane = self.blocked.values().find(|queue| queue.waiting.contains_key(&position));
        lane.unwrap_or(&self.queue).last_response
    }

    /// Frees a slot. Returns whether a renewal or a batch was admitted in its place.
    pub(super) fn leave(&mut self, id: SlotId, responded: bool, now: Moment) -> bool {
        let has_overtaken = !self.blocked.is_empty() && self.has_overtaken_a_renewal(id, now);
        for lane in self.give_back(id).iter().flatten() {
            if let Some(queue) = self.blocked.get_mut(lane) {
                let counts = responded && !(has_overtaken && matches!(lane, Lane::Leases(_)));
                queue.responses = if counts { queue.responses + 1 } else { 0 };
            }
            if let Some(usage) = self.usage.get_mut(lane).filter(|_| responded) {
                usage.last_response = now;
            }
        }

        if responded {
            self.queue.last_response = now;
            // A lane that has room got this response, or is only waiting for a slot.
            if !self.blocked.is_empty() {
                let open: Vec<_> = self.open_lanes().map(|(lane, _)| lane).collect();
                for lane in open {
                    self.blocked.entry(lane).and_modify(|queue| queue.last_response = now);
                }
            }
        }

        self.admit(now)
    }

    /// Returns whether a renewal has been in flight for more than twice as long as this request.
    fn has_overtaken_a_renewal(&self, id: SlotId, now: Moment) -> bool {
        let Some(index) = self.find(id) else { return false };
        let limit = now.since(self.in_flight[index].1.admitted).saturating_mul(2);
        let mut renewals = self.in_flight.iter().filter(|(_, one)| one.lease_class().is_some());
        renewals.any(|(_, one)| now.since(one.admitted) > limit)
    }

    /// Admits waiting requests in order of priority, passing over those whose lane is full.
    /// Returns whether one of them was a renewal or a batch.
    pub(super) fn admit(&mut self, now: Moment) -> bool {
        self.now = now;

        // Reclaim the slots of requests that are no longer being polled.
        while let Some(&(id @ (abandoned, _), _)) = self.in_flight.front()
            && abandoned <= now
        {
            self.end(id);
        }

        // A renewal cannot wait for that, and a request that has timed out needs no slot.
        let mut is_urgent = self.admit_in_order(now);
        while self.reclaims_at().is_some_and(|at| at <= now)
            && self.has_waiting_renewal()
            && let Some(&(id, _)) = self.in_flight.front()
        {
            self.end(id);
            is_urgent |= self.admit_in_order(now);
        }
        is_urgent
    }

    /// Returns when a waiting renewal may next take the slot of a request that is not being polled.
    pub(super) fn reclaims_at(&self) -> Option<Moment> {
        let (_, first) = self.in_flight.front()?;
        (!first.is_lingering).then(|| first.overdue_at())
    }

    fn has_waiting_renewal(&self) -> bool {
        let queues = self.blocked.values().chain([&self.queue]);
        let mut heads = queues.filter_map(|queue| queue.waiting.keys().next());
        heads.any(|(priority, _)| matches!(priority, Priority::Renewal(_)))
    }

    fn admit_in_order(&mut self, now: Moment) -> bool {
        let mut is_urgent = false;
        while let Some((from, position, request)) = self.next() {
            let full = self.full_lane(request);
            if full.is_none() && !self.has_room(request) {
                break;
            }
            let Some((admitted, last_response)) = self.take(from, position) else { break };

            // A request whose lane is full moves aside, so that it delays no other.
            if let Some(lane) = full {
                let last_response = self.usage.get(&lane).map_or(now, |usage| usage.last_response);
                let new = || Backlog { last_response, ..Backlog::default() };
                let queue = self.blocked.entry(lane).or_insert_with(new);
                queue.waiting.insert(position, (request, admitted));
                continue;
            }

            let id = self.begin(request, now);
            if admitted.send((id, last_response)).is_ok() {
                is_urgent |= request.is_batch || matches!(request.priority, Priority::Renewal(_));
            } else {
                self.give_back(id); // the caller has left
            }
        }
        is_urgent
    }

    /// Iterates over the lanes that have room for their first waiting request.
    fn open_lanes(&self) -> impl Iterator<Item = (Lane, &Backlog)> {
        let lanes = self.blocked.iter().map(|(lane, queue)| (*lane, queue));
        lanes.filter(|(lane, queue)| {
            queue.waiting.values().next().is_some_and(|(first, _)| !self.is_full(*lane, *first))
        })
    }

    /// Finds the first waiting request, ignoring the queues of full lanes.
    fn next(&self) -> Option<(Option<Lane>, Position, Request)> {
        if self.overtaken >= MIN_OVERTAKING.max(self.max)
            && let Some((position, request)) = self.first_overtaken()
            && (self.others == 0 || request.priority == Priority::Release)
        {
            return Some((None, position, request));
        }

        let queues =
            self.open_lanes().map(|(lane, queue)| (Some(lane), queue)).chain([(None, &self.queue)]);
        let heads = queues.filter_map(|(lane, queue)| {
            let (position, (request, _)) = queue.waiting.first_key_value()?;
            Some((lane, *position, *request))
        });
        heads.min_by_key(|(_, position, _)| *position)
    }

    /// Finds the first waiting request that is not a renewal.
    fn first_overtaken(&self) -> Option<(Position, Request)> {
        let mut others = self.queue.waiting.range((Priority::Release, 0)..);
        others.next().map(|(position, (request, _))| (*position, *request))
    }

    /// Removes a request from a lane's queue, or from the main queue if `from` is `None`.
    fn take(
        &mut self,
        from: Option<Lane>,
        position: Position,
    ) -> Option<(oneshot::Sender<Admission>, Moment)> {
        let queue = from.map_or(Some(&mut self.queue), |lane| self.blocked.get_mut(&lane))?;
        let (_, admitted) = queue.waiting.remove(&position)?;
        let last_response = queue.last_response;
        if let Some(lane) = from.filter(|_| queue.waiting.is_empty()) {
            self.blocked.remove(&lane);
        }
        Some((admitted, last_response))
    }

    /// A fifth of the slots is reserved for renewals and releases.
    ///
    /// The same limits apply to the operations in batches, or a burst would queue in the network
    /// and time out there. However small they are, four full batches fit, and a fifth for releases.
    fn has_room(&self, request: Request) -> bool {
        if self.shared_slot(request).is_some() {
            return true;
        }
        let (slots, batches) = match request.priority {
            Priority::Other => ((self.max - self.max.div_ceil(5)).max(1), 4),
            Priority::Release => (self.max, 5),
            Priority::Renewal(_) => return self.in_flight.len() < self.max,
        };
        // A holder's other requests must get through even if renewals never leave it their slots.
        (self.in_flight.len() < slots || self.others == 0 && self.in_flight.len() < self.max)
            && self.operations + request.operations <= slots.max(batches * FULL_BATCH)
    }

    /// Finds an in-flight request whose slot this one can share.
    ///
    /// Only a recent one takes others in, so that a key that hangs gets no more than its share.
    fn shared_slot(&self, request: Request) -> Option<usize> {
        if request.sharers == 0 {
            return None;
        }
        self.in_flight.iter().position(|(_, one)| {
            (1..MAX_SHARERS).contains(&one.sharers)
                && (one.lanes, one.timeout) == (request.lanes, request.timeout)
                && self.now.since(one.admitted) < one.timeout / 8
        })
    }

    /// Corrects the number of operations of an in-flight request.
    pub(super) fn carry(&mut self, id: SlotId, operations: usize) {
        if let Some(index) = self.find(id) {
            let (_, request) = &mut self.in_flight[index];
            self.operations += operations;
            self.operations -= std::mem::replace(&mut request.operations, operations);
        }
    }

    /// Adds an in-flight request to the retries, even if their lane is full. Returns whether other
    /// lingering requests take up less than half of that lane. Ordinary retries soon leave it.
    pub(super) fn keep_lingering(&mut self, id: &mut SlotId, now: Moment) -> bool {
        let Some(index) = self.find(*id) else { return false };
        let (_, request) = self.in_flight[index];
        let [of_key, _, leases] = self.end(*id);
        let lingering = self.in_flight.iter().filter(|(_, one)| one.is_lingering).count();

        let lanes = [of_key, Some(Lane::Retries), leases];
        let request = Request { is_lingering: true, lanes, timeout: LINGERING_TIMEOUT, ..request };
        *id = self.begin(request, now);
        lingering < self.widest_lane().div_ceil(2)
    }

    fn full_lane(&self, request: Request) -> Option<Lane> {
        request.lanes.into_iter().flatten().find(|lane| self.is_full(*lane, request))
    }

    /// A key starts with a fifth of the slots, and gains one with each response until a request
    /// fails. Its renewals start with at least two, for a lingering one and its retry.
    fn is_full(&self, lane: Lane, request: Request) -> bool {
        let share = match lane {
            Lane::Leases(class) => return self.is_full_of_leases(class),
            Lane::Retries => self.max,
            Lane::Renewals(_) => (self.max / 5).max(2),
            Lane::Releases(_) | Lane::Others(_) => (self.max / 5).max(1),
        };
        let Some(Usage { in_flight, .. }) = self.usage.get(&lane) else { return false };
        let responses = self.blocked.get(&lane).map_or(0, |queue| queue.responses);
        let is_full = *in_flight >= self.widest_lane()
            || *in_flight >= share.saturating_add(responses) && !self.cannot_wait(lane, request);
        is_full && self.shared_slot(request).is_none()
    }

    /// Renewals leave the last slot to other requests, and to a lease that is shorter than all of
    /// theirs and so cannot wait for them. A lingering renewal and its retry always fit.
    fn is_full_of_leases(&self, class: u32) -> bool {
        let limit = (self.max - 1).max(2);
        let classes = || self.in_flight.iter().filter_map(|(_, one)| one.lease_class());
        let is_steady = |queue: &Backlog| queue.responses >= STEADY_ROUNDS.saturating_mul(self.max);
        self.in_flight.len() >= limit
            && classes().count() >= limit
            && classes().any(|other| other <= class)
            && !self.blocked.get(&Lane::Leases(class)).is_some_and(is_steady)
    }

    /// Returns whether a renewal has a shorter TTL than every in-flight renewal for the same key.
    /// If their responses are lost, its lease could expire before they free their slots.
    fn cannot_wait(&self, lane: Lane, request: Request) -> bool {
        let mut in_lane = self.in_flight.iter().filter(|(_, one)| one.lanes.contains(&Some(lane)));
        matches!(lane, Lane::Renewals(_)) && in_lane.all(|(_, one)| request.ttl < one.ttl)
    }

    /// Every lane leaves one slot that is not reserved.
    fn widest_lane(&self) -> usize {
        self.max.saturating_sub(self.max.div_ceil(5) + 1).max(1)
    }

    fn begin(&mut self, request: Request, now: Moment) -> SlotId {
        if let Some(index) = self.shared_slot(request) {
            let (id, shared) = &mut self.in_flight[index];
            shared.sharers += 1;
            return *id;
        }

        self.last += 1;
        let id = (now.after(request.timeout.saturating_mul(ABANDON_AFTER_TIMEOUTS)), self.last);
        let index = self.in_flight.partition_point(|(other, _)| *other < id);
        let admitted = if request.is_lingering { request.admitted } else { now };
        self.in_flight.insert(index, (id, Request { admitted, ..request }));

        self.others += usize::from(request.priority == Priority::Other);
        self.overtaken = match request.priority {
            Priority::Renewal(_) if self.first_overtaken().is_some() => self.overtaken + 1,
            _ => 0,
        };
        self.operations += request.operations;
        for lane in request.lanes.into_iter().flatten() {
            let unused = Usage { in_flight: 0, last_response: request.since.unwrap_or(now) };
            self.usage.entry(lane).or_insert(unused).in_flight += 1;
        }
        id
    }

    /// Like [`end`](Self::end), but a shared slot lasts until its last caller has given it back.
    fn give_back(&mut self, id: SlotId) -> [Option<Lane>; 3] {
        if let Some(index) = self.find(id)
            && let (_, shared @ Request { sharers: 2.., .. }) = &mut self.in_flight[index]
        {
            shared.sharers -= 1;
            return shared.lanes;
        }
        self.end(id)
    }

    /// Forgets an in-flight request and returns its lanes, or none if it was already abandoned.
    fn end(&mut self, id: SlotId) -> [Option<Lane>; 3] {
        let removed = self.find(id).and_then(|index| self.in_flight.remove(index));
        let Some((_, Request { priority, lanes, operations, .. })) = removed else {
            return [None; 3];
        };

        self.operations -= operations;
        self.others -= usize::from(priority == Priority::Other);
        for lane in lanes.into_iter().flatten() {
            // Most lanes have one request, so removing first usually saves a lookup.
            if let Some(usage) = self.usage.remove(&lane).filter(|usage| usage.in_flight > 1) {
                self.usage.insert(lane, Usage { in_flight: usage.in_flight - 1, ..usage });
            }
        }
        lanes
    }

    fn find(&self, id: SlotId) -> Option<usize> {
        self.in_flight.binary_search_by_key(&id, |(id, _)| *id).ok()
    }
}
