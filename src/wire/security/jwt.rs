//! Validates OAUTHBEARER tokens, which are JSON Web Tokens signed with a key from the issuer's key set (JWKS).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, EcdsaVerificationAlgorithm, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384,
    RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;
use strandline_common::ids::Timestamp;

use super::KeyFileError;
use super::token::claims;

/// A public key of the issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonWebKey {
    /// The key ID (`kid`).
    pub id: Option<String>,
    /// The only algorithm that the key may be used with (`alg`), if the key set specifies one.
    algorithm: Option<String>,
    material: JwkKeyMaterial,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum JwkKeyMaterial {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    Ec(Vec<u8>),
}

/// Parses a JSON Web Key Set, skipping keys that are not RSA or EC signature keys.
///
/// # Errors
/// If the input is not a key set, or contains no usable key.
pub fn keys(json: &[u8]) -> Result<Vec<JsonWebKey>, KeyFileError> {
    let set: Value = serde_json::from_slice(json).map_err(|_| KeyFileError("it is not JSON".to_owned()))?;
    let all =
        set.get("keys").and_then(Value::as_array).ok_or_else(|| KeyFileError("it has no list of keys".to_owned()))?;
    let keys: Vec<JsonWebKey> = all.iter().filter_map(key).collect();
    if keys.is_empty() { Err(KeyFileError("it has no RSA or EC key for signatures".to_owned())) } else { Ok(keys) }
}

/// Parses a JSON Web Key (RFC 7517). Returns `None` unless it is an RSA or EC key that may verify signatures.
fn key(json: &Value) -> Option<JsonWebKey> {
    let text = |name: &str| json.get(name).and_then(Value::as_str);
    let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok();
    let may_verify =
        |operations: &Value| operations.as_array().is_some_and(|operations| operations.contains(&"verify".into()));
    let field = |name: &str| json.get(name).filter(|value| !value.is_null());

    if field("use").is_some_and(|purpose| purpose != "sig")
        || field("alg").is_some_and(|algorithm| !algorithm.is_string())
        || field("key_ops").is_some_and(|operations| !may_verify(operations))
    {
        return None;
    }

    let material = match text("kty")? {
        "RSA" => JwkKeyMaterial::Rsa { n: bytes("n")?, e: bytes("e")? },
        // The prefix 4 marks an uncompressed point (SEC 1).
        "EC" => JwkKeyMaterial::Ec([vec![4], bytes("x")?, bytes("y")?].concat()),
        _ => return None,
    };
    Some(JsonWebKey { id: text("kid").map(str::to_owned), algorithm: text("alg").map(str::to_owned), material })
}

/// The requirements for a token's claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpectedJwtClaims {
    /// The token must name one of these audiences, unless the list is empty.
    pub audiences: Vec<String>,
    /// The required issuer, if any.
    pub issuer: Option<String>,
    /// The name of the claim that holds the user name.
    pub subject_claim: String,
    /// The allowed clock skew, in seconds.
    pub clock_skew_seconds: i64,
}

/// Why a token was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwtRejection {
    /// The token's key ID is unknown. The issuer may have rotated its keys.
    #[error("the issuer has no key with id {0:?}")]
    UnknownKey(String),
    /// Any other reason.
    #[error("{0}")]
    Other(String),
}

impl From<&str> for JwtRejection {
    fn from(message: &str) -> JwtRejection {
        JwtRejection::Other(message.to_owned())
    }
}

/// The identity that a valid token proves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidatedToken {
    /// The value of the subject claim.
    pub user: String,
    /// When the token expires.
    pub expires_at: Timestamp,
}

/// Checks the signature and the claims.
///
/// # Errors
/// The reason that the token was rejected.
pub fn check(
    token: &str,
    keys: &[JsonWebKey],
    expected: &ExpectedJwtClaims,
    now: Timestamp,
) -> Result<ValidatedToken, JwtRejection> {
    let (signed, signature) = token.rsplit_once('.').ok_or("it is not a JSON web token")?;
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| "its signature is not base64")?;
    let header_bytes = signed.split('.').next().and_then(|header| URL_SAFE_NO_PAD.decode(header).ok());
    let header: Value =
        header_bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or("its header is invalid")?;
    if let Some(critical) = header.get("crit") {
        return Err(JwtRejection::Other(format!(
            "its header requires the extensions {critical}, and none is supported"
        )));
    }

    let algorithm = header.get("alg").and_then(Value::as_str).unwrap_or("none");
    let id = header.get("kid").and_then(Value::as_str);
    let matches_id = |key: &&JsonWebKey| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
    let mut candidates = keys.iter().filter(matches_id).peekable();
    if candidates.peek().is_none() {
        return Err(JwtRejection::UnknownKey(id.unwrap_or_default().to_owned()));
    }

    if !candidates.any(|key| is_signed(key, algorithm, signed.as_bytes(), &signature)) {
        return Err(JwtRejection::Other(format!("its signature is wrong (algorithm {algorithm})")));
    }

    check_claims(token, expected, now)
}

