//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677).
//!
//! ```text
//! client                                    server
//! n,,n=user,r=NONCE             ----------> looks up the user's credential
//!                               <---------- r=NONCE..,s=SALT,i=ITERATIONS
//! c=biws,r=NONCE..,p=PROOF      ----------> checks the proof
//! checks the signature          <---------- v=SIGNATURE
//! ```
//! The server stores only a [`StoredScramCredential`], which is neither the password nor sufficient to log in.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};

use super::SaslError;
use crate::Secret;

/// The minimum iteration count that Kafka allows.
pub const MIN_ITERATIONS: u32 = 4096;
/// The maximum iteration count that a client accepts from a server. This many take about half a second.
const MAX_ITERATIONS: u32 = 1_000_000;

/// The hash function of a mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ScramHashAlgorithm {
    /// SCRAM-SHA-256
    Sha256,
    /// SCRAM-SHA-512
    Sha512,
}

impl ScramHashAlgorithm {
    fn hmac(self) -> hmac::Algorithm {
        match self {
            ScramHashAlgorithm::Sha256 => hmac::HMAC_SHA256,
            ScramHashAlgorithm::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message).as_ref().to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            ScramHashAlgorithm::Sha256 => &digest::SHA256,
            ScramHashAlgorithm::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    /// Returns the salted password.
    pub fn salted(self, password: &Secret, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let (algorithm, length) = match self {
            ScramHashAlgorithm::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            ScramHashAlgorithm::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = vec![0; length];
        pbkdf2::derive(algorithm, iterations, salt, password.reveal().as_bytes(), &mut salted);
        salted
    }
}

/// The values derived from a user's password that a server stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredScramCredential {
    /// The salt.
    pub salt: Vec<u8>,
    /// The number of iterations.
    pub iterations: u32,
    /// The hash of the client key, used to verify the client's proof.
    pub stored_key: Vec<u8>,
    /// The key that the server uses to compute its signature.
    pub server_key: Vec<u8>,
}

impl StoredScramCredential {
    /// Creates a credential from the salted password.
    pub fn of_salted(hash: ScramHashAlgorithm, salted: &[u8], salt: Vec<u8>, iterations: u32) -> StoredScramCredential {
        let stored_key = hash.digest(&hash.sign(salted, b"Client Key"));
        StoredScramCredential { salt, iterations, stored_key, server_key: hash.sign(salted, b"Server Key") }
    }
}

/// The client side of a SCRAM exchange.
#[derive(Debug)]
pub struct ScramClient {
    hash: ScramHashAlgorithm,
    password: Secret,
    nonce: String,
    client_first_bare: String,
    /// The expected server signature. Set once the client has sent its proof.
    server_signature: Option<Vec<u8>>,
}

impl ScramClient {
    /// Starts an exchange, and returns the client and its first message. `nonce` must be random, printable and free of
    /// commas. `extensions` are Kafka's SCRAM extensions, such as `tokenauth=true`.
    pub fn first(
        hash: ScramHashAlgorithm,
        user: &str,
        password: Secret,
        nonce: String,
        extensions: &[(&str, &str)],
    ) -> (ScramClient, Vec<u8>) {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let mut first_bare = format!("n={user},r={nonce}");
        extensions.iter().for_each(|(key, value)| first_bare.push_str(&format!(",{key}={value}")));
        let message = format!("n,,{first_bare}").into_bytes();
        (ScramClient { hash, password, nonce, client_first_bare: first_bare, server_signature: None }, message)
    }

    /// Returns the response to the server's message, or `None` once the server's final message is verified.
    ///
    /// # Errors
    /// The message is invalid, or the server does not know the password.
    pub fn next(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        let text = std::str::from_utf8(message).map_err(|_| "the broker's SCRAM message is not UTF-8")?;
        if let Some(problem) = field(text, "e") {
            return Err(SaslError(format!("the broker rejected the SCRAM message: {problem}")));
        }
        let Some(expected) = self.server_signature.take() else { return self.prove(text).map(Some) };
        let signature = field(text, "v").and_then(|text| BASE64.decode(text).ok());
        match signature {
            Some(signature) if signature == expected => Ok(None),
            _ => Err("the broker does not know the password: its SCRAM signature is wrong".into()),
        }
    }

