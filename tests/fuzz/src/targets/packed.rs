//! Input files for `strandline load`, optionally compressed with gzip, zstd or zip.

use std::io::{Read, Write};

use strandline_load::InputFile;

/// Checks that reading the same file twice gives the same result.
pub fn run(bytes: &[u8]) {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    let Ok(mut source) = InputFile::new(file) else { return };
    let mut read = || {
        let mut unpacked = Vec::new();
        source.read().and_then(|reader| reader.take(1 << 20).read_to_end(&mut unpacked)).ok().map(|_| unpacked)
    };
    assert_eq!(read(), read());
}
