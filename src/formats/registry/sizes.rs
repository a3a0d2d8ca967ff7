//! Limits on the names in a schema. A name is copied for each type within its namespace, each column and each difference.

/// The most bytes of a name in a new schema, with its namespace or package.
pub(crate) const MAX_NAME: usize = 1024;

/// Checks the length of a name in a new schema.
pub(crate) fn check_length(name: &str) -> Result<(), String> {
    match name.len() {
        ..=MAX_NAME => Ok(()),
        length => Err(format!("the name {name:.40}... has {length} bytes: it must have at most {MAX_NAME}")),
    }
}

/// Returns the beginning of a text, of at most [`MAX_NAME`] bytes.
pub(crate) fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_NAME)]
}
