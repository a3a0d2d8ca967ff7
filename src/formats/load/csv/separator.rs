//! Detects the separator of a CSV file from a sample of its first lines.

use std::cmp::Reverse;

use super::SAMPLE_BYTES;
use crate::padding::Unpadded;

/// The candidate separators, tried if the user does not specify one.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// Ranks a candidate separator. The fields are compared in order, and the greater score wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SplitScore {
    /// The number of lines in rows of 2 to [`Split::width`] cells.
    matching_lines: usize,
    later_unsplit_rows: Reverse<usize>,
    rows_before_first_split: Reverse<usize>,
}

/// The result of parsing the sample with one candidate separator.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Split {
    separator: u8,
    /// The number of cells in the first row that has several, which is usually the header.
    pub(super) width: usize,
    score: SplitScore,
}

/// Detects the separator from a sample of the start of the file.
pub(super) fn find_separator(beginning: &[u8]) -> Result<u8, String> {
    let mut splits: Vec<Split> =
        SEPARATORS.iter().filter_map(|separator| score_separator(beginning, *separator)).collect();
    splits.sort_by_key(|split| Reverse(split.score));
    match &splits[..] {
        [] => Ok(b','),
        [one, other, ..] if one.score == other.score => Err(format!(
            "its separator may be {:?} or {:?}: choose one with --separator",
            char::from(one.separator),
            char::from(other.separator)
        )),
        [one, ..] => Ok(one.separator),
    }
}

/// Scores how well `separator` splits a sample of the file. Returns `None` if no row has several cells.
pub(super) fn score_separator(beginning: &[u8], separator: u8) -> Option<Split> {
    // The last line may be incomplete.
    let is_truncated = beginning.len() as u64 == SAMPLE_BYTES;
    let end = if is_truncated { beginning.iter().rposition(|byte| b"\r\n".contains(byte))? } else { beginning.len() };
    let text = Unpadded::new(&beginning[..end], separator);
    let reader = csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(text);

    // With the wrong separator, a multi-line cell is parsed as several rows, so compare line counts instead of row
    // counts.
    let count_lines = |row: &csv::ByteRecord| {
        row.as_slice().split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()).count().max(1)
    };
    let rows: Vec<_> =
        reader.into_byte_records().map_while(Result::ok).map(|record| (record.len(), count_lines(&record))).collect();

    let first = rows.iter().position(|(cells, _)| *cells > 1)?;
    let (width, _) = rows[first];
    // The first row counts as one line, because with the wrong separator a closing quote can open a cell that swallows
    // all later lines.
    let later = rows[first + 1..].iter().filter(|(cells, _)| (2..=width).contains(cells));
    let matching_lines = 1 + later.map(|(_, lines)| lines).sum::<usize>();
    let unsplit_rows = rows[first..].iter().filter(|(cells, _)| *cells == 1).count();
    let score = SplitScore {
        matching_lines,
        later_unsplit_rows: Reverse(unsplit_rows),
        rows_before_first_split: Reverse(first),
    };
    Some(Split { separator, width, score })
}

/// Returns whether every separator in the first row is followed by a space, in which case the space is part of the
/// separator.
pub(super) fn is_spaced(beginning: &[u8], separator: u8) -> bool {
    let end = beginning.iter().position(|byte| *byte == b'\n').unwrap_or(beginning.len());
    let mut cells = beginning[..end].split(|byte| *byte == separator).skip(1).peekable();
    cells.peek().is_some() && cells.all(|cell| cell.first() == Some(&b' '))
}
