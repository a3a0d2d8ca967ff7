//! Limits on the names in a file. Each definition has a copy of the name of its package and of the messages around it.

use super::file::{Enum, Extension, Field, FieldType, Message, ProtoFile};
use super::names::full;
use crate::sizes::check_length;

/// How many bytes of full names are created for a schema with its imports, also to look up types.
pub(super) const MAX_NAMES: usize = 64 << 20;

/// The length of the full name of a package or a message, and the number of its parts.
#[derive(Clone, Copy)]
struct Scope {
    length: usize,
    parts: usize,
}

impl Scope {
    fn inner(self, name: &str) -> Scope {
        Scope { length: self.length + name.len() + 1, parts: self.parts + name.split('.').count() }
    }

    /// Returns the bytes that a field takes: the name of its type is looked up in each scope around it.
    fn of_field(self, field: &Field) -> usize {
        match if let FieldType::Map(_, value) = &field.kind { value } else { &field.kind } {
            FieldType::Named(name) | FieldType::Group(name) => self.of_lookup(name),
            _ => self.length,
        }
    }

    fn of_lookup(self, name: &str) -> usize {
        let tries = if name.starts_with('.') { 0 } else { self.parts };
        (self.length / 2 + name.len()).saturating_mul(tries).saturating_add(self.length + name.len())
    }

    fn of_definitions(self, messages: &[Message], enums: &[Enum], extensions: &[Extension]) -> usize {
        let of_messages = messages.iter().map(|message| {
            let inner = self.inner(&message.name);
            let own = inner.length.saturating_mul(1 + message.oneofs.len() + message.range_options.len());
            let within = inner.of_definitions(&message.messages, &message.enums, &message.extensions);
            total(message.fields.iter().map(|field| inner.of_field(field)).chain([own, within]))
        });
        let of_enums = enums.iter().map(|it| self.length.saturating_mul(1 + it.values.len()));
        let of_extensions = extensions.iter().flat_map(|extension| {
            let each = self.of_lookup(&extension.of);
            extension.fields.iter().map(move |field| self.of_field(field).saturating_add(each))
        });
        total(of_messages.chain(of_enums).chain(of_extensions))
    }
}

fn total(sizes: impl Iterator<Item = usize>) -> usize {
    sizes.fold(0, usize::saturating_add)
}

impl ProtoFile {
    /// Returns about how many bytes of full names are created for the file, without creating any.
    pub(super) fn size_of_names(&self) -> usize {
        let scope = Scope { length: 0, parts: 0 }.inner(&self.package);
        let of_services = self.services.iter().flat_map(|service| {
            let inner = scope.inner(&service.name);
            let types = service.methods.iter().flat_map(|method| [&method.request.0, &method.response.0]);
            types.map(move |name| inner.of_lookup(name))
        });
        total(of_services.chain([scope.of_definitions(&self.messages, &self.enums, &self.extensions)]))
    }

    /// Checks the lengths of the names in a new schema.
    pub(crate) fn check_lengths(&self) -> Result<(), String> {
        let mut waiting = vec![(self.package.clone(), &self.messages, &self.enums, &self.extensions)];
        while let Some((scope, messages, enums, extensions)) = waiting.pop() {
            check_length(&scope)?;
            extensions.iter().flat_map(|it| &it.fields).try_for_each(|field| check_length(&field.name))?;
            for of_values in enums {
                check_length(&full(&scope, &of_values.name))?;
                of_values.values.iter().try_for_each(|value| check_length(&value.name))?;
            }
            for message in messages {
                message.fields.iter().try_for_each(|field| check_length(&field.name))?;
                waiting.push((full(&scope, &message.name), &message.messages, &message.enums, &message.extensions));
            }
        }
        Ok(())
    }
}
