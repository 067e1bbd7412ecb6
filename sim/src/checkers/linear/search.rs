//! The search for an order of the operations.
//!
//! It returns only whether there is an order, not the order itself.

use std::collections::BTreeSet;

use fixedbitset::FixedBitSet;

use super::history::{History, UnknownTry};
use super::model::Lock;
use crate::checkers::linear::history::Known;
use crate::evidence::Location;

/// Maximum number of configurations that are kept between two returns.
const CONFIGURATIONS_MAX: usize = 512;
/// Maximum number of configurations that are visited for one history.
const VISITS_MAX: usize = 400_000;

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order.
    Linear,
    /// There is no order. Describes the first operation that does not fit.
    Broken(String, Location),
    /// The search exceeded its limits.
    Undecided,
}

/// How often an unknown `TryLock` may take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tries {
    /// At most once, as in the real lock table.
    Once,
    /// Any number of times: this allows more orders, and the search is faster.
    Often,
}

/// One possible state after the operations so far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    lock: Lock,
    /// The numbers of the open operations that have not taken effect, sorted. Hundreds may be open in a flood of
    /// requests, but most of them take effect at once.
    pending: Vec<usize>,
    /// Unknown `TryLock`s that have taken effect.
    used: FixedBitSet,
}

impl Configuration {
    fn with(&self, lock: Lock) -> Self {
        Self { lock, ..self.clone() }
    }

    /// Whether this configuration allows every continuation that `other` allows.
    fn is_as_good_as(&self, other: &Self) -> bool {
        let ends = |lock: Lock| lock.holder.map_or(0, |holder| holder.ends_ns);
        let rest = |lock: Lock| (lock.token_min, lock.holder.map(|holder| (holder.owner, holder.token)));
        rest(self.lock) == rest(other.lock)
            && self.pending == other.pending
            && ends(self.lock) <= ends(other.lock)
            && self.used.is_subset(&other.used)
    }
}

/// Searches an order for the history.
pub fn search(history: &History<'_>, tries: Tries) -> Verdict {
    let mut search = Search {
        history,
        tries,
        open: BTreeSet::new(),
        visits: 0,
    };
    let mut returns: Vec<usize> = (0..history.known.len()).collect();
    returns.sort_by_key(|at| history.known[*at].return_ns);
    let first = Configuration {
        lock: Lock::FREE,
        pending: Vec::new(),
        used: FixedBitSet::with_capacity(history.tries.len()),
    };
    let (mut frontier, mut called) = (vec![first], 0);
    for returning in returns {
        let now_ns = history.known[returning].return_ns;
        while history
            .known
            .get(called)
            .is_some_and(|known| known.operation.call_ns <= now_ns)
        {
            search.open.insert(called);
            for configuration in &mut frontier {
                configuration.pending.push(called);
            }
            called += 1;
        }
        let next = search.pass(&frontier, returning);
        if search.visits > VISITS_MAX || next.len() > CONFIGURATIONS_MAX {
            return Verdict::Undecided;
        }
        if next.is_empty() {
            let location = Location::from(history.known[returning].operation);
            return Verdict::Broken(search.explain(&frontier, returning), location);
        }
        search.open.remove(&returning);
        frontier = next;
    }
    Verdict::Linear
}

struct Search<'h, 'e> {
    history: &'h History<'e>,
    tries: Tries,
    /// Operations that were called and have not returned.
    open: BTreeSet<usize>,
    visits: usize,
}

impl<'h, 'e> Search<'h, 'e> {
    /// All configurations after the return of one operation.
    fn pass(&mut self, frontier: &[Configuration], returning: usize) -> Vec<Configuration> {
        let mut seen = BTreeSet::new();
        let mut reached = BTreeSet::new();
        let mut stack = Vec::new();
        for configuration in frontier {
            self.visit(configuration.clone(), &mut seen, &mut stack);
        }
        while let Some(configuration) = stack.pop() {
            if self.visits > VISITS_MAX {
                break;
            }
            if configuration.pending.binary_search(&returning).is_err() {
                reached.insert(configuration);
            } else {
                for next in self.steps(&configuration, self.history.known[returning].return_ns) {
                    self.visit(next, &mut seen, &mut stack);
                }
            }
        }
        keep_the_best(reached)
    }

    fn visit(&mut self, next: Configuration, seen: &mut BTreeSet<Configuration>, stack: &mut Vec<Configuration>) {
        let next = self.settle(next);
        self.visits += 1;
        if self.is_possible(&next) && seen.insert(next.clone()) {
            stack.push(next);
        }
    }

    /// Adds every open operation that does not change the lock.
    fn settle(&self, mut configuration: Configuration) -> Configuration {
        configuration.pending.retain(|at| {
            let known = &self.history.known[*at];
            if configuration.lock.is_unchanged_by(known)
                && let Some(lock) = configuration.lock.answer(known)
            {
                configuration.lock = lock;
                return false;
            }
            true
        });
        configuration
    }

