//! Limits on name length in a schema. Long names multiply memory use, because a name is copied into every type in its
//! namespace, every column and every compatibility message.

/// Maximum length in bytes of a name in a new schema, including its namespace or package.
pub(crate) const MAX_NAME: usize = 1024;

/// Checks the length of a name in a new schema.
pub(crate) fn check_length(name: &str) -> Result<(), String> {
    match name.len() {
        ..=MAX_NAME => Ok(()),
        length => Err(format!("the name {name:.40}... has {length} bytes: it must have at most {MAX_NAME}")),
    }
}

/// Truncates a string to at most [`MAX_NAME`] bytes, at a character boundary.
pub(crate) fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_NAME)]
}
