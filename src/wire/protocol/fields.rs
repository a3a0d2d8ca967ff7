//! Access to message fields by name, for code that is generic over all messages.
//!
//! [`message!`](crate::message!) implements [`VisitMessageFields`] for each struct. Reading a message this way is
//! slower than using its struct, so use it only where speed does not matter, such as for error responses.

use std::any::Any;

use strandline_common::ids::Uuid;

use super::error::ErrorCode;
use super::primitives::{Str, WireCodec};

/// A message struct whose fields can be visited by name.
pub trait VisitMessageFields {
    /// Calls `visit` with each field of `version`, in the order of the message table.
    fn each_field<'a>(&'a mut self, version: i16, visit: &mut dyn FnMut(MessageFieldMut<'a>));
}

/// A mutable view of one field in a message struct.
pub struct MessageFieldMut<'a> {
    /// The field's name in the message table.
    pub name: &'static str,
    /// Whether the field may be null in this version.
    pub nullable: bool,
    /// The field's value.
    pub value: FieldValueMut<'a>,
}

/// A value in a message.
pub enum FieldValueMut<'a> {
    /// An error code.
    Error(&'a mut ErrorCode),
    /// A string.
    Text(&'a mut Str),
    /// A nullable string.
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

/// A type-erased array in a message.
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

    /// Shortens the array to `count` items.
    fn truncate(&mut self, count: usize);

    /// Appends the items of `other` if both arrays have the same type.
    fn append(&mut self, other: &mut dyn MessageArray);
}

// Inherent methods, because trait methods would be compiled once per item type.
impl dyn MessageArray + '_ {
    /// Appends a default item and passes it to `fill`. The item is removed again if `fill` returns `false`.
    pub fn push(&mut self, fill: &mut dyn FnMut(FieldValueMut<'_>) -> bool) -> bool {
        let end = self.count();
        self.push_default();
        let is_filled = fill(self.item(end));
        if !is_filled {
            self.truncate(end);
        }
        is_filled
    }

    /// Replaces the item at `at` with a default item that `fill` populates. Keeps the old item if `fill` returns
    /// `false`.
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
