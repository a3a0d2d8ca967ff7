//! Record headers that outlive their batch.

use super::records::{Header, Headers};
use super::varint::{MAX_VARINT, write_varint};

/// A copy of a record's headers, in one allocation. Empty headers allocate nothing.
#[derive(Debug, Clone, Default)]
pub struct OwnedHeaders {
    bytes: Box<[u8]>,
    count: usize,
}

impl OwnedHeaders {
    /// Encodes headers. Returns `None` if a key or value exceeds the record format's limit of 2 GiB.
    pub fn encode<'a>(headers: impl IntoIterator<Item = Header<'a>>) -> Option<OwnedHeaders> {
        let mut bytes = Vec::new();
        let mut count = 0;
        for header in headers {
            for field in [Some(header.key), header.value] {
                let length = field.map_or(Ok(-1), |field| i32::try_from(field.len())).ok()?;
                let mut prefix = [0; MAX_VARINT];
                let prefix_len = write_varint(&mut prefix, length);
                bytes.extend_from_slice(&prefix[..prefix_len]);
                bytes.extend_from_slice(field.unwrap_or_default());
            }
            count += 1;
        }
        Some(OwnedHeaders { bytes: bytes.into(), count })
    }

    /// Iterates over the headers.
    pub fn iter(&self) -> Headers<'_> {
        Headers::encoded(&self.bytes, self.count)
    }
}

impl From<Headers<'_>> for OwnedHeaders {
    #[inline]
    fn from(headers: Headers<'_>) -> OwnedHeaders {
        if headers.is_empty() {
            return OwnedHeaders::default();
        }
        OwnedHeaders { bytes: headers.as_bytes().into(), count: headers.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_and_copied_headers_keep_their_order_duplicates_and_nulls() {
        let headers = [
            Header { key: b"a", value: None },
            Header { key: b"", value: Some(b"") },
            Header { key: b"a", value: Some(&[7; 300]) },
        ];
        for count in 0..=headers.len() {
            let encoded = OwnedHeaders::encode(headers[..count].iter().copied()).unwrap();
            assert_eq!(Vec::from_iter(OwnedHeaders::from(encoded.iter()).iter()), headers[..count]);
        }
    }
}
