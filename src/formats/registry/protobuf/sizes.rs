//! Limits on the size of names in a file. Every definition's full name repeats its package and enclosing message names.

use super::file::{Enum, Extension, Field, FieldType, Message, ProtoFile};
use super::names::full;
use crate::sizes::check_length;

/// Limit on the total bytes of full names built for a schema and its imports, including those built during type
/// lookups.
pub(super) const MAX_NAMES: usize = 64 << 20;

/// The length of a package's or message's full name, and its number of dot-separated parts.
#[derive(Clone, Copy)]
struct Scope {
    length: usize,
    parts: usize,
}

impl Scope {
    fn inner(self, name: &str) -> Scope {
        Scope { length: self.length + name.len() + 1, parts: self.parts + name.split('.').count() }
    }

    /// Returns the name bytes needed for a field, whose type name is looked up in every enclosing scope.
    fn field_cost(self, field: &Field) -> usize {
        match if let FieldType::Map(_, value) = &field.kind { value } else { &field.kind } {
            FieldType::Named(name) | FieldType::Group(name) => self.lookup_cost(name),
            _ => self.length,
        }
    }

    fn lookup_cost(self, name: &str) -> usize {
        let tries = if name.starts_with('.') { 0 } else { self.parts };
        (self.length / 2 + name.len()).saturating_mul(tries).saturating_add(self.length + name.len())
    }

    fn definitions_cost(self, messages: &[Message], enums: &[Enum], extensions: &[Extension]) -> usize {
        let message_costs = messages.iter().map(|message| {
            let inner = self.inner(&message.name);
            let own = inner.length.saturating_mul(1 + message.oneofs.len() + message.range_options.len());
            let within = inner.definitions_cost(&message.messages, &message.enums, &message.extensions);
            total(message.fields.iter().map(|field| inner.field_cost(field)).chain([own, within]))
        });
        let enum_costs = enums.iter().map(|enum_def| self.length.saturating_mul(1 + enum_def.values.len()));
        let extension_costs = extensions.iter().flat_map(|extension| {
            let each = self.lookup_cost(&extension.extendee);
            extension.fields.iter().map(move |field| self.field_cost(field).saturating_add(each))
        });
        total(message_costs.chain(enum_costs).chain(extension_costs))
    }
}

fn total(sizes: impl Iterator<Item = usize>) -> usize {
    sizes.fold(0, usize::saturating_add)
}

impl ProtoFile {
    /// Estimates the total bytes of full names that the file needs, without building them.
    pub(super) fn size_of_names(&self) -> usize {
        let scope = Scope { length: 0, parts: 0 }.inner(&self.package);
        let service_costs = self.services.iter().flat_map(|service| {
            let inner = scope.inner(&service.name);
            let types =
                service.methods.iter().flat_map(|method| [&method.request.type_name, &method.response.type_name]);
            types.map(move |name| inner.lookup_cost(name))
        });
        total(service_costs.chain([scope.definitions_cost(&self.messages, &self.enums, &self.extensions)]))
    }

    /// Checks the lengths of the names in a new schema.
    pub(crate) fn check_lengths(&self) -> Result<(), String> {
        let mut pending = vec![(self.package.clone(), &self.messages, &self.enums, &self.extensions)];
        while let Some((scope, messages, enums, extensions)) = pending.pop() {
            check_length(&scope)?;
            extensions.iter().flat_map(|block| &block.fields).try_for_each(|field| check_length(&field.name))?;
            for enum_def in enums {
                check_length(&full(&scope, &enum_def.name))?;
                enum_def.values.iter().try_for_each(|value| check_length(&value.name))?;
            }
            for message in messages {
                message.fields.iter().try_for_each(|field| check_length(&field.name))?;
                pending.push((full(&scope, &message.name), &message.messages, &message.enums, &message.extensions));
            }
        }
        Ok(())
    }
}
