//! Tests of the delegation token lifecycle, with explicit timestamps.

use strandline_security::Secret;

use super::*;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;

fn rules() -> DelegationTokenConfig {
    DelegationTokenConfig {
        key: DelegationTokenSecretKey::new(&Secret::new("hush")).unwrap(),
        max_lifetime: 7 * DAY,
        expiry_time_ms: DAY,
    }
}

fn user(name: &str) -> Principal {
    Principal::user(name)
}

/// Applies records after encoding and decoding them, as if they came from disk.
fn apply(image: &mut MetadataImage, records: Vec<MetadataRecord>) {
    for record in records {
        image.apply(&MetadataRecord::decode(record.encode().unwrap()).unwrap()).unwrap();
    }
}

/// A cluster with a token that `owner` created at time 0 and `renewer` may renew.
struct TokenFixture {
    image: MetadataImage,
    token: DelegationToken,
    hmac: Vec<u8>,
}

impl TokenFixture {
    fn begin(max_lifetime: i64) -> TokenFixture {
        let new_token = NewDelegationToken {
            owner: user("owner"),
            requester: user("owner"),
            renewers: vec![user("renewer")],
            max_lifetime,
        };
        let (token, records) = create_token(&rules(), new_token, 0);
        let mut image = MetadataImage::default();
        apply(&mut image, records);
        assert_eq!(image.delegation_tokens().get(&token.id), Some(&token));
        let hmac = rules().key.hmac(&token.id);
        TokenFixture { image, token, hmac }
    }

    fn renew(&mut self, client: &str, period: i64, now: Timestamp) -> Result<Timestamp, ErrorCode> {
        let renewed = renew_token(&self.image, &rules(), &self.hmac, &user(client), period, now);
        self.done(renewed)
    }

    fn expire(&mut self, client: &str, period: i64, now: Timestamp) -> Result<Timestamp, ErrorCode> {
        let expired = expire_token(&self.image, &rules(), &self.hmac, &user(client), period, now);
        self.done(expired)
    }

    fn done(&mut self, plan: Result<(Timestamp, Vec<MetadataRecord>), ApiError>) -> Result<Timestamp, ErrorCode> {
        let (expires, records) = plan.map_err(|refusal| refusal.code)?;
        apply(&mut self.image, records);
        Ok(expires)
    }

    fn exists(&self) -> bool {
        self.image.delegation_tokens().get(&self.token.id).is_some()
    }
}

#[test]
fn token_lifetime_is_capped_by_request_and_config() {
    for (requested, max, expires) in
        [(-1, 7 * DAY, DAY), (0, 7 * DAY, DAY), (HOUR, HOUR, HOUR), (3 * DAY, 3 * DAY, DAY), (30 * DAY, 7 * DAY, DAY)]
    {
        let token = TokenFixture::begin(requested).token;
        assert_eq!((token.issued_at, token.max_expires_at, token.expires_at), (0, max, expires), "{requested}");
    }
}

#[test]
fn renewal_cannot_exceed_the_maximum_lifetime() {
    let mut fixture = TokenFixture::begin(2 * DAY);
    assert_eq!(fixture.renew("renewer", HOUR, 0), Ok(HOUR));
    assert_eq!(fixture.renew("owner", -1, HOUR), Ok(DAY + HOUR));
    assert_eq!(fixture.renew("owner", 5 * DAY, DAY + HOUR), Ok(2 * DAY));
    assert_eq!(fixture.renew("owner", i64::MAX, 2 * DAY), Ok(2 * DAY));
    assert_eq!(fixture.renew("owner", -1, 2 * DAY + 1), Err(ErrorCode::DELEGATION_TOKEN_EXPIRED));
}

#[test]
fn only_the_owner_and_the_renewers_change_a_token() {
    let mut fixture = TokenFixture::begin(-1);
    assert_eq!(fixture.renew("other", -1, 0), Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH));
    assert_eq!(fixture.expire("other", -1, 0), Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH));
    // The checks run in the same order as in Kafka.
    assert_eq!(fixture.renew("other", -1, 2 * DAY), Err(ErrorCode::DELEGATION_TOKEN_EXPIRED));
    assert_eq!(fixture.expire("other", 1, 2 * DAY), Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH));
    fixture.hmac[0] ^= 1;
    assert_eq!(fixture.renew("owner", -1, 0), Err(ErrorCode::DELEGATION_TOKEN_NOT_FOUND));
    assert_eq!(fixture.expire("owner", -1, 0), Err(ErrorCode::DELEGATION_TOKEN_NOT_FOUND));
}

#[test]
fn expire_sets_the_expiry_or_deletes_the_token() {
    let mut fixture = TokenFixture::begin(-1);
    assert_eq!(fixture.expire("renewer", HOUR, 0), Ok(HOUR));
    assert_eq!(fixture.expire("owner", i64::MAX, HOUR), Ok(7 * DAY));
    assert_eq!(fixture.expire("owner", 0, HOUR), Ok(HOUR));
    assert_eq!(fixture.expire("owner", HOUR, HOUR + 1), Err(ErrorCode::DELEGATION_TOKEN_EXPIRED));
    assert!(fixture.exists());
    assert_eq!(fixture.expire("owner", -1, HOUR + 1), Ok(HOUR + 1));
    assert!(!fixture.exists());
    assert_eq!(fixture.image, MetadataImage::default());
}

#[test]
fn expired_tokens_are_removed() {
    let mut fixture = TokenFixture::begin(-1);
    assert_eq!(remove_expired_tokens(&fixture.image, DAY), []);
    let records = remove_expired_tokens(&fixture.image, DAY + 1);
    apply(&mut fixture.image, records);
    assert!(!fixture.exists());
}

#[test]
fn snapshot_round_trips_tokens_without_the_secret() {
    let fixture = TokenFixture::begin(-1);
    let mut restored = MetadataImage::default();
    apply(&mut restored, fixture.image.records());
    assert_eq!(restored, fixture.image);
    assert!(!format!("{restored:?}").contains("hush"));
}

#[test]
fn a_renewer_must_be_a_user() {
    assert!(check_renewers(&[user("a")]).is_ok());
    let refusal = check_renewers(&[user("a"), "Group:b".parse().unwrap()]).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::INVALID_PRINCIPAL_TYPE);
    assert!(refusal.message.contains("Group:b"), "{refusal}");
}

#[test]
fn token_requests_reject_anonymous_and_token_logins() {
    assert!(may_use_tokens(&user("a"), false).is_ok());
    for (client, is_delegated) in [(user("a"), true), (Principal::anonymous(), false)] {
        let refusal = may_use_tokens(&client, is_delegated).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED);
    }
}
