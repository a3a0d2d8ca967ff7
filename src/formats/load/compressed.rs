//! Streaming decompression of input files: gzip, zstd, and zip archives that contain a single file.

use std::fs::File;
use std::io::{self, BufReader, Error, ErrorKind, Read, Seek};

use flate2::bufread::MultiGzDecoder;
use zip::ZipArchive;
use zip::result::ZipError;

use super::InputError;

/// The number of leading bytes used to detect a file's format.
const MAGIC_PREFIX_BYTES: u64 = 4;

/// A file that can be read several times.
#[derive(Debug)]
pub struct InputFile {
    file: File,
    packing: Packing,
    /// The original file name stored in the archive.
    inner_name: Option<String>,
}

#[derive(Debug)]
enum Packing {
    None,
    Gzip,
    Zstd,
    /// The archive, and the index of its only file.
    Zip(ZipArchive<File>, usize),
}

impl InputFile {
    /// Wraps a file, detecting its compression from the leading bytes.
    ///
    /// # Errors
    /// Returns a message with advice if the file is an archive that cannot be read as a single file.
    pub fn new(mut file: File) -> Result<InputFile, InputError> {
        let to_message = |error: io::Error| error.to_string();
        let beginning = beginning(&mut file).map_err(to_message)?;
        let (packing, inner_name) = match &beginning[..] {
            [0x1F, 0x8B, ..] => {
                file.rewind().map_err(to_message)?;
                let mut unpacked = MultiGzDecoder::new(BufReader::new(&mut file));
                // Reading the first byte makes the decoder parse the gzip header.
                let _ = unpacked.read(&mut [0]);
                let name = unpacked.header().and_then(|header| header.filename());
                (Packing::Gzip, name.map(|name| String::from_utf8_lossy(name).into_owned()))
            }
            // A zstd frame, or the skippable frame that pzstd writes first.
            [0x28, 0xB5, 0x2F, 0xFD, ..] | [0x50..=0x5F, 0x2A, 0x4D, 0x18, ..] => (Packing::Zstd, None),
            // A zip archive starts with a file header, or with its end record if it is empty.
            [b'P', b'K', 3 | 5, 4 | 6, ..] => {
                let mut archive = ZipArchive::new(file.try_clone().map_err(to_message)?).map_err(unreadable)?;
                let ZipEntry { index, name } = only_entry(&mut archive)?;
                if archive.offset() > 0 || archive.has_duplicate_names() {
                    return Err(InputError(
                        "it contains multiple zip archives or duplicate file names: unpack it first".to_owned(),
                    ));
                }
                (Packing::Zip(archive, index), Some(name))
            }
            _ => (Packing::None, None),
        };
        Ok(InputFile { file, packing, inner_name })
    }

    /// Returns the file's name before compression, if the archive records it.
    pub fn inner_name(&self) -> Option<&str> {
        self.inner_name.as_deref()
    }

    /// Returns whether the file is compressed or archived.
    pub fn is_packed(&self) -> bool {
        !matches!(self.packing, Packing::None)
    }

    /// Returns a reader over the decompressed content, from the start.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&mut self) -> io::Result<Box<dyn Read + '_>> {
        self.file.rewind()?;
        let file = &mut self.file;
        let reader: Box<dyn Read + '_> = match &mut self.packing {
            Packing::None => return Ok(Box::new(file)),
            Packing::Gzip => Box::new(MultiGzDecoder::new(BufReader::new(file))),
            Packing::Zstd => Box::new(zstd::Decoder::new(file)?),
            Packing::Zip(archive, index) => Box::new(archive.by_index(*index)?),
        };
        Ok(Box::new(Unpacked(reader)))
    }

    /// Returns the decompressed content as a file, for readers that need random access.
    ///
    /// # Errors
    /// Fails if the input cannot be read, or the temporary file cannot be written.
    pub fn into_file(mut self) -> io::Result<File> {
        if !self.is_packed() {
            self.file.rewind()?;
            return Ok(self.file);
        }
        let mut unpacked = tempfile::tempfile()?;
        io::copy(&mut self.read()?, &mut unpacked)?;
        unpacked.rewind()?;
        Ok(unpacked)
    }
}