    /// Whether no open operation has a token that is lower than the current one.
    fn is_possible(&self, configuration: &Configuration) -> bool {
        let least = configuration.lock.token_least();
        self.pending(configuration)
            .all(|(_, known)| known.token == 0 || known.token >= least)
    }

    /// The open operations that have not taken effect.
    fn pending(&self, configuration: &Configuration) -> impl Iterator<Item = (usize, &'h Known<'e>)> {
        configuration.pending.iter().map(|at| (*at, &self.history.known[*at]))
    }

    /// The possible next steps at or before `now_ns`.
    fn steps(&self, configuration: &Configuration, now_ns: u64) -> Vec<Configuration> {
        let mut steps = Vec::new();
        for (at, known) in self.pending(configuration) {
            if let Some(lock) = configuration.lock.answer(known) {
                let mut next = configuration.with(lock);
                next.pending.retain(|other| *other != at);
                steps.push(next);
            }
        }
        match configuration.lock.holder {
            Some(holder) if self.history.may_end_ns(holder.owner, holder.ends_ns) <= now_ns => {
                steps.push(configuration.with(configuration.lock.freed()));
            }
            Some(_) => {}
            None => self.grant_unknown(configuration, now_ns, &mut steps),
        }
        steps
    }

    /// Lets unknown `TryLock`s take effect, if an open operation needs it.
    fn grant_unknown(&self, configuration: &Configuration, now_ns: u64, steps: &mut Vec<Configuration>) {
        for (at, unknown) in self.candidates(configuration, now_ns) {
            let lock = configuration.lock.granted_unseen(unknown.owner, unknown.ends_ns);
            if self
                .pending(configuration)
                .any(|(_, known)| lock.answer(known).is_some())
            {
                let mut next = configuration.with(lock);
                if self.tries == Tries::Once {
                    next.used.insert(at);
                }
                steps.push(next);
            }
        }
    }

    /// The unknown `TryLock`s to try: for each owner that appears later, and for all other owners together, the one
    /// whose lease may end first.
    fn candidates(&self, configuration: &Configuration, now_ns: u64) -> Vec<(usize, &'h UnknownTry)> {
        let called = self
            .history
            .tries
            .iter()
            .enumerate()
            .take_while(|(_, unknown)| unknown.call_ns <= now_ns);
        let mut best: Vec<(usize, &UnknownTry)> = Vec::new();
        for (at, unknown) in called.filter(|(at, _)| !configuration.used.contains(*at)) {
            let kind = |unknown: &UnknownTry| {
                self.history
                    .is_used_since(unknown.owner, now_ns)
                    .then_some(unknown.owner)
            };
            let ends = |unknown: &UnknownTry| self.history.may_end_ns(unknown.owner, unknown.ends_ns);
            match best.iter_mut().find(|(_, other)| kind(other) == kind(unknown)) {
                Some(other) if ends(unknown) < ends(other.1) => *other = (at, unknown),
                Some(_) => {}
                None => best.push((at, unknown)),
            }
        }
        best
    }

    fn explain(&self, frontier: &[Configuration], returning: usize) -> String {
        let known = &self.history.known[returning];
        let name = |owner: u32| self.history.owners[usize::try_from(owner).expect("32 bits")];
        let state = |configuration: &Configuration| match configuration.lock.holder {
            None => format!("free, next token at least {}", configuration.lock.token_min),
            Some(holder) => format!(
                "held by {} under token {} until {} ns or later",
                name(holder.owner),
                holder.token,
                self.history.may_end_ns(holder.owner, holder.ends_ns)
            ),
        };
        let states: BTreeSet<String> = frontier.iter().map(state).collect();
        let states: Vec<String> = states.into_iter().take(3).collect();
        let others = self.open.iter().filter(|at| **at != returning);
        let others: Vec<_> = others
            .map(|at| format!("\n  {}", self.history.known[*at].operation))
            .collect();
        let concurrent = match others.is_empty() {
            true => String::new(),
            false => format!("\nConcurrent operations:{}", others.concat()),
        };
        format!(
            "no order of the operations explains that {}. Before that, the lock was {}.{concurrent}",
            known.operation,
            states.join(", or ")
        )
    }
}

/// Drops configurations that are covered by another one.
fn keep_the_best(reached: BTreeSet<Configuration>) -> Vec<Configuration> {
    let mut best: Vec<Configuration> = Vec::new();
    for configuration in reached {
        if !best.iter().any(|other| other.is_as_good_as(&configuration)) {
            best.retain(|other| !configuration.is_as_good_as(other));
            best.push(configuration);
        }
    }
    best
}
