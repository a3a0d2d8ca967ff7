//! Tests for delegation tokens on a broker: who may manage them, and whether they survive a restart.
//!
//! Token lifecycle rules are tested next to `metadata/plan/delegation_tokens.rs`, and token logins in
//! `tests/python/security/test_delegation_tokens.py`.

use strandline_common::principal::Principal;
use strandline_log::fs::memory::MemoryFs;
use strandline_protocol::messages::create_delegation_token::{
    CreatableRenewers, CreateDelegationTokenRequest, CreateDelegationTokenResponse,
};
use strandline_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenOwner, DescribeDelegationTokenRequest, DescribeDelegationTokenResponse,
};
use strandline_protocol::messages::envelope::{EnvelopeRequest, PrincipalData};
use strandline_protocol::messages::expire_delegation_token::ExpireDelegationTokenRequest;
use strandline_protocol::messages::renew_delegation_token::RenewDelegationTokenRequest;
use strandline_protocol::{ErrorCode, Message, decode_response, encode_request};

use crate::authorization::{AUTHORIZER, Client, Server};

const KEY: (&str, &str) = ("delegation.token.secret.key", "hush");
const SUPER_USERS: (&str, &str) = ("super.users", "User:admin");

async fn server() -> Server {
    let properties = [KEY, ("authorizer.class.name", AUTHORIZER), SUPER_USERS];
    Server::start(&MemoryFs::new(), &properties).await
}

fn token_for(owner: Option<&str>) -> CreateDelegationTokenRequest {
    CreateDelegationTokenRequest {
        owner_principal_type: owner.map(|_| Principal::USER.into()),
        owner_principal_name: owner.map(Into::into),
        ..Default::default()
    }
}

async fn create(client: &Client<'_>, owner: Option<&str>) -> CreateDelegationTokenResponse {
    client.call(&token_for(owner), 3).await
}

async fn describe(client: &Client<'_>, owners: Option<&[&str]>) -> DescribeDelegationTokenResponse {
    let owner = |name: &&str| DescribeDelegationTokenOwner {
        principal_type: Principal::USER.into(),
        principal_name: (*name).into(),
    };
    let owners = owners.map(|names| names.iter().map(owner).collect());
    client.call(&DescribeDelegationTokenRequest { owners }, 3).await
}

/// Returns the owners of the tokens that the client may see.
async fn owners(client: &Client<'_>, owners_filter: Option<&[&str]>) -> Vec<String> {
    let described = describe(client, owners_filter).await;
    assert_eq!(described.error_code, ErrorCode::NONE);
    let mut owners: Vec<String> = described.tokens.iter().map(|token| token.principal_name.to_string()).collect();
    owners.sort();
    owners
}

/// Returns the error codes of the create, renew, expire and describe APIs.
async fn codes(client: &Client<'_>) -> [ErrorCode; 4] {
    let renewed = client.call(&RenewDelegationTokenRequest::default(), 2).await;
    let expired = client.call(&ExpireDelegationTokenRequest::default(), 2).await;
    let created = create(client, None).await;
    [created.error_code, renewed.error_code, expired.error_code, describe(client, None).await.error_code]
}

#[tokio::test]
async fn token_apis_reject_anonymous_and_token_authenticated_clients() {
    let not_allowed = [ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED; 4];
    for properties in [&[KEY][..], &[]] {
        let server = Server::start(&MemoryFs::new(), properties).await;
        assert_eq!(codes(&server.client("ANONYMOUS")).await, not_allowed);
        let client = server.client("alice");
        client.connection.set_delegated(true);
        assert_eq!(codes(&client).await, not_allowed);
        client.connection.set_delegated(false);
        let codes = codes(&client).await;
        if properties.is_empty() {
            assert_eq!(codes, [ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED; 4]);
        } else {
            let missing = ErrorCode::DELEGATION_TOKEN_NOT_FOUND;
            assert_eq!(codes, [ErrorCode::NONE, missing, missing, ErrorCode::NONE]);
        }
    }
}