fn beginning(file: &mut File) -> io::Result<Vec<u8>> {
    file.rewind()?;
    let mut beginning = Vec::new();
    file.take(MAGIC_PREFIX_BYTES).read_to_end(&mut beginning)?;
    Ok(beginning)
}

/// A decompressing reader that reports errors as a damaged or incomplete file.
struct Unpacked<'a>(Box<dyn Read + 'a>);

impl Read for Unpacked<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            kind => Error::new(kind, format!("could not unpack it, because it is damaged or incomplete: {error}")),
        })
    }
}

/// A file in a zip archive.
struct ZipEntry {
    index: usize,
    name: String,
}

/// Returns the only file of a zip archive.
fn only_entry(archive: &mut ZipArchive<File>) -> Result<ZipEntry, String> {
    let mut files = Vec::new();
    for (index, name) in archive.file_names().enumerate() {
        let name = name.map_err(unreadable)?;
        // Skip directories and macOS metadata.
        if !name.ends_with('/') && !name.starts_with("__MACOSX/") && !name.ends_with(".DS_Store") {
            files.push(ZipEntry { index, name: name.into_owned() });
        }
    }

    let [ZipEntry { index, name }] = &files[..] else {
        return Err(file_count_error(files.iter().map(|file| file.name.as_str()).collect()));
    };

    let method = archive.by_index(*index).map_err(unreadable)?.compression();
    if !zip::SUPPORTED_COMPRESSION_METHODS.contains(&method) {
        return Err(format!("it is a zip archive with compression method {}: unpack it first", number(method)));
    }
    Ok(ZipEntry { index: *index, name: name.clone() })
}

/// Returns a compression method's numeric ID in the zip specification.
#[allow(deprecated)]
fn number(method: zip::CompressionMethod) -> u16 {
    method.to_u16()
}

/// Returns the error message for a zip archive that cannot be read.
fn unreadable(error: ZipError) -> String {
    match error {
        ZipError::UnsupportedArchive(ZipError::PASSWORD_REQUIRED) => {
            "it is a password-protected zip archive: unpack it first".to_owned()
        }
        error => format!("it is a damaged or incomplete zip archive: {error}"),
    }
}

