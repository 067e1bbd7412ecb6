//! The acts of clients, one function for each.
//!
//! They are correct use of the library, use of its limits, and clients that fail or misbehave.
//!
//! Every act ends in bounded time, because the library's operations do, and soon after the workload stops. Acts do not
//! depend on other clients.

mod correct;
mod edge;
mod faulty;

use super::client::{Actor, After};
use super::load::Act;
pub use correct::{try_lock, unlock};

/// Does one act with the lock `name`.
pub async fn perform(actor: &mut Actor, act: Act, name: &str) -> After {
    match act {
        Act::Try => correct::acquire_and_work(actor, name, 0).await,
        Act::Wait => correct::acquire_and_work(actor, name, correct::WAIT_MS_MAX).await,
        Act::Keep => correct::keep(actor, name).await,
        Act::Raw => correct::raw(actor, name).await,
        Act::Look => correct::look(actor, name).await,
        Act::ExtendLate => edge::extend_late(actor, name).await,
        Act::ShorterLease => edge::shorter_lease(actor, name).await,
        Act::HoldToEnd => edge::hold_to_end(actor).await,
        Act::RetryAsNewOwner => edge::retry_as_new_owner(actor, name).await,
        Act::Relock => edge::relock(actor, name).await,
        Act::WrongOwner => faulty::wrong_owner(actor, name).await,
        Act::PausePastLease => faulty::pause_past_lease(actor).await,
        Act::Flood => faulty::flood(actor, name).await,
        Act::PauseAcquire => faulty::pause_acquire(actor, name).await,
        Act::DropGuard => faulty::drop_guard(actor, name).await,
        Act::Cancel => faulty::cancel(actor, name).await,
        Act::Crash => return faulty::crash(actor, name).await,
    }
    After::Alive
}
