//! Tests that ACL decisions follow the rules of Kafka's `StandardAuthorizer`.

use proptest::prelude::*;
use strandline_protocol::acl::{AclFilter, AclPatternFilter};

use super::*;

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

/// Parses an entry such as `allow User:alice READ TOPIC flights*`, valid for any host. A trailing `*` means PREFIXED.
fn acl(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, principal, operation, kind, name] = words[..] else { panic!("{text}") };
    let (name, pattern) = match name.strip_suffix('*') {
        Some(prefix) if !prefix.is_empty() => (prefix, PatternType::Prefixed),
        _ => (name, PatternType::Literal),
    };
    Acl {
        kind: kind.parse().unwrap(),
        name: name.to_owned(),
        pattern,
        principal: principal.parse().unwrap(),
        host: WILDCARD.to_owned(),
        operation: operation.parse().unwrap(),
        permission: permission.parse().unwrap(),
    }
}

fn acls(texts: &[&str]) -> Acls {
    let mut acls = Acls::default();
    for text in texts {
        let MetadataRecord::AccessControlEntry(record) = record(&acl(text), Uuid::random()) else { panic!() };
        assert!(acls.add(&record));
    }
    acls
}

fn decide(acls: &Acls, user: &str, operation: Operation, topic: &str) -> AclDecision {
    acls.decide(&Principal::user(user), HOST, operation, ResourceKind::Topic, topic)
}

#[test]
fn deny_entry_overrides_allow_entries() {
    let acls = acls(&["allow User:* ALL TOPIC *", "deny User:bob WRITE TOPIC flights*"]);
    assert_eq!(decide(&acls, "alice", Operation::Write, "flights-2013"), AclDecision::Allowed);
    assert_eq!(decide(&acls, "bob", Operation::Write, "flights-2013"), AclDecision::Denied);
    assert_eq!(decide(&acls, "bob", Operation::Write, "airports"), AclDecision::Allowed);
    assert_eq!(decide(&acls, "bob", Operation::Read, "flights-2013"), AclDecision::Allowed);
}

#[test]
fn resource_with_entries_denies_unlisted_principals() {
    let acls = acls(&["allow User:alice READ TOPIC flights"]);
    assert_eq!(decide(&acls, "alice", Operation::Read, "flights"), AclDecision::Allowed);
    assert_eq!(decide(&acls, "bob", Operation::Read, "flights"), AclDecision::Denied);
    assert_eq!(decide(&acls, "alice", Operation::Write, "flights"), AclDecision::Denied);
    assert_eq!(decide(&acls, "bob", Operation::Read, "airports"), AclDecision::NoEntry);
}

#[test]
fn only_allow_entries_imply_other_operations() {
    let allowed = acls(&["allow User:alice READ TOPIC t", "allow User:bob ALTER_CONFIGS TOPIC t"]);
    assert_eq!(decide(&allowed, "alice", Operation::Describe, "t"), AclDecision::Allowed);
    assert_eq!(decide(&allowed, "alice", Operation::DescribeConfigs, "t"), AclDecision::Denied);
    assert_eq!(decide(&allowed, "bob", Operation::DescribeConfigs, "t"), AclDecision::Allowed);
    let denied = acls(&["deny User:alice READ TOPIC t", "allow User:alice DESCRIBE TOPIC t"]);
    assert_eq!(decide(&denied, "alice", Operation::Describe, "t"), AclDecision::Allowed);
}

#[test]
fn host_must_match_exactly() {
    let mut entry = acl("allow User:alice READ TOPIC t");
    entry.host = "10.0.0.1".to_owned();
    let alice = Principal::user("alice");
    assert!(entry.applies(&alice, HOST, Operation::Read));
    assert!(!entry.applies(&alice, "10.0.0.11".parse().unwrap(), Operation::Read));
}

#[test]
fn decide_for_any_allows_unless_every_allowed_topic_is_denied() {
    let any = |texts: &[&str], user: &str| {
        acls(texts).decide_for_any((&Principal::user(user), HOST), Operation::Write, ResourceKind::Topic)
    };
    let one = "allow User:alice WRITE TOPIC t";
    assert_eq!(any(&[one], "alice"), AclDecision::Allowed);
    assert_eq!(any(&[one], "bob"), AclDecision::NoEntry);
    assert_eq!(any(&[one, "deny User:alice WRITE TOPIC t"], "alice"), AclDecision::NoEntry);
    assert_eq!(any(&[one, "deny User:* WRITE TOPIC *"], "alice"), AclDecision::Denied);
}