/// Returns the error message for an archive that is empty or contains several files.
fn file_count_error(names: Vec<&str>) -> String {
    if names.iter().any(|name| name.starts_with("xl/")) {
        return "it is an Excel workbook: save the sheet as CSV".to_owned();
    }
    if names.contains(&"content.xml") {
        return "it is a LibreOffice document: save the sheet as CSV".to_owned();
    }
    let some = names.iter().take(3).copied().collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => "it is an empty zip archive".to_owned(),
        count => format!("it is a zip archive with {count} files ({some}, ...): unpack it, and load them one by one"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Crc;

    use super::*;

    fn file(bytes: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    fn read(bytes: &[u8]) -> Result<String, String> {
        let mut source = InputFile::new(file(bytes))?;
        let mut texts = Vec::new();
        for _ in 0..2 {
            let mut text = String::new();
            source.read().unwrap().read_to_string(&mut text).map_err(|error| error.to_string())?;
            texts.push(text);
        }
        assert_eq!(texts[0], texts[1]);
        Ok(texts.remove(0))
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut packed = flate2::GzBuilder::new().filename("people.csv").write(Vec::new(), flate2::Compression::fast());
        packed.write_all(text).unwrap();
        packed.finish().unwrap()
    }

    /// Builds a zip archive from `(name, flags, compression method, content)` tuples.
    fn zip(files: &[(&str, u16, u16, &[u8])]) -> Vec<u8> {
        let mut archive = Vec::new();
        let mut list = Vec::new();
        for (name, flags, method, content) in files {
            let mut crc = Crc::new();
            crc.update(content);
            let mut packed = flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::fast());
            packed.write_all(content).unwrap();
            let packed = if *method == 8 { packed.finish().unwrap() } else { content.to_vec() };
            let mut common =
                [&flags.to_le_bytes()[..], &method.to_le_bytes(), &[0; 4], &crc.sum().to_le_bytes()].concat();
            for size in [packed.len(), content.len()] {
                common.extend_from_slice(&(size as u32).to_le_bytes());
            }
            common.extend_from_slice(&(name.len() as u16).to_le_bytes());
            common.extend_from_slice(&[0; 2]);
            list.extend_from_slice(b"PK\x01\x02\0\0\0\0");
            list.extend_from_slice(&common);
            list.extend_from_slice(&[0; 10]);
            list.extend_from_slice(&(archive.len() as u32).to_le_bytes());
            list.extend_from_slice(name.as_bytes());
            archive.extend_from_slice(b"PK\x03\x04\0\0");
            archive.extend_from_slice(&common);
            archive.extend_from_slice(name.as_bytes());
            archive.extend_from_slice(&packed);
        }
        let start = archive.len() as u32;
        let len = list.len() as u32;
        let count = files.len() as u16;
        archive.extend_from_slice(&list);
        archive.extend_from_slice(b"PK\x05\x06\0\0\0\0");
        archive.extend_from_slice(&[count.to_le_bytes(), count.to_le_bytes()].concat());
        archive.extend_from_slice(&[len.to_le_bytes(), start.to_le_bytes()].concat());
        archive.extend_from_slice(&[0; 2]);
        archive
    }

    #[test]
    fn compressed_files_are_read_as_their_content() {
        let text = "id,name\n1,Ann\n".repeat(1000);
        let half = text.len() / 2;
        let in_two = [gzip(&text.as_bytes()[..half]), gzip(&text.as_bytes()[half..])].concat();
        for packed in [
            text.as_bytes().to_vec(),
            gzip(text.as_bytes()),
            in_two,
            zstd::encode_all(text.as_bytes(), 1).unwrap(),
            [&b"P*M\x18\0\0\0\0"[..], &zstd::encode_all(text.as_bytes(), 1).unwrap()].concat(),
            zip(&[("people.csv", 0, 8, text.as_bytes())]),
            zip(&[
                ("data/", 0, 0, b""),
                ("data/people.csv", 0, 0, text.as_bytes()),
                ("__MACOSX/._people.csv", 0, 0, b"x"),
            ]),
        ] {
            assert_eq!(read(&packed), Ok(text.clone()));
        }
        assert_eq!(InputFile::new(file(&gzip(b"a"))).unwrap().inner_name(), Some("people.csv"));
        assert_eq!(read(b""), Ok(String::new()));
    }

    #[test]
    fn unsupported_or_damaged_archive_errors_name_the_problem() {
        let cut = gzip("id,name\n".repeat(100).as_bytes());
        let mut damaged = zip(&[("a.csv", 0, 0, b"id,name\n")]);
        damaged[36] = b'X';
        for (bytes, expected) in [
            (&cut[..cut.len() - 9], "could not unpack it, because it is damaged or incomplete"),
            (&damaged, "could not unpack it, because it is damaged or incomplete: Invalid checksum"),
            (
                &zip(&[("a.csv", 0, 0, b""), ("b.csv", 0, 0, b"")]),
                "it is a zip archive with 2 files (a.csv, b.csv, ...)",
            ),
            (&zip(&[("xl/workbook.xml", 0, 0, b""), ("xl/a.xml", 0, 0, b"")]), "it is an Excel workbook"),
            (&zip(&[("a.csv", 0, 0, b"1"), ("a.csv", 0, 0, b"2")]), "it contains multiple zip archives or duplicate"),
            (
                &[zip(&[("a.csv", 0, 0, b"1")]), zip(&[("b.csv", 0, 0, b"22")])].concat(),
                "it contains multiple zip archives",
            ),
            (&zip(&[]), "it is an empty zip archive"),
            (&zip(&[("a.csv", 1, 0, b"")]), "it is a password-protected zip archive"),
            (&zip(&[("a.csv", 0, 14, b"")]), "it is a zip archive with compression method 14"),
            (b"PK\x03\x04", "it is a damaged or incomplete zip archive"),
        ] {
            let error = read(bytes).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
