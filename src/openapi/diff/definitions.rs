//! The translated schemas of both versions, and cached facts about them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::{Map, Value};

use crate::pattern::{self, Matcher};
use crate::schemas::{MAPS, referenced, subschemas};
use crate::{elements, members};

/// Bounds the schemas that one comparison visits, because combinations of branches can be exponential.
const WORK_MAX: usize = 20_000_000;
/// What the comparison of two patterns counts as.
const PATTERN_WORK: usize = 2_000;

type Cache<K, V> = RefCell<BTreeMap<K, V>>;

#[derive(Default)]
pub(super) struct Definitions {
    schemas: Map<String, Value>,
    work: Cell<usize>,
    equal: Cache<[usize; 2], bool>,
    twins: Cache<[usize; 2], Rc<[Option<usize>]>>,
    matchers: Cache<String, Option<Matcher>>,
    witnesses: Cache<(String, String, bool), bool>,
}

pub(super) fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

impl Definitions {
    pub fn new(schemas: Map<String, Value>) -> Self {
        Self { schemas, ..Self::default() }
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.schemas.get(name)
    }

    pub fn target(&self, schema: &Value) -> Option<&Value> {
        self.get(referenced(schema)?)
    }

    pub fn spend(&self, work: usize) {
        self.work.set(self.work.get() + work);
    }

    pub fn is_exhausted(&self) -> bool {
        self.work.get() > WORK_MAX
    }

    /// Whether two schemas are equal, with all that they refer to.
    pub fn are_equal(&self, a: &Value, b: &Value) -> bool {
        let mut targets = Vec::new();
        self.are_locally_equal(a, b, &mut targets)
            && targets.into_iter().all(|pair| self.are_definitions_equal(pair))
    }

    pub fn are_all_equal(&self, a: &[&Value], b: &[&Value]) -> bool {
        a.len() == b.len() && a.iter().zip(b).all(|(a, b)| self.are_equal(a, b))
    }

    /// Whether two schemas have equal values for one keyword.
    pub fn agree_on(&self, keyword: &str, a: &Value, b: &Value) -> bool {
        let [ours, theirs] = [a, b].map(|it| subschemas(keyword, &it[keyword]));
        have_equal_data(keyword, &a[keyword], &b[keyword]) && self.are_all_equal(&ours, &theirs)
    }

    /// Adds the targets of references to `targets`, instead of comparing them.
    fn are_locally_equal<'s>(&'s self, a: &Value, b: &Value, targets: &mut Vec<[&'s Value; 2]>) -> bool {
        self.spend(1);
        let (Value::Object(ours), Value::Object(theirs)) = (a, b) else { return a == b };
        targets.extend(self.target(a).zip(self.target(b)).map(<[_; 2]>::from));
        ours.keys().eq(theirs.keys())
            && ours.iter().zip(theirs.values()).filter(|((keyword, _), _)| *keyword != "$ref").all(
                |((keyword, a), b)| {
                    let mut children = subschemas(keyword, a).into_iter().zip(subschemas(keyword, b));
                    have_equal_data(keyword, a, b)
                        && children.all(|(a, b)| self.are_locally_equal(a, b, targets))
                },
            )
    }

    /// Decides all pairs that `start` reaches at once: each is equal unless it reaches a difference.
    fn are_definitions_equal(&self, start: [&Value; 2]) -> bool {
        let mut equal = self.equal.borrow_mut();
        let mut users: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut different = Vec::new();
        let mut pending = vec![start];
        while let Some(pair @ [a, b]) = pending.pop() {
            let key = pair.map(address);
            let mut targets = Vec::new();
            if *equal
                .entry(key)
                .or_insert_with(|| !self.is_exhausted() && self.are_locally_equal(a, b, &mut targets))
            {
                targets.iter().for_each(|target| users.entry(target.map(address)).or_default().push(key));
                pending.extend(targets);
            } else {
                different.push(key);
            }
        }
        while let Some(key) = different.pop() {
            equal.insert(key, false);
            different.extend(users.remove(&key).unwrap_or_default());
        }
        equal[&start.map(address)]
    }

    /// For each of `branches`, the position of an equal one among `others`. No position occurs twice.
    pub fn twins(&self, branches: &[Value], others: &[Value]) -> Rc<[Option<usize>]> {
        let find = || {
            let mut unused: Vec<usize> = (0..others.len()).collect();
            let twin = |branch| {
                let found = unused
                    .iter()
                    .position(|it| !self.is_exhausted() && self.are_equal(&others[*it], branch))?;
                Some(unused.remove(found))
            };
            branches.iter().map(twin).collect()
        };
        Rc::clone(
            self.twins
                .borrow_mut()
                .entry([branches, others].map(|it| it.as_ptr().addr()))
                .or_insert_with(find),
        )
    }

    pub fn is_match(&self, pattern: &str, text: &str) -> bool {
        let mut matchers = self.matchers.borrow_mut();
        let matcher = matchers.entry(pattern.to_owned()).or_insert_with(|| Matcher::new(pattern));
        matcher.as_ref().is_some_and(|it| it.is_match(text))
    }

    /// Whether a string may match `first`, and have the result `matches_second` for `second`.
    pub fn may_have_witness(&self, first: &str, second: &str, matches_second: bool) -> bool {
        if first == second {
            return matches_second;
        }
        *self
            .witnesses
            .borrow_mut()
            .entry((first.to_owned(), second.to_owned(), matches_second))
            .or_insert_with(|| {
                self.spend(PATTERN_WORK);
                self.is_exhausted() || pattern::has_witness(first, second, matches_second).unwrap_or(true)
            })
    }
}

/// Whether two values of a keyword are equal apart from their subschemas.
fn have_equal_data(keyword: &str, a: &Value, b: &Value) -> bool {
    match subschemas(keyword, a).len() {
        0 if a != b && matches!(keyword, "enum" | "required" | "type") && a.is_array() && b.is_array() => {
            let [a, b] = [a, b].map(|list| BTreeSet::from_iter(elements(list).iter().map(Value::to_string)));
            a == b
        }
        0 => a == b,
        _ if MAPS.contains(&keyword) => members(a).map(|it| it.0).eq(members(b).map(|it| it.0)),
        count => count == subschemas(keyword, b).len(),
    }
}
