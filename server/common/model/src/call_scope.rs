//! Selects a group of calls by their labels: key, operation, consumer and subject.

use minicbor::{Decode, Encode};

use super::Label;

/// The group of calls that have this key, operation, consumer and subject. An empty field matches any value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct CallScope {
    /// The key that the calls use.
    #[n(0)]
    pub key: Label,
    /// The operation, or the endpoint of calls that have no operation.
    #[n(1)]
    pub operation: Label,
    /// The consumer that makes the calls.
    #[n(2)]
    pub consumer: Label,
    /// The subject on whose behalf the calls are made.
    #[n(3)]
    pub subject: Label,
}

/// A property of a call by which a vendor may count calls, in addition to the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum CallLabel {
    /// The call's operation.
    #[n(0)]
    Operation,
    /// The consumer that makes the call.
    #[n(1)]
    Consumer,
    /// The subject on whose behalf the call is made.
    #[n(2)]
    Subject,
}

impl CallScope {
    /// The group of all calls that use `key`, or of all calls to the resource if `key` is empty.
    pub fn of_key(key: Label) -> CallScope {
        CallScope { key, ..CallScope::default() }
    }

    /// Whether the group of calls is restricted by operation, consumer or subject, and not only by key.
    pub fn is_narrow(&self) -> bool {
        !(self.operation.is_empty() && self.consumer.is_empty() && self.subject.is_empty())
    }

    /// Which of the key, operation, consumer and subject are set.
    pub fn shape(&self) -> CallShape {
        let mut bits = 0;
        for (bit, label) in [&self.key, &self.operation, &self.consumer, &self.subject].iter().enumerate() {
            if !label.is_empty() {
                bits |= 1 << bit;
            }
        }
        CallShape(bits)
    }

    /// Returns a copy that keeps only those of the key, operation, consumer and subject that `shape` selects.
    pub fn in_shape(&self, shape: CallShape) -> CallScope {
        let take = |bit: u8, label: &Label| {
            if shape.0 & (1 << bit) == 0 { Label::default() } else { label.clone() }
        };
        CallScope {
            key: take(0, &self.key),
            operation: take(1, &self.operation),
            consumer: take(2, &self.consumer),
            subject: take(3, &self.subject),
        }
    }
}

/// Which fields of a [`CallScope`] are set: one bit each for the key, the operation, the consumer and the
/// subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallShape(u8);

/// The combinations of fields ([`CallShape`]) that the stored groups of calls use, so that a lookup can skip
/// all other combinations. It is a bit set: four fields give 16 shapes, and bit n is set if the shape with
/// the value n is present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct CallShapes(#[n(0)] u16);

impl CallShapes {
    /// Adds a combination of fields.
    pub fn add(&mut self, shape: CallShape) {
        self.0 |= 1 << shape.0;
    }

    /// The combinations that have been added.
    pub fn iter(self) -> impl Iterator<Item = CallShape> {
        (0..16).filter(move |shape| self.0 & (1 << shape) != 0).map(CallShape)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_scope_can_select_any_combination_of_key_operation_consumer_and_subject() {
        let [key, operation, consumer, subject] =
            ["blue", "search", "crm", "jane"].map(|label| Label::new(label).unwrap());
        let call = CallScope { key, operation, consumer, subject };
        let mut shapes = CallShapes::default();
        // Four optional fields give 16 shapes. All are narrow except two: no field at all, and only the key.
        let scopes: Vec<_> = (0..16).map(|shape| call.in_shape(CallShape(shape))).collect();
        for (shape, scope) in (0..16).zip(&scopes) {
            assert_eq!(scope.shape(), CallShape(shape));
            shapes.add(scope.shape());
        }
        assert_eq!(shapes.iter().count(), 16);
        assert_eq!(call.in_shape(CallShape(0b0000)), CallScope::default());
        assert_eq!(call.in_shape(CallShape(0b1111)), call);
        assert_eq!(scopes.iter().filter(|scope| scope.is_narrow()).count(), 14);
    }
}
