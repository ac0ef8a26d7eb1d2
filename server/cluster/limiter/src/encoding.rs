//! Stores a struct and its parts in one flat CBOR array.
//!
//! Snapshots and backups number the fields of the limiter, and those of a resource, across all topics. Each
//! topic lists its own numbers with [`stored_fields`], so that its fields stay private. The bytes are those
//! that `minicbor` would derive for one struct with all these fields.

use std::ops::Range;

use minicbor::{Decoder, Encoder, decode, encode};

/// A struct whose fields have fixed positions in an array. Sets of positions have one bit for each.
pub(crate) trait Fields {
    /// The positions of all fields.
    const ALL: u64;

    /// The positions that the array must include.
    fn needed(&self) -> u64;

    /// Writes the field at this position, or null if there is none.
    fn encode_field<W: encode::Write>(
        &self,
        position: u64,
        e: &mut Encoder<W>,
    ) -> Result<(), encode::Error<W::Error>>;

    /// Reads the field at this position, or skips the value if there is none.
    fn decode_field(&mut self, position: u64, d: &mut Decoder) -> Result<(), decode::Error>;

    /// Writes the array, up to the last field that is needed.
    fn encode_fields<W: encode::Write>(&self, e: &mut Encoder<W>) -> Result<(), encode::Error<W::Error>> {
        let length = u64::from(u64::BITS - self.needed().leading_zeros());
        e.array(length)?;
        (0..length).try_for_each(|position| self.encode_field(position, e))
    }

    /// Reads the fields at these positions. The others keep their values.
    fn decode_fields(&mut self, mut positions: Range<u64>, d: &mut Decoder) -> Result<(), decode::Error> {
        positions.try_for_each(|position| self.decode_field(position, d))
    }
}

/// Reads the length of an array, which must have at least the `required` fields that every release wrote.
pub(crate) fn array_length(d: &mut Decoder, required: u64) -> Result<u64, decode::Error> {
    d.array()?
        .filter(|length| *length >= required)
        .ok_or_else(|| decode::Error::message("fields are missing"))
}

/// Implements [`Fields`].
///
/// * `3 => name` stores a field at position 3. Never reuse a position. Two fields at one position do not
///   compile.
/// * `unless f` lets the array end before a field for which `f` is true. A new field needs this, so that
///   older nodes can read the state and compute the same bytes.
/// * `with m` encodes the field with the functions of the module `m`.
/// * `parts { name: Type }` adds the fields of other structs.
macro_rules! stored_fields {
    (
        $owner:ty { $($position:literal => $field:ident $(unless $is_unset:path)? $(, with $codec:ident)?;)* }
        $(parts { $($part:ident: $type:ty,)* })?
    ) => {
        impl $crate::encoding::Fields for $owner {
            const ALL: u64 = $crate::encoding::disjoint_union(&[$(1 << $position,)* $($(<$type>::ALL,)*)?]);

            fn needed(&self) -> u64 {
                let unset = 0 $($(| u64::from($is_unset(&self.$field)) << $position)?)*;
                (Self::ALL $($(& !<$type>::ALL)*)? & !unset) $($(| self.$part.needed())*)?
            }

            fn encode_field<W: minicbor::encode::Write>(
                &self,
                position: u64,
                e: &mut minicbor::Encoder<W>,
            ) -> Result<(), minicbor::encode::Error<W::Error>> {
                match position {
                    $($position => stored_fields!(@encode $($codec)?)(&self.$field, e, &mut ()),)*
                    $($(0..64 if <$type>::ALL & 1 << position != 0 => self.$part.encode_field(position, e),)*)?
                    _ => e.null()?.ok(),
                }
            }

            fn decode_field(&mut self, position: u64, d: &mut minicbor::Decoder) -> Result<(), minicbor::decode::Error> {
                match position {
                    $($position => self.$field = stored_fields!(@decode $($codec)?)(d, &mut ())?,)*
                    $($(0..64 if <$type>::ALL & 1 << position != 0 => self.$part.decode_field(position, d)?,)*)?
                    _ => d.skip()?,
                }
                Ok(())
            }
        }
    };
    (@encode) => { minicbor::Encode::encode };
    (@decode) => { minicbor::Decode::decode };
    (@encode $codec:ident) => { $codec::encode };
    (@decode $codec:ident) => { $codec::decode };
}
pub(crate) use stored_fields;

/// Joins sets of positions, which must not overlap.
pub(crate) const fn disjoint_union(sets: &[u64]) -> u64 {
    let [first, others @ ..] = sets else { return 0 };
    let others = disjoint_union(others);
    assert!(*first & others == 0, "two fields have the same position");
    *first | others
}
