//! Parses PEM text into blocks, each with a label, content bytes and an optional cipher.
//!
//! ```text
//! Text before a block is skipped.
//! -----BEGIN RSA PRIVATE KEY-----
//! Proc-Type: 4,ENCRYPTED                                  only with an encrypted key in OpenSSL's traditional form
//! DEK-Info: AES-256-CBC,FFA655DE4D218352B038B47846689010  the cipher, and its initialization vector in hexadecimal
//!
//! 7SStF7Y8NWN67VFZWnYvGgwkJ2MMbtv1NGI8GM7JiP7HJrdkaFMMbNtipKdDt+Ok
//! -----END RSA PRIVATE KEY-----
//! ```
//! Any line ending is accepted. Config values often join the lines with spaces, and environment variables with a
//! literal two-character `\n`.

use std::borrow::Cow;

use base64::alphabet;
use base64::engine::{DecodePaddingMode, Engine, GeneralPurpose, GeneralPurposeConfig};

use super::KeyFileError;

/// The start of each block.
const BEGIN: &str = "-----BEGIN ";

/// Accepts missing padding, which some writers omit.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A PEM block.
#[derive(Debug, PartialEq, Eq)]
pub struct PemBlock {
    /// The type of the content, such as `CERTIFICATE`.
    pub label: String,
    /// The value of `DEK-Info`, if the content is encrypted.
    pub cipher: Option<String>,
    /// The content.
    pub bytes: Vec<u8>,
}

/// Decodes a file as UTF-8, or as the UTF-16 that PowerShell writes. Returns `None` if the file contains no PEM.
pub fn text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    text.contains(BEGIN).then_some(text)
}

/// Parses all PEM blocks in `text`.
///
/// # Errors
/// A description of the malformed block, for the caller to append to its error message.
pub fn blocks(text: &str) -> Result<Vec<PemBlock>, KeyFileError> {
    let mut blocks = Vec::new();
    let mut rest = text;
    while let Some((_, after)) = rest.split_once(BEGIN) {
        let (label, after) = after.split_once("-----").ok_or_else(|| KeyFileError("it is truncated".to_owned()))?;
        let end = format!("-----END {label}-----");
        let (body, after) =
            after.split_once(&end).ok_or_else(|| format!("its {label} is truncated: {end} is missing"))?;
        blocks.push(block(label, body)?);
        rest = after;
    }
    Ok(blocks)
}

/// Decodes the text between a block's BEGIN and END lines: optional `Name: value` headers, followed by base64.
fn block(label: &str, body: &str) -> Result<PemBlock, String> {
    // A PEM value in a config or an environment variable may have escaped line breaks.
    let body = body.replace("\\r", " ").replace("\\n", " ");
    let mut words = body.split_whitespace().peekable();
    let mut cipher = None;
    while let Some(name) = words.next_if(|word| word.ends_with(':')) {
        let value = words.next();
        if name == "DEK-Info:" {
            cipher = value.map(str::to_owned);
        }
    }

    let bytes = BASE64.decode(words.collect::<String>());
    let bytes = bytes.map_err(|_| format!("its {label} is damaged: it is not valid base64"))?;
    Ok(PemBlock { label: label.to_owned(), cipher, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate() -> PemBlock {
        PemBlock { label: "CERTIFICATE".to_owned(), cipher: None, bytes: vec![0x30, 0] }
    }

    #[test]
    fn any_line_ending_is_accepted() {
        for text in [
            "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n",
            "\u{feff}-----BEGIN CERTIFICATE-----\r\nMA\r\nA=\r\n-----END CERTIFICATE-----",
            "subject=CN = a\n-----BEGIN CERTIFICATE----- MAA= -----END CERTIFICATE-----",
            "-----BEGIN CERTIFICATE-----\\nMAA\\n-----END CERTIFICATE-----\\n",
        ] {
            assert_eq!(blocks(text).unwrap(), [certificate()], "{text}");
        }
    }

    #[test]
    fn an_encrypted_block_has_its_cipher() {
        let text = "-----BEGIN X-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: DES-CBC,D656\n\nMAA=\n-----END X-----";
        let expected =
            PemBlock { label: "X".to_owned(), cipher: Some("DES-CBC,D656".to_owned()), bytes: vec![0x30, 0] };
        assert_eq!(blocks(text).unwrap(), [expected]);
    }

    #[test]
    fn error_names_the_malformed_block() {
        let missing = blocks("-----BEGIN CERTIFICATE-----\nMAA=").unwrap_err().to_string();
        assert_eq!(missing, "its CERTIFICATE is truncated: -----END CERTIFICATE----- is missing");
        let damaged = blocks("-----BEGIN CERTIFICATE-----\nMA%=\n-----END CERTIFICATE-----").unwrap_err().to_string();
        assert!(damaged.contains("not valid base64"), "{damaged}");
    }

    #[test]
    fn a_file_in_utf_16_is_read() {
        let pem = "-----BEGIN CERTIFICATE-----\r\nMAA=\r\n-----END CERTIFICATE-----";
        let units = std::iter::once(0xFEFF).chain(pem.encode_utf16());
        let bytes: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
        assert_eq!(blocks(&text(&bytes).unwrap()).unwrap(), [certificate()]);
        assert_eq!(text(b"\x30\x82"), None);
    }

    proptest::proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "(-----(BEGIN|END) [AB]-----|[ -~\n]{0,9}){0,9}") {
            let _ = blocks(&text);
        }
    }
}
