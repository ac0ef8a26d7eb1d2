//! Keeps a request from starving between two limits that never have room at the same time.
//!
//! If a request reaches the front of one limit's wait line and another limit briefly blocks it, it reserves a
//! place in both lines. More urgent requests still overtake it, until it has waited for the resource's
//! `ageing` time.
//!
//! That request is the reservation's *holder*.
//! Only a flow's first request waits in a line, so both the flow and the `Arrival`
//! identify the holder.

use tollgate_limiter::{Priority, WaitLine};

use super::Lines;
use crate::{arrival::Arrival, flow::FlowId, line::NextWaiter};

/// The places that one request has reserved in several wait lines.
#[derive(Debug)]
pub(super) struct Reservation {
    pub request: NextWaiter,
    pub lines: Vec<WaitLine>,
    /// Normally the request's reserved places block only requests of lower priority. If this is set, they
    /// also block requests of equal priority.
    ///
    /// It is set only if the request has already missed a permit because of a second limit, and is now at the
    /// front of its wait line. Further back, it would leave its other limits idle while it waits for the
    /// requests ahead of it.
    pub blocks_equal_priority: bool,
}

impl Reservation {
    /// Whether the reserved places hold back a request of `priority`. An aged request has waited for the
    /// `ageing` time.
    pub(super) fn outranks(&self, priority: Priority, is_aged: bool) -> bool {
        if self.request.is_aged {
            return true;
        }
        if is_aged {
            return false;
        }
        if self.blocks_equal_priority {
            self.request.priority >= priority
        } else {
            self.request.priority > priority
        }
    }
}

impl Lines {
    /// Reserves places for a request that two limits block alternately. It reached the front of the wait line
    /// `from`, but the limit of the line `to` blocks it briefly, so it keeps a place in both.
    ///
    /// Only one request per resource can have such places. A request that has waited for the `ageing` time
    /// has precedence. Otherwise the higher priority wins.
    pub fn reserve_places(&mut self, request: NextWaiter, from: &WaitLine, to: &WaitLine) {
        self.end_reservation_if(|reservation| {
            reservation.request.flow != request.flow && request.displaces(&reservation.request)
        });
        match &mut self.reservation {
            None => {
                let lines = vec![from.clone(), to.clone()];
                self.reservation = Some(Reservation { request, lines, blocks_equal_priority: false });
            }
            Some(reservation) if reservation.request.flow == request.flow => {
                // The request already has reserved places. Update whether it has by now waited for the
                // `ageing` time, which protects it from being overtaken.
                reservation.request.is_aged |= request.is_aged;
                if !reservation.lines.contains(to) {
                    reservation.lines.push(to.clone());
                }
            }
            // Another request keeps its reservation.
            Some(_) => {}
        }
    }

    /// Makes the reservation of `flow` block equal priorities too, provided that the flow is at the front of
    /// `line`.
    pub fn strengthen_reservation(&mut self, flow: FlowId, line: &WaitLine) {
        let is_next = self.next(line).is_some_and(|next| next.flow == flow);
        if let Some(reservation) = &mut self.reservation
            && reservation.request.flow == flow
        {
            reservation.blocks_equal_priority = is_next;
        }
    }

    /// Whether a reservation currently blocks requests of equal priority too.
    pub fn reservation_blocks_equal_priority(&self) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| reservation.blocks_equal_priority)
    }

    /// If the reservation's holder has been overtaken in `line`, makes the reservation block only lower
    /// priorities again.
    pub(super) fn weaken_reservation_if_overtaken(&mut self, line: &WaitLine) {
        if self.reservation_blocks_equal_priority()
            && self.is_holder_overtaken_in(line)
            && let Some(reservation) = &mut self.reservation
        {
            reservation.blocks_equal_priority = false;
            for line in reservation.lines.clone() {
                self.schedule_check(&line);
            }
        }
    }

    /// Whether the reservation's holder waits in `line`, but another request is next there.
    fn is_holder_overtaken_in(&self, line: &WaitLine) -> bool {
        let Some(Reservation { request: holder, .. }) = &self.reservation else { return false };
        let waits_here = self.lines.get(line).is_some_and(|state| state.queue.contains(holder.arrival));
        waits_here && self.next(line).is_some_and(|next| next.flow != holder.flow)
    }

    /// If the request identified by `arrival` has places reserved in several wait lines, gives them up.
    pub fn cancel_reservation(&mut self, arrival: Arrival) {
        self.end_reservation_if(|reservation| reservation.request.arrival == arrival);
    }

    /// Ends the reservation, and schedules a check of whether the next request in each of its lines can now
    /// be granted.
    fn end_reservation_if(&mut self, should_release: impl Fn(&Reservation) -> bool) {
        if let Some(reservation) = self.reservation.take_if(|reservation| should_release(reservation)) {
            for line in &reservation.lines {
                self.schedule_check(line);
            }
        }
    }

    /// Whether the request identified by `arrival` holds the reservation.
    pub fn has_reservation(&self, arrival: Arrival) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| reservation.request.arrival == arrival)
    }
}

impl NextWaiter {
    /// Whether this request takes the right to reserve places away from `holder`.
    fn displaces(&self, holder: &NextWaiter) -> bool {
        !holder.is_aged && (self.is_aged || self.priority > holder.priority)
    }
}