#[tokio::test]
async fn forwarded_request_from_token_authenticated_client_is_rejected() {
    let server = server().await;
    for (token_authenticated, expected) in
        [(false, ErrorCode::NONE), (true, ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)]
    {
        let principal = PrincipalData { kind: Principal::USER.into(), name: "alice".into(), token_authenticated };
        let envelope = EnvelopeRequest {
            request_data: encode_request(&token_for(None), 3, 7, None).unwrap().into_bytes().slice(4..),
            request_principal: Some(principal.to_bytes_with_version(0).unwrap()),
            client_host_address: vec![127, 0, 0, 1].into(),
        };
        let reply = server.controller_client("admin").call(&envelope, 0).await;
        let response =
            decode_response::<CreateDelegationTokenRequest>(reply.response_data.unwrap(), 3).unwrap().message;
        assert_eq!(response.error_code, expected);
    }
}

#[tokio::test]
async fn creating_a_token_for_another_user_requires_permission() {
    let server = server().await;
    let alice = server.client("alice");
    let scheduler = server.client("scheduler");
    assert_eq!(create(&alice, None).await.error_code, ErrorCode::NONE);
    let denied = create(&scheduler, Some("alice")).await;
    assert_eq!(denied.error_code, ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED);
    assert_eq!((&*denied.principal_name, denied.hmac.len()), ("alice", 0));
    server.allow("scheduler", "CREATE_TOKENS USER User:alice").await;
    let created = create(&scheduler, Some("alice")).await;
    assert_eq!((created.error_code, &*created.token_requester_principal_name), (ErrorCode::NONE, "scheduler"));
    // The scheduler created the token, but does not own it.
    assert_eq!(owners(&scheduler, None).await, [""; 0]);
    assert_eq!(owners(&alice, None).await, ["alice", "alice"]);
    let token = format!("DESCRIBE DELEGATION_TOKEN {}", created.token_id);
    let user = "DESCRIBE_TOKENS USER User:alice";
    server.allow("scheduler", &token).await;
    assert_eq!(owners(&scheduler, None).await, ["alice"]);
    server.allow("scheduler", user).await;
    assert_eq!(owners(&scheduler, None).await, ["alice", "alice"]);
}

#[tokio::test]
async fn describe_filters_tokens_by_owner() {
    let server = server().await;
    let alice = server.client("alice");
    let bob = server.client("bob");
    create(&alice, None).await;
    let renewer = CreatableRenewers { principal_type: Principal::USER.into(), principal_name: "alice".into() };
    bob.call(&CreateDelegationTokenRequest { renewers: vec![renewer], ..Default::default() }, 2).await;
    create(&bob, None).await;
    assert_eq!(owners(&alice, None).await, ["alice", "bob"]);
    assert_eq!(owners(&alice, Some(&["bob"])).await, ["bob"]);
    assert_eq!(owners(&alice, Some(&[])).await, [""; 0]);
    let admin = server.client("admin");
    assert_eq!(owners(&admin, Some(&["alice"])).await, ["alice", "bob"], "also those that alice may renew");
    assert_eq!(owners(&admin, None).await, ["alice", "bob", "bob"]);
}

#[tokio::test]
async fn tokens_survive_a_restart() {
    let fs = MemoryFs::new();
    let server = Server::start(&fs, &[KEY]).await;
    let created = create(&server.client("alice"), None).await;
    server.broker.stop(false).await.unwrap();
    drop(server);
    let server = Server::start(&fs, &[KEY]).await;
    let tokens = describe(&server.client("alice"), None).await.tokens;
    assert_eq!(tokens.len(), 1);
    assert_eq!((&tokens[0].token_id, &tokens[0].hmac), (&created.token_id, &created.hmac));
    assert_eq!(tokens[0].expiry_timestamp, created.expiry_timestamp_ms);
}
