//! Prices a batch as the calls that it contains. Parts that count on the same limits form a group, and each
//! group gets a permit.
//!
//! For example, a Gmail batch with 30 reads of Ann's mailbox and 20 of Bob's has two groups. The mailbox is
//! the "subject", and the kind of call is the "operation".

use tollgate_client::Scope;
use tollgate_vendors::{
    batch::PartRequest,
    route::{Match, operation_matches},
};

use crate::state::{cost::AMOUNT_MAX, definition::Definition, labels::Labels};

/// A batch with more parts is not split. It costs what the route of the whole call says.
const PARTS_MAX: usize = 1_000;

#[derive(Clone)]
pub struct Batch {
    /// Sorted by subject and operation. All batches acquire their permits in this order, so that two batches
    /// cannot deadlock on concurrency limits.
    pub groups: Vec<Group>,
    /// The id of each part, and the position of its group.
    parts: Vec<(Option<String>, usize)>,
}

#[derive(Clone, Default)]
pub struct Group {
    pub subject: String,
    pub operation: String,
    pub cost: u64,
    /// The cost in other units than requests, such as `("credits", 5)`.
    pub amounts: Vec<(String, u64)>,
}

impl Batch {
    /// Groups the parts of a batch. Returns `None` if there are no parts or too many. `route_of` finds a
    /// part's route. `labels` belong to the whole call, and supply the default subject and operation.
    pub fn of(
        requests: Vec<PartRequest>,
        labels: &Labels,
        definition: &Definition,
        route_of: impl Fn(&PartRequest) -> Match,
    ) -> Option<Batch> {
        if !(1..=PARTS_MAX).contains(&requests.len()) {
            return None;
        }
        let priced: Vec<_> = requests.iter().map(|part| price(&route_of(part), labels, definition)).collect();

        // Create an empty group for each subject and operation, and then add each part to its group.
        let mut keys: Vec<_> = priced.iter().map(Group::key).collect();
        keys.sort();
        keys.dedup();
        let mut batch = Batch { groups: Vec::new(), parts: Vec::new() };
        for (subject, operation) in keys.iter().cloned() {
            batch.groups.push(Group { subject, operation, ..Group::default() });
        }
        for (request, part) in requests.into_iter().zip(priced) {
            let position = keys.binary_search(&part.key()).ok()?;
            batch.groups[position].add(part);
            batch.parts.push((request.id, position));
        }
        Some(batch)
    }

    /// The index in `groups` for one part of the response. A part without a known id is matched by its
    /// `position` among the parts.
    pub fn group_of(&self, id: Option<&str>, position: usize) -> Option<usize> {
        let by_id = self.parts.iter().find(|(known, _)| id.is_some() && known.as_deref() == id);
        by_id.or(self.parts.get(position)).map(|(_, group)| *group)
    }
}

impl Group {
    fn add(&mut self, part: Group) {
        self.cost = self.cost.saturating_add(part.cost).min(AMOUNT_MAX);
        for (dimension, amount) in part.amounts {
            match self.amounts.iter_mut().find(|(known, _)| *known == dimension) {
                Some((_, sum)) => *sum = sum.saturating_add(amount).min(AMOUNT_MAX),
                None => self.amounts.push((dimension, amount)),
            }
        }
    }

    fn key(&self) -> (String, String) {
        (self.subject.clone(), self.operation.clone())
    }
}

/// Computes the labels and the cost of one part, as a group that contains only that part.
fn price(route: &Match, whole: &Labels, definition: &Definition) -> Group {
    let operation = route.operation.as_deref().unwrap_or_default();
    // Keep only the labels that select a limit, so that a batch needs few permits.
    let mut patterns = definition.0.limits.iter().flat_map(|limit| &limit.operations);
    let selects_limit = patterns.any(|pattern| operation_matches(pattern, operation));
    // The bodies of parts are not read.
    let no_body: &[u8] = &[];
    let subject = if definition.has_scope(Scope::Subject) { route.subject(no_body) } else { None };
    let (cost, amount) = route.price(no_body);
    let has_limit_on = |dimension: &str| definition.max_amount(dimension).is_some();
    Group {
        subject: subject.unwrap_or_else(|| whole.subject.clone()),
        operation: if selects_limit { operation } else { &whole.operation }.to_owned(),
        cost: cost.unwrap_or_else(|| definition.cost_of(operation)),
        amounts: amount.into_iter().filter(|(dimension, _)| has_limit_on(dimension)).collect(),
    }
}
