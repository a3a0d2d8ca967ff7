//! The fields of a message by their names, for code that treats all messages alike.
//!
//! [`message!`](crate::message!) implements [`VisitMessageFields`] for each struct. Reading a message this way is slower
//! than using its struct, so use it only where speed does not matter, such as for error responses.

use std::any::Any;

use strandline_common::ids::Uuid;

use super::error::ErrorCode;
use super::primitives::{Str, WireCodec};

/// A struct of a message.
pub trait VisitMessageFields {
    /// Calls `visit` with each field of `version`, in the order of the message table.
    fn each_field<'a>(&'a mut self, version: i16, visit: &mut dyn FnMut(MessageFieldMut<'a>));
}

/// A field of a struct.
pub struct MessageFieldMut<'a> {
    /// Its name in the table.
    pub name: &'static str,
    /// Whether it may be null in this version.
    pub nullable: bool,
    /// Its value.
    pub value: FieldValueMut<'a>,
}

/// A value in a message.
pub enum FieldValueMut<'a> {
    /// An error code.
    Error(&'a mut ErrorCode),
    /// A text.
    Text(&'a mut Str),
    /// A text that may be null.
    NullableText(&'a mut Option<Str>),
    /// A UUID.
    Id(&'a mut Uuid),
    /// An 8-bit int.
    I8(&'a mut i8),
    /// A 16-bit int.
    I16(&'a mut i16),
    /// A 32-bit int.
    I32(&'a mut i32),
    /// A 64-bit int.
    I64(&'a mut i64),
    /// A struct.
    Struct(&'a mut dyn VisitMessageFields),
    /// An array.
    List(&'a mut dyn MessageArray),
    /// A value of another type, or null.
    Other,
}

/// An array.
pub trait MessageArray: Any {
    /// Calls `visit` with each item.
    fn each_item(&mut self, visit: &mut dyn FnMut(FieldValueMut<'_>));

    /// Returns the number of items.
    fn count(&self) -> usize;

    /// Returns the item at an index below [`MessageArray::count`].
    fn item(&mut self, at: usize) -> FieldValueMut<'_>;

    /// Exchanges two items.
    fn swap(&mut self, one: usize, other: usize);

    /// Appends an item with the default value.
    fn push_default(&mut self);

    /// Removes the items from this index on.
    fn truncate(&mut self, count: usize);

    /// Appends the items of `other` if both arrays have the same type.
    fn append(&mut self, other: &mut dyn MessageArray);
}

// Not methods of the trait, which are compiled for each type of item.
impl dyn MessageArray + '_ {
    /// Appends an item with the default value. Removes it again if `fill` returns `false`.
    pub fn push(&mut self, fill: &mut dyn FnMut(FieldValueMut<'_>) -> bool) -> bool {
        let end = self.count();
        self.push_default();
        let is_filled = fill(self.item(end));
        if !is_filled {
            self.truncate(end);
        }
        is_filled
    }

    /// Replaces an item by a default one, unless `fill` returns `false` for it.
    pub fn replace(&mut self, at: usize, fill: &mut dyn FnMut(FieldValueMut<'_>) -> bool) -> bool {
        let is_filled = self.push(fill);
        if is_filled {
            let last = self.count() - 1;
            self.swap(at, last);
            self.truncate(last);
        }
        is_filled
    }

    /// Removes the items for which `keep` returns `false`.
    pub fn retain(&mut self, keep: &mut dyn FnMut(FieldValueMut<'_>) -> bool) {
        let mut kept = 0;
        for at in 0..self.count() {
            if keep(self.item(at)) {
                self.swap(kept, at);
                kept += 1;
            }
        }
        self.truncate(kept);
    }
}

impl<T: WireCodec> MessageArray for Vec<T> {
    fn each_item(&mut self, visit: &mut dyn FnMut(FieldValueMut<'_>)) {
        self.iter_mut().for_each(|item| visit(item.value()));
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn item(&mut self, at: usize) -> FieldValueMut<'_> {
        self[at].value()
    }

    fn swap(&mut self, one: usize, other: usize) {
        <[T]>::swap(self, one, other);
    }

    fn push_default(&mut self) {
        self.push(T::default());
    }

    fn truncate(&mut self, count: usize) {
        Vec::truncate(self, count);
    }

    fn append(&mut self, other: &mut dyn MessageArray) {
        if let Some(other) = (other as &mut dyn Any).downcast_mut::<Vec<T>>() {
            Vec::append(self, other);
        }
    }
}
