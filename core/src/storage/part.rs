//! Optional parts of a node, which a storage includes or omits at compile time.

#[cfg(feature = "alloc")]
extern crate alloc;

use core::ops::{Deref, DerefMut};

/// A part of type `T` that a storage either includes ([`Present`]) or omits.
pub trait Part<T>: Clone + Deref<Target = T> + DerefMut {
    /// Wraps the part. Returns `None` if the storage omits it.
    fn new(part: T) -> Option<Self>;
}

/// A part that the storage includes.
#[derive(Clone, Debug)]
pub struct Present<T>(T);

/// A part that the storage omits. The type is uninhabited, so the part takes no memory and its code is not linked.
#[derive(Clone, Debug)]
pub struct Absent<T>(!, core::marker::PhantomData<T>);

impl<T> Deref for Present<T> {
    type Target = T;
    #[inline(always)]
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Present<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Clone> Part<T> for Present<T> {
    #[inline(always)]
    fn new(part: T) -> Option<Self> {
        Some(Self(part))
    }
}

impl<T> Deref for Absent<T> {
    type Target = T;
    fn deref(&self) -> &T {
        match self.0 {}
    }
}

impl<T> DerefMut for Absent<T> {
    fn deref_mut(&mut self) -> &mut T {
        match self.0 {}
    }
}

impl<T: Clone> Part<T> for Absent<T> {
    fn new(_: T) -> Option<Self> {
        None
    }
}

/// Selects a present or absent part at compile time.
#[derive(Clone, Copy, Debug)]
#[doc(alias = "Select")]
pub struct Whether<const THERE: bool>;

/// See [`Whether`].
pub trait Parts {
    /// The type of a part `T`.
    type Part<T: Clone>: Part<T>;
}

impl Parts for Whether<true> {
    type Part<T: Clone> = Present<T>;
}

impl Parts for Whether<false> {
    type Part<T: Clone> = Absent<T>;
}

/// A boxed part takes no memory until it is created.
#[cfg(feature = "alloc")]
impl<T: Clone> Part<T> for alloc::boxed::Box<T> {
    fn new(part: T) -> Option<Self> {
        Some(Self::new(part))
    }
}
