//! What all connections know about the reads that are worth storing. Pure.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

use super::bounded::Bounded;
use super::freshness::Moment;
use super::key::Request;
use super::payoff::{Debt, Savings};
use super::profile::Profile;
use super::reason::Reason;
use super::syntax::Syntax;
use crate::preparation::Text;

/// The estimated memory of the shapes with their subjects, and of the findings.
const MAX_BYTES: usize = 16 << 20;
const SUBJECT_BYTES: usize = 256;

/// The reads of one login role and scope that differ only in their values and comments.
pub(super) struct Shape {
    pub(super) key: u128,
    /// Without literals.
    pub(super) sql: String,
    pub(super) subject: Result<Arc<Subject>, Reason>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) debt: Debt,
    pub(super) hits: u64,
    pub(super) misses: u64,
    /// Why the last read was no hit.
    pub(super) reason: Option<Reason>,
    pub(super) has_logged_mismatch: bool,
}

/// The shapes that have the same names.
pub(super) struct Subject {
    pub(super) syntax: Syntax,
    key: u128,
    pub(super) savings: Mutex<Savings>,
}

/// The result of a catalog query, and when that was sent.
pub(super) struct Finding {
    pub(super) profile: Result<Arc<Profile>, Reason>,
    pub(super) moment: Moment,
    pub(super) at: Duration,
}

impl Shape {
    pub(super) fn note_miss(&self, reason: Reason) {
        let mut state = self.state.lock();
        (state.misses, state.reason) = (state.misses + 1, Some(reason));
    }

    /// Takes a miss that has cost the database this time in addition.
    pub(super) fn note_waste(&self, time: Duration, reason: Reason) {
        self.note_miss(reason);
        self.state.lock().debt.note_waste(time);
    }

    pub(super) fn note_hit(&self) {
        let mut state = self.state.lock();
        state.hits += 1;
        state.debt.note_hit();
    }
}

pub(super) struct Shapes {
    pub(super) shapes: Bounded<Shape>,
    subjects: Bounded<Subject>,
    /// By subject and context.
    findings: Bounded<Finding>,
}

impl Default for Shapes {
    fn default() -> Self {
        Self {
            shapes: Bounded::new(MAX_BYTES),
            subjects: Bounded::new(MAX_BYTES / 2),
            findings: Bounded::new(MAX_BYTES),
        }
    }
}

impl Shapes {
    pub(super) fn finding(&self, subject: &Subject, context: u64) -> Option<Arc<Finding>> {
        self.findings.get(subject.key ^ u128::from(context))
    }

    pub(super) fn set_finding(&self, subject: &Subject, context: u64, finding: Finding) {
        let bytes = finding.profile.as_ref().map_or(0, |it| it.bytes());
        (self.findings).insert(subject.key ^ u128::from(context), finding, bytes);
    }

    /// `owner` has the login role and the scope.
    pub(super) fn get_or_add(
        &self,
        request: &Request<'_>,
        text: &Text<'_>,
        owner: (&[u8], u64),
        seed: u64,
    ) -> Arc<Shape> {
        let key = request.shape_key(text, owner.0, owner.1, seed);
        if let Some(shape) = self.shapes.get(key) {
            return shape;
        }
        let mut bytes = text.skeleton.len();
        let subject = Syntax::of(request.sql, &request.types).map(|syntax| {
            let mut hasher = Xxh3::with_seed(seed);
            (owner, &syntax).hash(&mut hasher);
            let (key, size) = (hasher.digest128(), SUBJECT_BYTES + syntax.bytes());
            // The shape keeps its subject alive.
            bytes += size;
            self.subjects.get(key).unwrap_or_else(|| {
                let subject = Subject {
                    syntax,
                    key,
                    savings: Mutex::default(),
                };
                self.subjects.insert(key, subject, size)
            })
        });
        let shape = Shape {
            key,
            sql: text.masked(),
            subject,
            state: Mutex::default(),
        };
        self.shapes.insert(key, shape, bytes)
    }
}
