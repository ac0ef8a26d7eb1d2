//! Encodes a `SmallVec` like any other list, for `#[cbor(with = "…")]`. Lists that are almost always short
//! use a `SmallVec` to avoid an allocation.

use minicbor::{Decode, Decoder, Encode, Encoder};
use smallvec::{Array, SmallVec};

/// Encodes the list.
pub fn encode<A, C, W>(
    list: &SmallVec<A>,
    e: &mut Encoder<W>,
    ctx: &mut C,
) -> Result<(), minicbor::encode::Error<W::Error>>
where
    A: Array,
    A::Item: Encode<C>,
    W: minicbor::encode::Write,
{
    list.as_slice().encode(e, ctx)
}

/// Decodes the list.
pub fn decode<'b, A, C>(d: &mut Decoder<'b>, ctx: &mut C) -> Result<SmallVec<A>, minicbor::decode::Error>
where
    A: Array,
    A::Item: Decode<'b, C>,
{
    Vec::decode(d, ctx).map(SmallVec::from_vec)
}
