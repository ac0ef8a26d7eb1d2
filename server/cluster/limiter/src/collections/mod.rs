//! The containers of the state. They know nothing about limits.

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
