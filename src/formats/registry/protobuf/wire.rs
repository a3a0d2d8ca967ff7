//! Protobuf's binary format: tags, numbers and lengths.

/// A field value in its wire encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// A varint.
    Varint(u64),
    /// Eight bytes, little-endian.
    Fixed64(u64),
    /// Length-delimited bytes: a string, a message or packed numbers.
    Bytes(&'a [u8]),
    /// The start of a group.
    StartGroup,
    /// The end of a group.
    EndGroup,
    /// Four bytes, little-endian.
    Fixed32(u32),
}

/// A cursor over Protobuf-encoded bytes.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader over `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads a varint. Returns `None` if it is truncated or too long.
    #[inline(always)]
    pub fn varint(&mut self) -> Option<u64> {
        if let [first @ 0..=0x7f, rest @ ..] = self.rest {
            self.rest = rest;
            return Some(u64::from(*first));
        }
        let mut number = 0;
        for (index, byte) in self.rest.iter().take(10).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                self.rest = &self.rest[index + 1..];
                return Some(number);
            }
        }
        None
    }

    /// Reads the next field's number and value. Returns `Ok(None)` at the end of the input.
    ///
    /// # Errors
    /// Fails if the bytes are malformed.
    #[inline(always)]
    pub fn field(&mut self) -> Result<Option<(u32, Value<'a>)>, &'static str> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let tag = self.varint().ok_or("a tag is truncated")?;
        let number =
            u32::try_from(tag >> 3).ok().filter(|number| *number != 0).ok_or("a field has an invalid number")?;
        let value = match tag & 7 {
            0 => Value::Varint(self.varint().ok_or("a number is truncated")?),
            1 => Value::Fixed64(u64::from_le_bytes(self.take().ok_or("an 8-byte number is truncated")?)),
            2 => Value::Bytes(self.bytes().ok_or("a value is longer than its message")?),
            3 => Value::StartGroup,
            4 => Value::EndGroup,
            5 => Value::Fixed32(u32::from_le_bytes(self.take().ok_or("a 4-byte number is truncated")?)),
            _ => return Err("a field has an invalid type"),
        };
        Ok(Some((number, value)))
    }

    /// Reads length-prefixed bytes.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        self.slice(length)
    }

    /// Reads `length` bytes.
    #[inline]
    pub fn slice(&mut self, length: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(bytes)
    }

    /// Reads `N` bytes.
    #[inline]
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*bytes)
    }

    /// Skips the rest of a group after its start tag, and returns the group's bytes without the end tag.
    ///
    /// # Errors
    /// Fails if the bytes are malformed.
    pub fn group(&mut self) -> Result<&'a [u8], &'static str> {
        let start = self.rest;
        let mut depth = 1;
        loop {
            let before = self.rest.len();
            match self.field()?.ok_or("a group is not terminated")?.1 {
                Value::StartGroup => depth += 1,
                Value::EndGroup => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return Ok(&start[..start.len() - before]);
            }
        }
    }
}

/// Iterates over a message's field numbers and values, stopping after the first error.
pub fn fields(bytes: &[u8]) -> impl Iterator<Item = Result<(u32, Value<'_>), &'static str>> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(move || reader.field().inspect_err(|_| reader.rest = &[]).transpose())
}

/// Decodes a [`zigzag`]-encoded number.
#[inline]
pub fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Returns a number in zigzag encoding.
#[inline]
pub fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

/// Writes a varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes a varint field.
pub fn put_number(out: &mut Vec<u8>, field: u32, number: u64) {
    put_varint(out, u64::from(field) << 3);
    put_varint(out, number);
}

/// Writes a length-delimited field.
pub fn put_bytes(out: &mut Vec<u8>, field: u32, bytes: &[u8]) {
    put_varint(out, u64::from(field) << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_round_trip() {
        let mut bytes = Vec::new();
        put_number(&mut bytes, 1, u64::MAX);
        put_bytes(&mut bytes, 500, b"abc");
        put_varint(&mut bytes, 2 << 3 | 3);
        put_number(&mut bytes, 1, 5);
        put_varint(&mut bytes, 2 << 3 | 4);
        let mut reader = Reader::new(&bytes);
        assert_eq!(reader.field(), Ok(Some((1, Value::Varint(u64::MAX)))));
        assert_eq!(reader.field(), Ok(Some((500, Value::Bytes(b"abc")))));
        assert_eq!(reader.field(), Ok(Some((2, Value::StartGroup))));
        assert_eq!(reader.group(), Ok(&[8, 5][..]));
        assert_eq!(reader.field(), Ok(None));
    }

    #[test]
    fn reader_rejects_truncated_and_invalid_fields() {
        for bytes in [&[0x80][..], &[8], &[0x12, 3, 0], &[0x0d, 0], &[7 << 3 | 7], &[0], &[0x0b]] {
            let mut reader = Reader::new(bytes);
            let mut read = || match reader.field() {
                Ok(Some((_, Value::StartGroup))) => reader.group().is_err(),
                field => field.is_err(),
            };
            assert!((0..3).any(|_| read()), "{bytes:?}");
        }
    }

    #[test]
    fn zigzag_round_trips() {
        for number in [0, -1, 1, i64::MAX, i64::MIN] {
            assert_eq!(unzigzag(zigzag(number)), number);
        }
        assert_eq!([zigzag(-1), zigzag(1)], [1, 2]);
    }
}
