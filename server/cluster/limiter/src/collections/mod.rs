//! The containers of the state. They know nothing about limits.
//!
//! All tables are copy-on-write. So copying the whole state for a snapshot takes microseconds per thousand
//! entries, and the copy shares all unchanged memory with the original.

mod cow_map;
mod hash_index;
mod lazy_default;
mod linear_hashing;
mod shared;
mod small_map;
mod team_index;

pub(crate) use self::{
    cow_map::CowMap,
    hash_index::HashIndex,
    lazy_default::{LazyDefault, StaticDefault},
    linear_hashing::bucket_of,
    shared::Shared,
    small_map::SmallMap,
    team_index::TeamIndex,
};
