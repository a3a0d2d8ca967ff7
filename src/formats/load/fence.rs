//! Recognizes a Markdown code fence around a table, as in text copied from a chat or a README.

/// The opening line of a fenced code block.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fence {
    marker: char,
    length: usize,
}

impl Fence {
    /// Parses a row such as "```csv".
    pub(crate) fn opening(row: &csv::StringRecord) -> Option<Fence> {
        let line = only_cell(row)?;
        let marker = line.chars().next().filter(|first| matches!(first, '`' | '~'))?;
        let language = line.trim_start_matches(marker);
        let length = line.len() - language.len();
        (length >= 3 && !language.contains(marker)).then_some(Fence { marker, length })
    }

    /// Returns whether a row closes the block.
    pub(crate) fn is_closed_by(self, row: &csv::StringRecord) -> bool {
        only_cell(row)
            .is_some_and(|line| line.len() >= self.length && line.chars().all(|character| character == self.marker))
    }
}

fn only_cell(row: &csv::StringRecord) -> Option<&str> {
    if row.len() == 1 { row.get(0).map(str::trim) } else { None }
}
