//! Tests of the lock table on random histories. `tests/lock` has the scripts with single cases.

mod identities;
mod model;
mod referee;
mod sessions;
mod steps;

use super::{Acquire, Command, HoldId, Holder, Outcome, Query, Table};