    /// Builds the client's final message, which contains the proof.
    fn prove(&mut self, challenge: &str) -> Result<Vec<u8>, SaslError> {
        let invalid = "the broker's first SCRAM message is invalid";
        let nonce = field(challenge, "r").filter(|nonce| nonce.len() > self.nonce.len()).ok_or(invalid)?;
        if !nonce.starts_with(&self.nonce) {
            return Err("the broker's SCRAM nonce does not continue the client's".into());
        }

        let salt = field(challenge, "s").and_then(|text| BASE64.decode(text).ok()).ok_or(invalid)?;
        let iterations: u32 = field(challenge, "i").and_then(|text| text.parse().ok()).ok_or(invalid)?;
        let rounds =
            NonZeroU32::new(iterations).filter(|rounds| (MIN_ITERATIONS..=MAX_ITERATIONS).contains(&rounds.get()));
        let rounds = rounds.ok_or_else(|| {
            SaslError(format!("the broker requested {iterations} SCRAM iterations: the minimum is {MIN_ITERATIONS}"))
        })?;

        let salted_password = self.hash.salted(&self.password, &salt, rounds);
        // `biws` is the header `n,,` in base64, which means no channel binding. The rest follows RFC 5802.
        let final_without_proof = format!("c=biws,r={nonce}");
        let auth_message = format!("{},{challenge},{final_without_proof}", self.client_first_bare);

        let client_key = self.hash.sign(&salted_password, b"Client Key");
        let stored_key = self.hash.digest(&client_key);
        let signature = self.hash.sign(&stored_key, auth_message.as_bytes());
        let proof = BASE64.encode(xor(&client_key, &signature));

        let server_key = self.hash.sign(&salted_password, b"Server Key");
        self.server_signature = Some(self.hash.sign(&server_key, auth_message.as_bytes()));
        Ok(format!("{final_without_proof},p={proof}").into_bytes())
    }
}

/// A client's first message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScramClientFirstMessage {
    /// The user.
    pub user: String,
    /// Whether the user is the id of a delegation token.
    pub is_token: bool,
    nonce: String,
    header: String,
    bare: String,
}

impl ScramClientFirstMessage {
    /// Reads a client's first message.
    ///
    /// # Errors
    /// The message is malformed.
    pub fn read(message: &[u8]) -> Result<ScramClientFirstMessage, SaslError> {
        let syntax_error = "the first SCRAM message must be n,,n=USER,r=NONCE";
        let text = std::str::from_utf8(message).map_err(|_| syntax_error)?;
        // The GS2 header, `n,[a=AUTHORIZATION_ID],`, ends at the second comma.
        let header_len = text.match_indices(',').nth(1).ok_or(syntax_error)?.0 + 1;
        let (header, bare) = text.split_at(header_len);
        if !header.starts_with("n,") {
            return Err("SCRAM with channel binding is not supported".into());
        }

        let user = field(bare, "n").filter(|user| !user.is_empty()).ok_or(syntax_error)?;
        let nonce = field(bare, "r").filter(|nonce| !nonce.is_empty()).ok_or(syntax_error)?;
        let authorization_id = header[2..].trim_end_matches(',').trim_start_matches("a=");
        if !authorization_id.is_empty() && authorization_id != user {
            return Err("the authorization id must be empty or the user".into());
        }

        Ok(ScramClientFirstMessage {
            user: unescape(user).ok_or("the SCRAM user has an invalid escape: only =2C and =3D exist")?,
            is_token: field(bare, "tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true")),
            nonce: nonce.to_owned(),
            header: header.to_owned(),
            bare: bare.to_owned(),
        })
    }
}

/// The server side of a SCRAM exchange, after the client's first message.
#[derive(Debug)]
pub struct ScramServer {
    hash: ScramHashAlgorithm,
    credential: StoredScramCredential,
    nonce: String,
    header: String,
    /// The client's and the server's first messages, which form the start of the signed `AuthMessage`.
    auth_message_prefix: String,
}

impl ScramServer {
    /// Returns the server state and its challenge. `nonce` must be random, printable and free of commas.
    pub fn challenge(
        hash: ScramHashAlgorithm,
        hello: &ScramClientFirstMessage,
        credential: StoredScramCredential,
        nonce: &str,
    ) -> (ScramServer, Vec<u8>) {
        let nonce = format!("{}{nonce}", hello.nonce);
        let message = format!("r={nonce},s={},i={}", BASE64.encode(&credential.salt), credential.iterations);
        let authenticated = format!("{},{message}", hello.bare);
        (
            ScramServer { hash, credential, nonce, header: hello.header.clone(), auth_message_prefix: authenticated },
            message.into_bytes(),
        )
    }

    /// Checks the client's proof, and returns the server's last message; `None` if the password is wrong.
    ///
    /// # Errors
    /// The message is malformed.
    pub fn verify(&self, message: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        let syntax_error = "the second SCRAM message must be c=biws,r=NONCE,p=PROOF";
        let text = std::str::from_utf8(message).map_err(|_| syntax_error)?;
        let (bare, proof) = text.rsplit_once(",p=").ok_or(syntax_error)?;
        let proof = BASE64.decode(proof).map_err(|_| syntax_error)?;
        let header = field(bare, "c").and_then(|text| BASE64.decode(text).ok()).ok_or(syntax_error)?;

        // librdkafka before 2.6.1 sends its own nonce twice.
        let nonce_matches = field(bare, "r").is_some_and(|nonce| nonce.ends_with(&self.nonce));
        if header != self.header.as_bytes() || !nonce_matches {
            return Err("the second SCRAM message does not continue the first".into());
        }

        let auth_message = format!("{},{bare}", self.auth_message_prefix);
        let signature = self.hash.sign(&self.credential.stored_key, auth_message.as_bytes());
        if proof.len() != signature.len() {
            return Ok(None);
        }

        let stored_key = self.hash.digest(&xor(&proof, &signature));
        // Compare through an HMAC, so that the comparison runs in constant time.
        let comparison_key = hmac::Key::new(self.hash.hmac(), self.nonce.as_bytes());
        let expected_tag = hmac::sign(&comparison_key, &self.credential.stored_key);
        if hmac::verify(&comparison_key, &stored_key, expected_tag.as_ref()).is_err() {
            return Ok(None);
        }

        let signature = self.hash.sign(&self.credential.server_key, auth_message.as_bytes());
        Ok(Some(format!("v={}", BASE64.encode(signature)).into_bytes()))
    }
}

