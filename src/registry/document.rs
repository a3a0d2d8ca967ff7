//! JSON as a tree that keeps every digit of its numbers, and may be as deep as a schema needs.
//!
//! The numbers of `serde_json` are 64 bits wide, and its parser ends at 128 levels, which are 42 Avro records. So objects
//! and lists are parsed here, and the digits of the numbers that a double would change are stored beside the tree.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Map, Value};

/// How deep objects and lists may contain each other. An Avro record takes three levels.
const MAX_DEPTH: usize = 320;

/// A parsed text; see the module.
#[derive(Debug, Clone)]
pub struct Document {
    /// Copies share it, so that the addresses of its parts stay the same.
    root: Arc<Value>,
    /// The numbers that are rounded in the tree, by their addresses.
    digits: HashMap<usize, String>,
}

/// Members to add to objects of a document, or to replace in them, by the [`address`] of the object.
pub type Edits = HashMap<usize, Map<String, Value>>;

/// Returns the identity of a part of a document.
pub fn address(value: &Value) -> usize {
    std::ptr::from_ref(value) as usize
}

impl PartialEq for Document {
    fn eq(&self, other: &Document) -> bool {
        self.is_equal(self.root(), other, other.root())
    }
}

impl Document {
    /// Parses a text.
    ///
    /// # Errors
    /// It is no JSON, or too deep.
    pub fn parse(text: &[u8]) -> Result<Document, String> {
        let mut parser = Parser { rest: text, quotes: false, has_rounded: false, is_deep: false };
        let Some(root) = parser.whole().map(Arc::new) else {
            if parser.is_deep {
                return Err(format!("its JSON is nested more than {MAX_DEPTH} deep"));
            }
            let error = serde_json::from_slice::<Value>(text).err().map(|error| error.to_string());
            let error = error.filter(|error| !error.starts_with("recursion"));
            let error = error.unwrap_or_else(|| format!("invalid at byte {}", text.len() - parser.rest.len()));
            return Err(format!("it is no JSON: {error}"));
        };
        let mut digits = HashMap::new();
        if let Some(quoted) =
            parser.has_rounded.then(|| Parser { rest: text, quotes: true, ..parser }.whole()).flatten()
        {
            find_digits(&root, &quoted, &mut digits);
        }
        Ok(Document { root, digits })
    }

    /// Returns the tree.
    pub fn root(&self) -> &Value {
        &self.root
    }

    /// Returns whether a double holds each number.
    pub(crate) fn has_only_doubles(&self) -> bool {
        self.digits.is_empty()
    }

    /// Returns the exact number in a part of the tree; `None` if it is no number.
    pub(crate) fn number(&self, value: &Value) -> Option<Decimal> {
        let number = value.as_number()?;
        self.digits.get(&address(value)).map_or_else(|| Decimal::of(&number.to_string()), |text| Decimal::of(text))
    }

    /// Returns whether a part of this document equals a part of another one. 1.0 equals 1.
    pub(crate) fn is_equal(&self, own: &Value, document: &Document, other: &Value) -> bool {
        match (own, other) {
            (Value::Number(_), Value::Number(_)) => self.number(own) == document.number(other),
            (Value::Array(own), Value::Array(other)) => {
                own.len() == other.len() && own.iter().zip(other).all(|(own, it)| self.is_equal(own, document, it))
            }
            (Value::Object(own), Value::Object(other)) => {
                let has = |(name, own)| other.get::<String>(name).is_some_and(|it| self.is_equal(own, document, it));
                own.len() == other.len() && own.iter().all(has)
            }
            _ => own == other,
        }
    }

    /// Returns a part as compact text with these edits, and with its keys in alphabetical order if `sorts` is set.
    pub(crate) fn text(&self, value: &Value, sorts: bool, edits: &Edits) -> String {
        let mut out = String::new();
        self.write(value, sorts, edits, &mut out);
        out
    }

    fn write(&self, value: &Value, sorts: bool, edits: &Edits, out: &mut String) {
        match value {
            Value::Object(own) => {
                let edit = edits.get(&address(value));
                let kept = own.iter().map(|(name, value)| (name, edit.and_then(|it| it.get(name)).unwrap_or(value)));
                let added = edit.into_iter().flatten().filter(|(name, _)| !own.contains_key(*name));
                let mut members: Vec<_> = kept.chain(added).collect();
                if sorts {
                    members.sort_by_key(|(name, _)| *name);
                }
                out.push('{');
                for (index, (name, value)) in members.into_iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    out.push_str(&Value::from(name.as_str()).to_string());
                    out.push(':');
                    self.write(value, sorts, edits, out);
                }
                out.push('}');
            }
            Value::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    self.write(item, sorts, edits, out);
                }
                out.push(']');
            }
            _ => out.push_str(&self.digits.get(&address(value)).cloned().unwrap_or_else(|| value.to_string())),
        }
    }
}

