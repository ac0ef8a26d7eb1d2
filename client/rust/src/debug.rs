//! Implements `Debug` for types that hold closures, connections or secrets. Only the listed fields are shown.

/// For example, `debug!(Pipeline<T, E> { concurrency })` makes a pipeline print as
/// `Pipeline { concurrency: 32, .. }`.
macro_rules! debug {
    ($type:ident $(<$($generic:ident),+>)? { $($field:ident),* }) => {
        impl $(<$($generic),+>)? std::fmt::Debug for $type $(<$($generic),+>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($type))$(.field(stringify!($field), &self.$field))*.finish_non_exhaustive()
            }
        }
    };
}

pub(crate) use debug;