#[test]
fn acl_filters_match_like_kafka() {
    let entries = [
        acl("allow User:* READ TOPIC *"),
        acl("allow User:bob READ TOPIC fli*"),
        acl("deny User:bob ALL GROUP flights"),
    ];
    let found = |pattern, name: Option<&str>, principal: Option<&str>| {
        let filter = AclFilter {
            pattern,
            name: name.map(str::to_owned),
            principal: principal.map(str::to_owned),
            ..Default::default()
        };
        entries.iter().map(|entry| filter.matches(entry)).collect::<Vec<_>>()
    };
    assert_eq!(found(AclPatternFilter::Any, None, None), [true, true, true]);
    assert_eq!(found(AclPatternFilter::Any, Some("flights"), None), [false, false, true]);
    assert_eq!(found(AclPatternFilter::Match, Some("flights"), None), [true, true, true]);
    assert_eq!(found(AclPatternFilter::Only(PatternType::Prefixed), None, None), [false, true, false]);
    assert_eq!(found(AclPatternFilter::Only(PatternType::Literal), Some("*"), None), [true, false, false]);
    assert_eq!(found(AclPatternFilter::Any, None, Some("User:bob")), [false, true, true]);
}

/// A reference implementation that scans every entry.
fn decide_slowly(entries: &[Acl], client: &Principal, operation: Operation, name: &str) -> AclDecision {
    let covers = |acl: &&Acl| match acl.pattern {
        PatternType::Literal => acl.name == name || acl.name == WILDCARD,
        PatternType::Prefixed => name.starts_with(&acl.name),
    };
    let covering: Vec<&Acl> = entries.iter().filter(covers).collect();
    let any =
        |permission| covering.iter().any(|acl| acl.permission == permission && acl.applies(client, HOST, operation));
    match (any(Permission::Deny), any(Permission::Allow), covering.is_empty()) {
        (true, ..) => AclDecision::Denied,
        (_, true, _) => AclDecision::Allowed,
        (.., true) => AclDecision::NoEntry,
        _ => AclDecision::Denied,
    }
}

proptest! {
    #[test]
    fn indexed_decision_matches_a_linear_scan(
        entries in proptest::collection::vec(("(allow|deny)", "(a|b|\\*)", "(READ|WRITE|ALL)", "[ab潮]{1,3}\\*?|\\*"), 0..12),
        removed in 0usize..4,
        name in "[ab潮]{1,4}",
    ) {
        let entries = entries.iter().map(|(permission, user, operation, name)| {
            acl(&format!("{permission} User:{user} {operation} TOPIC {name}"))
        });
        let mut entries: Vec<(Uuid, Acl)> = entries.map(|entry| (Uuid::random(), entry)).collect();
        let mut acls = Acls::default();
        for (id, entry) in &entries {
            let MetadataRecord::AccessControlEntry(record) = record(entry, *id) else { panic!() };
            acls.add(&record);
        }
        for (id, _) in entries.drain(..removed.min(entries.len())) {
            prop_assert!(acls.remove(id) && !acls.remove(id));
        }
        let entries: Vec<Acl> = entries.into_iter().map(|(_, entry)| entry).collect();
        for operation in [Operation::Read, Operation::Describe] {
            let slow = decide_slowly(&entries, &Principal::user("a"), operation, &name);
            prop_assert_eq!(decide(&acls, "a", operation, &name), slow);
        }
    }
}

#[test]
fn snapshot_keeps_known_and_unrecognized_acl_entries() {
    use crate::MetadataImage;

    let known = record(&acl("deny User:bob WRITE TOPIC flights*"), Uuid::random());
    let MetadataRecord::AccessControlEntry(record) = known.clone() else { panic!() };
    let later =
        |id| MetadataRecord::AccessControlEntry(AccessControlEntryRecord { id, operation: 99, ..record.clone() });
    let mut image = MetadataImage::default();
    let kept = Uuid::random();
    let removed = Uuid::random();
    for record in [known, later(kept), later(removed)] {
        image.apply(&record).unwrap();
    }
    let remove = crate::records::RemoveAccessControlEntryRecord { id: removed };
    image.apply(&MetadataRecord::RemoveAccessControlEntry(remove)).unwrap();
    let records = image.records();
    assert_eq!(records.len(), 2);
    let mut again = MetadataImage::default();
    for record in &records {
        again.apply(&MetadataRecord::decode(record.encode().unwrap()).unwrap()).unwrap();
    }
    assert_eq!(again, image);
}