/// Collects the numbers of a tree that are strings in `quoted`.
fn find_digits(own: &Value, quoted: &Value, digits: &mut HashMap<usize, String>) {
    match (own, quoted) {
        (Value::Number(_), Value::String(text)) => drop(digits.insert(address(own), text.clone())),
        (Value::Array(own), Value::Array(quoted)) => {
            own.iter().zip(quoted).for_each(|(own, quoted)| find_digits(own, quoted, digits));
        }
        (Value::Object(own), Value::Object(quoted)) => {
            own.values().zip(quoted.values()).for_each(|(own, quoted)| find_digits(own, quoted, digits));
        }
        _ => {}
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    /// Whether a number that would be rounded becomes a string with its digits.
    quotes: bool,
    has_rounded: bool,
    is_deep: bool,
}

impl Parser<'_> {
    fn whole(&mut self) -> Option<Value> {
        self.value(0).filter(|_| self.rest.trim_ascii_start().is_empty())
    }

    /// Skips a sign if it is next.
    fn takes(&mut self, sign: u8) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(&[sign]).map(|rest| self.rest = rest).is_some()
    }

    fn value(&mut self, depth: usize) -> Option<Value> {
        if depth > MAX_DEPTH {
            self.is_deep = true;
            return None;
        }
        if self.takes(b'[') {
            let mut items = Vec::new();
            while !self.takes(b']') {
                (items.is_empty() || self.takes(b',')).then_some(())?;
                items.push(self.value(depth + 1)?);
            }
            return Some(Value::Array(items));
        }
        if !self.takes(b'{') {
            return self.single(self.quotes);
        }
        let mut members = Map::new();
        while !self.takes(b'}') {
            (members.is_empty() || self.takes(b',')).then_some(())?;
            let Value::String(name) = self.single(false)? else { return None };
            self.takes(b':').then_some(())?;
            members.insert(name, self.value(depth + 1)?);
        }
        Some(Value::Object(members))
    }

    /// Parses a value that is neither an object nor a list.
    fn single(&mut self, quotes: bool) -> Option<Value> {
        let rest = self.rest.trim_ascii_start();
        let mut end = rest.iter().take_while(|it| it.is_ascii_alphanumeric() || b"+-.".contains(it)).count();
        if rest.first() == Some(&b'"') {
            end = 1;
            while *rest.get(end)? != b'"' {
                end += if rest[end] == b'\\' { 2 } else { 1 };
            }
            end += 1;
        }
        let text = str::from_utf8(&rest[..end]).ok()?;
        let value: Value = serde_json::from_str(text).ok()?;
        self.rest = &rest[end..];
        let may_be_rounded = value.is_f64() && (end > 15 || text.contains(['e', 'E']));
        let is_rounded = may_be_rounded && Decimal::of(text) != Decimal::of(&value.to_string());
        self.has_rounded |= is_rounded;
        Some(if is_rounded && quotes { text.into() } else { value })
    }
}

/// A number of any size: its digits without zeros at either end, times a power of ten.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Decimal {
    /// -1, 0 or 1.
    sign: i8,
    digits: String,
    exponent: i64,
}

impl Decimal {
    /// Reads a valid number of JSON.
    fn of(text: &str) -> Option<Decimal> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole.trim_start_matches('-'), fraction].concat();
        let kept = all.trim_end_matches('0');
        let exponent =
            i64::from(exponent.parse::<i32>().ok()?) - fraction.len() as i64 + (all.len() - kept.len()) as i64;
        let digits = kept.trim_start_matches('0').to_owned();
        Some(match digits.is_empty() {
            true => Decimal { sign: 0, digits, exponent: 0 },
            false => Decimal { sign: if text.starts_with('-') { -1 } else { 1 }, digits, exponent },
        })
    }

    pub(crate) fn is_integer(&self) -> bool {
        self.exponent >= 0
    }

    pub(crate) fn compare(&self, other: &Decimal) -> Ordering {
        let [own, others] = [self, other].map(|it| (it.exponent + it.digits.len() as i64, it.digits.as_str()));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { others.cmp(&own) } else { own.cmp(&others) })
    }

    /// Returns whether it is a whole multiple of `step`; `None` if that is 0 or has more than 37 digits.
    pub(crate) fn is_multiple_of(&self, step: &Decimal) -> Option<bool> {
        let divisor = step.digits.parse::<u128>().ok().filter(|_| step.digits.len() <= 37)?;
        let Ok(zeros) = usize::try_from(self.exponent - step.exponent) else { return Some(self.sign == 0) };
        // The divisor has fewer than 128 factors 2 and 5, so further zeros change nothing.
        let digits = self.digits.bytes().chain(std::iter::repeat_n(b'0', zeros.min(128)));
        Some(digits.fold(0, |rest, digit| (rest * 10 + u128::from(digit - b'0')) % divisor) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#"{"b":[99999999999999999999.99,1.5,"\"1"],"a":123456789012345678901234567890}"#;
        let document = Document::parse(text.as_bytes()).unwrap();
        assert_eq!(document.clone().text(document.root(), false, &Edits::new()), text);
        assert_ne!(document, Document::parse(text.replace(".99", ".98").as_bytes()).unwrap());
    }

    #[test]
    fn what_is_no_json_is_refused() {
        for text in ["", "[1,]", "[,1]", "[1 2]", r#"{"a":1,}"#, "{1:1}", r#"{"a"}"#, "[] 1", "\"\\", "01", "NaN"] {
            assert!(Document::parse(text.as_bytes()).unwrap_err().starts_with("it is no JSON"), "{text}");
        }
        assert!(Document::parse(&[b'['; 100_000]).unwrap_err().contains("nested more than"));
    }

    #[test]
    fn numbers_are_compared_and_divided_exactly() {
        let of = |text| Decimal::of(text).unwrap();
        let rising = ["-1e3", "-99.5", "-0.1", "0", "0.05", "0.5", "9007199254740992", "9007199254740993"].map(of);
        assert!(rising.is_sorted_by(|one, other| one.compare(other).is_lt()));
        for (number, step, is) in [("0.3", "0.1", true), ("7", "5", false), ("1e300", "8", true), ("0", "50", true)] {
            assert_eq!(of(number).is_multiple_of(&of(step)), Some(is), "{number} {step}");
        }
    }
}
