//! Config parsing. The first byte selects the scope (`b`roker, `t`opic, `p`roducer, `c`onsumer or `a`dmin), and the
//! rest is a `.properties` file.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use strandline_config::alter::{AlterConfigOp, apply};
use strandline_config::check;
use strandline_config::{ConfigOwner, ConfigScope, ConfigValues, listener, properties};

use crate::within;

/// Checks one input.
pub fn run(bytes: &[u8]) {
    let [scope_byte, text @ ..] = bytes else { return };
    let base = broker();
    // Each key is copied a few times to store, format and describe it. The config tables add a constant overhead.
    within((1 << 20) + 64 * bytes.len(), || exercise(*scope_byte, &String::from_utf8_lossy(text), base));
}

fn broker() -> &'static Arc<ConfigValues> {
    static BROKER: OnceLock<Arc<ConfigValues>> = OnceLock::new();
    BROKER.get_or_init(|| {
        let none: [(&str, &str); 0] = [];
        Arc::new(ConfigValues::broker(none).expect("the defaults are good").0)
    })
}

fn exercise(scope_byte: u8, text: &str, base: &Arc<ConfigValues>) {
    for line in text.lines() {
        if let Ok(endpoint) = listener::parse(line) {
            assert_eq!(listener::parse(&endpoint.to_string()), Ok(endpoint));
        }
    }
    let Ok(pairs) = properties::parse(text) else { return };
    let given = || pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let client = |scope| ConfigValues::client(scope, given()).map(|(values, _notices)| values.describe_all().len());
    match scope_byte {
        b't' => topic(base, given),
        b'p' => drop(client(ConfigScope::Producer)),
        b'c' => drop(client(ConfigScope::Consumer)),
        b'a' => drop(client(ConfigScope::Admin)),
        _ => {
            if let Ok((values, _notices)) = ConfigValues::broker(given()) {
                assert_eq!(
                    listener::bound(&values, listener::ListenerRole::Client).map(|all| all.is_empty()),
                    Ok(false),
                    "a broker nobody can reach"
                );
                listener::advertised(&values).expect("they were checked");
                values.describe_all();
            }
        }
    }
}

fn topic<'a, I: Iterator<Item = (&'a str, &'a str)>>(base: &Arc<ConfigValues>, given: impl Fn() -> I) {
    let Ok(values) = ConfigValues::topic("t", Arc::clone(base), given()) else { return };
    let owner = ConfigOwner::topic("t");
    for described in values.describe_all() {
        // Every value that is reported must also be accepted as input, and round-trip unchanged.
        if let Some(value) = described.value
            && let Ok((_, again)) = check(&owner, described.def.name, &value)
        {
            assert_eq!(again.text(), Some(value), "{}", described.def.name);
        }
    }
    let mut layer = BTreeMap::new();
    for (at, (key, value)) in given().enumerate() {
        let value = value.to_owned();
        let change = match at % 4 {
            0 => AlterConfigOp::Append(value),
            1 => AlterConfigOp::Subtract(value),
            2 => AlterConfigOp::Delete,
            _ => AlterConfigOp::Set(value),
        };
        let _ = apply(&owner, &mut layer, &values, key, change);
    }
    let _ = ConfigValues::topic("t", Arc::clone(base), layer);
}
