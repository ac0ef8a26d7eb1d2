//! A wrapper for state that few resources need: it allocates nothing until the value is changed from its
//! default.

use std::ops::{Deref, DerefMut};

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::Shared;

/// A value that usually equals its default, and is only allocated otherwise. It is copy-on-write like
/// [`Shared`], and is encoded like a plain `T`.
#[derive(Clone, Debug)]
pub(crate) struct LazyDefault<T>(Option<Shared<T>>);

/// A type with a static default, to read while nothing is allocated.
pub(crate) trait StaticDefault: Default + PartialEq + 'static {
    fn static_default() -> &'static Self;
}

impl<T: StaticDefault> LazyDefault<T> {
    pub(crate) fn new(value: T) -> Self {
        LazyDefault((value != *T::static_default()).then(|| Shared::new(value)))
    }
}

impl<T: Clone> LazyDefault<T> {
    /// Returns the value only if it is allocated. Use this for changes that have no effect on the default, to
    /// avoid allocating.
    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T> Default for LazyDefault<T> {
    fn default() -> Self {
        LazyDefault(None)
    }
}

impl<T: StaticDefault> Deref for LazyDefault<T> {
    type Target = T;
    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::static_default(),
        }
    }
}

impl<T: StaticDefault + Clone> DerefMut for LazyDefault<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: StaticDefault> PartialEq for LazyDefault<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: StaticDefault + Eq> Eq for LazyDefault<T> {}

impl<C, T: StaticDefault + Encode<C>> Encode<C> for LazyDefault<T> {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        (**self).encode(e, ctx)
    }
}

impl<'b, C, T: StaticDefault + Decode<'b, C>> Decode<'b, C> for LazyDefault<T> {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        T::decode(d, ctx).map(LazyDefault::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl StaticDefault for u8 {
        fn static_default() -> &'static u8 {
            &0
        }
    }

    #[test]
    fn a_lazy_default_allocates_only_when_given_a_non_default_value() {
        let mut lazy = LazyDefault::<u8>::default();
        assert_eq!(*lazy, 0);
        assert_eq!(lazy.get_mut(), None, "the default is not allocated");
        *lazy += 7;
        assert_eq!(*lazy, 7);
        assert_eq!(lazy, LazyDefault::new(7));
        *lazy = 0;
        assert_eq!(lazy, LazyDefault::default());
        assert_eq!(LazyDefault::new(0u8).get_mut(), None, "the default is not allocated");
        assert_eq!(minicbor::to_vec(&lazy).unwrap(), minicbor::to_vec(0u8).unwrap());
        let decoded: LazyDefault<u8> = minicbor::decode(&minicbor::to_vec(9u8).unwrap()).unwrap();
        assert_eq!(decoded, LazyDefault::new(9));
    }
}
