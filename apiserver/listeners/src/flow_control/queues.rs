//! The seats and queues of one priority level. It decides who runs next and does no waiting itself.
//!
//! As upstream, a flow is dealt a hand of queues (shuffle sharding) and joins the shortest, and
//! queues are served in the order of the seat time that they have had (start-time fair queuing).
//! Unlike upstream, a full level keeps a reserve for tenants that hold few seats: fair queuing
//! alone leaves them waiting for as long as a flood's requests wait for a webhook.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::{SeedableRng, rngs::SmallRng, seq::index};
use tokio::time::Instant;

/// Tenants are counted in so many buckets, by a hash with a secret key.
const TENANT_BUCKETS: usize = 512;
/// What a request is charged until its real duration is known, in seconds.
const ESTIMATE: f64 = 0.003;
/// A larger hand is cut to this size, so that dealing stays cheap.
const HAND_LIMIT: usize = 64;
/// A tenant whose requests ran for this long within the last second or two is busy.
const BUSY_TIME: Duration = Duration::from_millis(250);
const BUSY_SEATS: u32 = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Shape {
    /// The seats that the level always has.
    pub nominal: u32,
    /// None: requests that find no seat are rejected.
    pub queuing: Option<Queuing>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Queuing {
    pub queues: usize,
    pub hand_size: usize,
    pub length_limit: usize,
}

/// What a request asks for. `flow` and `tenant` are hashes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    pub flow: u64,
    pub tenant: u64,
    pub seats: u32,
}

