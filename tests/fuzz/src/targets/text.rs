//! Parses arbitrary bytes as JSON. Our reader must agree with `serde_json`, and its parsing modes must agree with each
//! other.

use serde_json::Value;
use strandline_json::Strictness::{Lenient, Python, Standard};
use strandline_json::write::Style;
use strandline_json::{Reader, Type, check, number, raw, write};

use crate::within;

/// Checks one input.
pub fn run(text: &[u8]) {
    within((1 << 20) + 1024 * text.len(), || {
        let [lenient, python, standard] = [Lenient, Python, Standard].map(|strictness| check(text, strictness).is_ok());
        assert!(lenient >= python && python >= standard, "a stricter reader accepts more");
        let theirs = serde_json::from_slice::<Value>(text);
        assert!(standard || theirs.is_err(), "valid JSON is refused");
        let (Some(value), true) = (Reader::new(text).skip(), lenient) else { return };
        let mut compact = Vec::new();
        raw::put_compact(value, &mut compact);
        assert!(check(&compact, if standard { Standard } else { Lenient }).is_ok(), "its compact form is invalid");
        match (Type::of_value(value), serde_json::from_slice::<Value>(&compact)) {
            (Some(Type::Object), _) => assert!(raw::members(value).is_some()),
            (Some(Type::List), _) => assert!(raw::items(value).is_some()),
            (Some(Type::Text), own) => assert_eq!(own.unwrap().as_str(), raw::string(value).as_deref()),
            (Some(Type::Double), Ok(_)) => {
                let double = number::exact(value).unwrap();
                let mut written = Vec::new();
                write::double(double, Style::Value.into(), &mut written);
                assert_eq!(str::from_utf8(value).unwrap().parse(), Ok(double));
                assert_eq!(number::exact(&written), Some(double));
            }
            _ => {}
        }
        if let Ok(theirs) = theirs {
            assert_eq!(serde_json::from_slice::<Value>(&compact).unwrap(), theirs);
        }
    });
}