/// Returns the value of the attribute `name`.
fn field<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (escaped, rest) = part.split_at_checked(2)?;
        text.push(match escaped {
            "2C" | "2c" => ',',
            "3D" | "3d" => '=',
            _ => return None,
        });
        text.push_str(rest);
    }
    Some(text)
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";

    fn credential(hash: ScramHashAlgorithm, password: &str) -> StoredScramCredential {
        let salt = BASE64.decode(SALT).unwrap();
        let salted = hash.salted(&Secret::new(password), &salt, NonZeroU32::new(4096).unwrap());
        StoredScramCredential::of_salted(hash, &salted, salt, 4096)
    }

    #[test]
    fn exchange_matches_rfc_7677_example() {
        let (mut client, first) =
            ScramClient::first(ScramHashAlgorithm::Sha256, "user", Secret::new("pencil"), CLIENT_NONCE.to_owned(), &[]);
        assert_eq!(first, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let hello = ScramClientFirstMessage::read(&first).unwrap();
        assert_eq!((hello.user.as_str(), hello.is_token), ("user", false));
        let (server, challenge) = ScramServer::challenge(
            ScramHashAlgorithm::Sha256,
            &hello,
            credential(ScramHashAlgorithm::Sha256, "pencil"),
            SERVER_NONCE,
        );
        let expected = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        assert_eq!(challenge, expected.as_bytes());
        let proof = client.next(&challenge).unwrap().unwrap();
        let expected = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(String::from_utf8_lossy(&proof), expected);
        let last = server.verify(&proof).unwrap().unwrap();
        assert_eq!(last, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(client.next(&last), Ok(None));
    }

    #[test]
    fn wrong_passwords_fail_on_both_sides() {
        for hash in [ScramHashAlgorithm::Sha256, ScramHashAlgorithm::Sha512] {
            let extensions = [("tokenauth", "true")];
            let (mut client, first) = ScramClient::first(hash, "a,b=c", Secret::new("x"), "n".to_owned(), &extensions);
            let hello = ScramClientFirstMessage::read(&first).unwrap();
            assert_eq!((hello.user.as_str(), hello.is_token), ("a,b=c", true));
            let (server, challenge) = ScramServer::challenge(hash, &hello, credential(hash, "y"), "m");
            let proof = client.next(&challenge).unwrap().unwrap();
            assert_eq!(server.verify(&proof), Ok(None));
            let (right, _) = ScramServer::challenge(hash, &hello, credential(hash, "x"), "m");
            assert!(right.verify(&proof).unwrap().is_some());
            assert!(client.next(b"v=AAAA").unwrap_err().0.contains("does not know the password"));
        }
    }

    #[test]
    fn server_accepts_repeated_nonce_from_old_librdkafka() {
        let hello = ScramClientFirstMessage::read(b"n,,n=u,r=ab").unwrap();
        let (server, _) = ScramServer::challenge(
            ScramHashAlgorithm::Sha256,
            &hello,
            credential(ScramHashAlgorithm::Sha256, "x"),
            "cd",
        );
        assert_eq!(server.verify(b"c=biws,r=ababcd,p=AAAA"), Ok(None));
        assert!(server.verify(b"c=biws,r=abcde,p=AAAA").is_err());
    }

    #[test]
    fn client_rejects_out_of_range_iteration_counts() {
        for iterations in ["1", "4095", "4294967295", "x"] {
            let (mut client, _) =
                ScramClient::first(ScramHashAlgorithm::Sha256, "u", Secret::new("p"), "n".to_owned(), &[]);
            assert!(client.next(format!("r=nm,s=AAAA,i={iterations}").as_bytes()).is_err());
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_scram_messages_never_panic(message in proptest::collection::vec(0..=255u8, 0..80), text in "[a-z=,0-9]{0,40}") {
            let hello = ScramClientFirstMessage::read(b"n,,n=u,r=ab").unwrap();
            let (server, _) = ScramServer::challenge(ScramHashAlgorithm::Sha256, &hello, credential(ScramHashAlgorithm::Sha256, "x"), "cd");
            for message in [&message[..], text.as_bytes()] {
                let _ = ScramClientFirstMessage::read(message);
                let _ = server.verify(message);
                let _ = ScramClient::first(ScramHashAlgorithm::Sha256, "u", Secret::new("p"), "n".to_owned(), &[]).0.next(message);
            }
        }
    }
}