/// Seats that are taken, and must be given back by [`Queues::release`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Grant {
    pub seats: u32,
    /// The tenant has used the server much of late.
    pub is_busy: bool,
    pub bucket: usize,
    queue: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket {
    queue: usize,
    number: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    Granted(Grant),
    Queued(Ticket),
    /// With upstream's reason for the metric.
    Rejected(&'static str),
}

pub(super) struct Queues<Waiter> {
    shape: Shape,
    /// Beyond the nominal seats.
    borrowed: u32,
    in_use: u32,
    waiting_seats: u32,
    /// The most seats that were wanted at once since it was last taken.
    peak: u32,
    /// Only those with requests that wait or run.
    queues: BTreeMap<usize, Queue<Waiter>>,
    /// The seat time of the queue that was served last, where a queue begins that was idle.
    virtual_time: f64,
    tickets: u64,
    tenants: Vec<Tenant>,
    began: Instant,
}

struct Queue<Waiter> {
    waiting: VecDeque<(u64, Demand, Waiter)>,
    running: usize,
    seat_time: f64,
}

#[derive(Clone, Copy, Default)]
struct Tenant {
    seats: u32,
    /// The second, counted from the level's beginning, of the last entry in `time`.
    second: u64,
    /// How long its requests ran in the second before, and in that one.
    time: [Duration; 2],
}

impl Tenant {
    fn advance(&mut self, second: u64) {
        match second.saturating_sub(self.second) {
            0 => return,
            1 => self.time = [self.time[1], Duration::ZERO],
            _ => self.time = Default::default(),
        }
        self.second = second;
    }
}

impl<Waiter> Queues<Waiter> {
    pub fn new(shape: Shape, now: Instant) -> Self {
        Queues {
            shape,
            borrowed: 0,
            in_use: 0,
            waiting_seats: 0,
            peak: 0,
            queues: BTreeMap::new(),
            virtual_time: 0.0,
            tickets: 0,
            tenants: vec![Tenant::default(); TENANT_BUCKETS],
            began: now,
        }
    }

    /// Requests that wait go on waiting where they are. Call [`next`](Self::next) afterwards.
    pub fn reshape(&mut self, shape: Shape) {
        if self.shape != shape {
            (self.shape, self.borrowed) = (shape, 0);
        }
    }

    pub fn set_borrowed(&mut self, seats: u32) {
        self.borrowed = seats;
    }

    pub fn take_peak(&mut self) -> u32 {
        std::mem::replace(&mut self.peak, self.in_use + self.waiting_seats)
    }

    /// `waiter` is called if the request has to wait.
    pub fn arrive(
        &mut self,
        mut demand: Demand,
        now: Instant,
        waiter: impl FnOnce() -> Waiter,
    ) -> Arrival {
        // As upstream, one request takes at most 15 % of a level.
        demand.seats = demand
            .seats
            .clamp(1, (self.shape.nominal * 15).div_ceil(100).max(1));
        self.peak = self
            .peak
            .max(self.in_use + self.waiting_seats + demand.seats);
        if (self.waiting_seats == 0 && self.has_room(demand.seats)) || self.may_use_reserve(demand)
        {
            return Arrival::Granted(self.grant(demand, None, now));
        }
        let Some(queuing) = self.shape.queuing else {
            return Arrival::Rejected("concurrency-limit");
        };
        let length = |queue: &usize| {
            self.queues
                .get(queue)
                .map_or(0, |queue| queue.waiting.len())
        };
        let queue = hand(demand.flow, queuing).min_by_key(length).unwrap_or(0);
        if length(&queue) >= queuing.length_limit {
            return Arrival::Rejected("queue-full");
        }
        self.tickets += 1;
        self.waiting_seats += demand.seats;
        let idle = Queue {
            waiting: VecDeque::new(),
            running: 0,
            seat_time: self.virtual_time,
        };
        self.queues.entry(queue).or_insert(idle).waiting.push_back((
            self.tickets,
            demand,
            waiter(),
        ));
        Arrival::Queued(Ticket {
            queue,
            number: self.tickets,
        })
    }

    /// Takes a request out of its queue. Nothing happens if it has been granted meanwhile.
    pub fn cancel(&mut self, ticket: Ticket) {
        let Some(queue) = self.queues.get_mut(&ticket.queue) else {
            return;
        };
        let position = queue
            .waiting
            .iter()
            .position(|(number, ..)| *number == ticket.number);
        if let Some((_, demand, _)) = position.and_then(|position| queue.waiting.remove(position)) {
            self.waiting_seats -= demand.seats;
            self.forget_if_idle(ticket.queue);
        }
    }

    pub fn release(&mut self, grant: Grant, duration: Duration, now: Instant) {
        self.in_use -= grant.seats;
        let tenant = self.tenant(grant.bucket, now);
        tenant.seats -= grant.seats;
        tenant.time[1] += duration;
        if let Some(index) = grant.queue
            && let Some(queue) = self.queues.get_mut(&index)
        {
            queue.running -= 1;
            queue.seat_time += f64::from(grant.seats) * (duration.as_secs_f64() - ESTIMATE);
            self.forget_if_idle(index);
        }
    }

    /// The request whose turn it is, if there are seats for it.
    pub fn next(&mut self, now: Instant) -> Option<(Grant, Waiter)> {
        let waiting = self
            .queues
            .iter()
            .filter(|(_, queue)| !queue.waiting.is_empty());
        let (&index, queue) =
            waiting.min_by(|(_, one), (_, other)| one.seat_time.total_cmp(&other.seat_time))?;
        if !self.has_room(queue.waiting.front()?.1.seats) {
            return None;
        }
        let queue = self.queues.get_mut(&index)?;
        let (_, demand, waiter) = queue.waiting.pop_front()?;
        self.virtual_time = self.virtual_time.max(queue.seat_time);
        queue.seat_time += f64::from(demand.seats) * ESTIMATE;
        queue.running += 1;
        self.waiting_seats -= demand.seats;
        Some((self.grant(demand, Some(index), now), waiter))
    }

    /// As upstream, a level without any seats still runs one request at a time.
    fn has_room(&self, seats: u32) -> bool {
        self.in_use == 0 || self.in_use + seats <= self.shape.nominal + self.borrowed
    }

    /// The reserve is a quarter of the nominal seats, for tenants that hold less than a quarter of
    /// that.
    fn may_use_reserve(&self, demand: Demand) -> bool {
        let reserve = if self.shape.queuing.is_some() {
            self.shape.nominal / 4
        } else {
            0
        };
        self.tenants[bucket(demand.tenant)].seats < reserve / 4
            && self.in_use + demand.seats <= self.shape.nominal + self.borrowed + reserve
    }

    fn grant(&mut self, demand: Demand, queue: Option<usize>, now: Instant) -> Grant {
        self.in_use += demand.seats;
        let bucket = bucket(demand.tenant);
        let tenant = self.tenant(bucket, now);
        let is_busy = tenant.seats >= BUSY_SEATS || tenant.time[0] + tenant.time[1] >= BUSY_TIME;
        tenant.seats += demand.seats;
        Grant {
            seats: demand.seats,
            is_busy,
            bucket,
            queue,
        }
    }

    fn tenant(&mut self, bucket: usize, now: Instant) -> &mut Tenant {
        let tenant = &mut self.tenants[bucket];
        tenant.advance(now.saturating_duration_since(self.began).as_secs());
        tenant
    }

    fn forget_if_idle(&mut self, index: usize) {
        if self
            .queues
            .get(&index)
            .is_some_and(|queue| queue.waiting.is_empty() && queue.running == 0)
        {
            self.queues.remove(&index);
        }
    }
}

fn bucket(tenant: u64) -> usize {
    (tenant % TENANT_BUCKETS as u64) as usize
}

/// The queues that a flow may use: always the same, and all different.
fn hand(flow: u64, queuing: Queuing) -> impl Iterator<Item = usize> {
    let size = queuing.hand_size.min(queuing.queues).min(HAND_LIMIT);
    index::sample(&mut SmallRng::seed_from_u64(flow), queuing.queues, size).into_iter()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const QUEUING: Queuing = Queuing {
        queues: 64,
        hand_size: 2,
        length_limit: 5,
    };

    fn level(nominal: u32, queuing: Option<Queuing>) -> Queues<u64> {
        Queues::new(Shape { nominal, queuing }, Instant::now())
    }

    fn arrive(queues: &mut Queues<u64>, flow: u64, tenant: u64) -> Arrival {
        queues.arrive(
            Demand {
                flow,
                tenant,
                seats: 1,
            },
            Instant::now(),
            || flow,
        )
    }

    #[test]
    fn a_level_without_queues_rejects() {
        let mut queues = level(20, None);
        assert!((0..20).all(|_| matches!(arrive(&mut queues, 1, 1), Arrival::Granted(_))));
        assert_eq!(
            arrive(&mut queues, 2, 2),
            Arrival::Rejected("concurrency-limit")
        );
        assert_eq!(queues.take_peak(), 21);
    }

    #[test]
    fn a_flood_fills_only_its_own_hand_and_another_flow_is_served_before_its_backlog() {
        let mut queues = level(1, Some(QUEUING));
        let Arrival::Granted(mut running) = arrive(&mut queues, 1, 1) else {
            panic!("a free seat")
        };
        assert!((0..10).all(|_| matches!(arrive(&mut queues, 1, 1), Arrival::Queued(_))));
        assert_eq!(arrive(&mut queues, 1, 1), Arrival::Rejected("queue-full"));
        assert!(matches!(arrive(&mut queues, 2, 2), Arrival::Queued(_)));
        let mut order = Vec::new();
        for _ in 0..11 {
            queues.release(running, Duration::from_millis(50), Instant::now());
            let (grant, flow) = queues.next(Instant::now()).expect("a request");
            running = grant;
            order.push(flow);
        }
        assert!(order[..3].contains(&2), "{order:?}");
    }

    #[test]
    fn a_tenant_with_many_flows_leaves_the_reserve_to_others() {
        let mut queues = level(32, Some(QUEUING));
        let granted = (0..200)
            .filter(|flow| matches!(arrive(&mut queues, *flow, 1), Arrival::Granted(_)))
            .count();
        assert_eq!(granted, 32);
        assert!(matches!(
            arrive(&mut queues, 1000, 2),
            Arrival::Granted(Grant { is_busy: false, .. })
        ));
        let granted = (3..100)
            .filter(|tenant| matches!(arrive(&mut queues, *tenant, *tenant), Arrival::Granted(_)));
        assert_eq!(granted.count(), 7);
    }

    #[test]
    fn a_tenant_is_busy_for_a_while_after_it_has_used_the_server() {
        let (mut queues, now) = (level(32, None), Instant::now());
        let mut run = |at: u64, duration| {
            let now = now + Duration::from_secs(at);
            let Arrival::Granted(grant) = queues.arrive(
                Demand {
                    flow: 1,
                    tenant: 1,
                    seats: 1,
                },
                now,
                || 0,
            ) else {
                panic!("a free seat")
            };
            queues.release(grant, duration, now);
            grant.is_busy
        };
        assert_eq!(
            [
                run(0, BUSY_TIME),
                run(1, Duration::ZERO),
                run(3, Duration::ZERO)
            ],
            [false, true, false]
        );
    }

    proptest! {
        #[test]
        fn seats_stay_within_the_limit_and_all_come_back(steps in prop::collection::vec((0..4u8, 0..6u64, 1..12u32), 0..300)) {
            let (mut queues, now) = (level(32, Some(QUEUING)), Instant::now());
            let (mut grants, mut tickets) = (Vec::new(), Vec::new());
            for (action, who, seats) in steps {
                match action {
                    0 => grants.pop().into_iter().for_each(|grant| queues.release(grant, Duration::ZERO, now)),
                    1 => tickets.pop().into_iter().for_each(|ticket| queues.cancel(ticket)),
                    _ => match queues.arrive(Demand { flow: who, tenant: who, seats }, now, || who) {
                        Arrival::Granted(grant) => grants.push(grant),
                        Arrival::Queued(ticket) => tickets.push(ticket),
                        Arrival::Rejected(_) => {}
                    },
                }
                grants.extend(std::iter::from_fn(|| queues.next(now)).map(|(grant, _)| grant));
                prop_assert!(queues.in_use <= 32 + 8);
            }
            while let Some(grant) = grants.pop() {
                queues.release(grant, Duration::ZERO, now);
                grants.extend(std::iter::from_fn(|| queues.next(now)).map(|(grant, _)| grant));
            }
            prop_assert_eq!((queues.in_use, queues.waiting_seats, queues.queues.len()), (0, 0, 0));
        }
    }
}