fn is_signed(key: &JsonWebKey, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
    if key.algorithm.as_ref().is_some_and(|only| only != algorithm) {
        return false;
    }

    match &key.material {
        JwkKeyMaterial::Rsa { n, e } => {
            let parameters: &'static RsaParameters = match algorithm {
                "RS256" => &RSA_PKCS1_2048_8192_SHA256,
                "RS384" => &RSA_PKCS1_2048_8192_SHA384,
                "RS512" => &RSA_PKCS1_2048_8192_SHA512,
                "PS256" => &RSA_PSS_2048_8192_SHA256,
                "PS384" => &RSA_PSS_2048_8192_SHA384,
                "PS512" => &RSA_PSS_2048_8192_SHA512,
                _ => return false,
            };
            RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).is_ok()
        }
        JwkKeyMaterial::Ec(point) => {
            let parameters: &'static EcdsaVerificationAlgorithm = match algorithm {
                "ES256" => &ECDSA_P256_SHA256_FIXED,
                "ES384" => &ECDSA_P384_SHA384_FIXED,
                _ => return false,
            };
            UnparsedPublicKey::new(parameters, point).verify(message, signature).is_ok()
        }
    }
}

/// Validates the claims of a token whose signature has been verified or is not required.
///
/// # Errors
/// The reason that the token was rejected.
pub fn check_claims(token: &str, expected: &ExpectedJwtClaims, now: Timestamp) -> Result<ValidatedToken, JwtRejection> {
    let claims = claims(token).ok_or("its claims are invalid")?;
    let seconds = |name: &str| claims.get(name).and_then(Value::as_f64).map(|seconds| seconds as i64);

    let now = now / 1000;
    let expires = seconds("exp").ok_or("it has no exp claim")?;
    let issued = seconds("iat").ok_or("it has no iat claim")?;
    if now >= expires.saturating_add(expected.clock_skew_seconds) {
        return Err("it has expired".into());
    }
    if claims.get("nbf").is_some_and(|not_before| !not_before.is_number() && !not_before.is_null()) {
        return Err("its nbf claim is not a number".into());
    }
    if issued > now + expected.clock_skew_seconds
        || seconds("nbf").is_some_and(|not_before| not_before > now + expected.clock_skew_seconds)
    {
        return Err("it is not valid yet".into());
    }

    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    if expected.issuer.is_some() && text("iss") != expected.issuer.as_deref() {
        return Err(JwtRejection::Other(format!("its issuer is {:?}", text("iss").unwrap_or_default())));
    }

    let audiences: Vec<&str> = match claims.get("aud") {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        other => other.and_then(Value::as_str).into_iter().collect(),
    };
    if !expected.audiences.is_empty() && !expected.audiences.iter().any(|known| audiences.contains(&known.as_str())) {
        return Err(JwtRejection::Other(format!("its audience is {audiences:?}")));
    }

    let user = text(&expected.subject_claim).filter(|user| !user.trim().is_empty());
    let user = user.ok_or_else(|| JwtRejection::Other(format!("it has no {}", expected.subject_claim)))?;
    Ok(ValidatedToken { user: user.to_owned(), expires_at: expires.saturating_mul(1000) })
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = 1_000_000_000;

    fn part(json: &Value) -> String {
        URL_SAFE_NO_PAD.encode(json.to_string())
    }

    /// Returns a key set and a function that signs a token with the given claims.
    fn issuer() -> (Vec<JsonWebKey>, impl Fn(Value) -> String) {
        let (set, sign) = signer();
        (keys(set.to_string().as_bytes()).unwrap(), move |claims| sign(json!({"alg": "ES256", "kid": "k"}), claims))
    }

    /// Returns a key set as JSON, and a function that signs a header and claims.
    fn signer() -> (Value, impl Fn(Value, Value) -> String) {
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.as_ref(), &random).unwrap();
        let point = pair.public_key().as_ref();
        let x = URL_SAFE_NO_PAD.encode(&point[1..33]);
        let y = URL_SAFE_NO_PAD.encode(&point[33..]);
        let set = json!({"keys": [{"kty": "oct"}, {"kty": "EC", "crv": "P-256", "kid": "k", "x": x, "y": y}]});
        let sign = move |header: Value, claims: Value| {
            let signed = format!("{}.{}", part(&header), part(&claims));
            let signature = pair.sign(&random, signed.as_bytes()).unwrap();
            format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
        };
        (set, sign)
    }

    #[test]
    fn check_validates_signature_expiry_issuer_and_audience() {
        let (keys, sign) = issuer();
        let expected = ExpectedJwtClaims {
            audiences: vec!["kafka".to_owned()],
            issuer: Some("idp".to_owned()),
            subject_claim: "sub".to_owned(),
            clock_skew_seconds: 30,
        };
        let now = NOW / 1000;
        let claims = json!({"sub": "app", "iss": "idp", "aud": ["x", "kafka"], "iat": now, "exp": now + 60});
        let good = sign(claims.clone());
        assert_eq!(
            check(&good, &keys, &expected, NOW),
            Ok(ValidatedToken { user: "app".to_owned(), expires_at: NOW + 60_000 })
        );
        assert_eq!(check(&good, &keys, &expected, NOW + 91_000), Err("it has expired".into()));
        for (claim, value, problem) in [
            ("iss", json!("other"), "issuer"),
            ("aud", json!("other"), "audience"),
            ("exp", json!(null), "no exp"),
            ("iat", json!(now + 300), "not valid yet"),
            ("nbf", json!("4102444800"), "not a number"),
            ("sub", json!(" "), "no sub"),
        ] {
            let mut wrong = claims.clone();
            wrong[claim] = value;
            let error = check(&sign(wrong), &keys, &expected, NOW).unwrap_err().to_string();
            assert!(error.contains(problem), "{claim}: {error}");
        }
        let unsigned = format!("{}.{}.", part(&json!({"alg": "none"})), part(&claims));
        assert!(check(&unsigned, &keys, &expected, NOW).unwrap_err().to_string().contains("signature is wrong"));
        let (others, _) = issuer();
        assert!(check(&good, &others, &expected, NOW).unwrap_err().to_string().contains("signature is wrong"));
        let unknown =
            good.replacen(&part(&json!({"alg": "ES256", "kid": "k"})), &part(&json!({"alg": "ES256", "kid": "n"})), 1);
        assert_eq!(check(&unknown, &keys, &expected, NOW), Err(JwtRejection::UnknownKey("n".to_owned())));
    }

    #[test]
    fn check_enforces_key_restrictions_and_critical_headers() {
        let (set, sign) = signer();
        let expected = ExpectedJwtClaims {
            subject_claim: "sub".to_owned(),
            clock_skew_seconds: 30,
            ..ExpectedJwtClaims::default()
        };
        let claims = json!({"sub": "app", "iat": 0, "exp": 1e300});
        let checked = |(name, value): (&str, Value), header: Value| {
            let mut set = set.clone();
            set["keys"][1][name] = value;
            let keys = keys(set.to_string().as_bytes())?;
            check(&sign(header, claims.clone()), &keys, &expected, NOW).map_err(|refused| refused.to_string())
        };
        let header = json!({"alg": "ES256"});
        for allowed in [("use", json!("sig")), ("alg", json!("ES256")), ("key_ops", json!(["verify"]))] {
            assert_eq!(
                checked(allowed, header.clone()),
                Ok(ValidatedToken { user: "app".to_owned(), expires_at: Timestamp::MAX })
            );
        }
        for (field, header, problem) in [
            (("use", json!("enc")), &header, "for signatures"),
            (("use", json!(["enc"])), &header, "for signatures"),
            (("alg", json!(["RS512"])), &header, "for signatures"),
            (("key_ops", json!(["encrypt"])), &header, "for signatures"),
            (("alg", json!("ES384")), &header, "signature is wrong"),
            (("use", json!("sig")), &json!({"alg": "ES256", "crit": ["b64"]}), "requires the extensions"),
        ] {
            let error = checked(field, header.clone()).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_strings_are_rejected(token in "[ -~]{0,80}") {
            let (keys, _) = issuer();
            proptest::prop_assert!(check(&token, &keys, &ExpectedJwtClaims::default(), NOW).is_err());
        }
    }
}
