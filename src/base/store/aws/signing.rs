//! Signs a rejected S3 request again, with other credentials.

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;

use crate::tokens::RequestCredential;

const SESSION_TOKEN: &str = "x-amz-security-token";
/// S3 Express signs requests with the credentials of a bucket session, which carry this header.
const EXPRESS_SESSION_TOKEN: &str = "x-amz-s3session-token";

impl RequestCredential for AwsCredential {
    fn is_used_by(&self, request: &HttpRequest) -> bool {
        let has_key = signature_scope(request).is_some_and(|scope| scope.key_id == self.key_id);
        has_key && header(request, SESSION_TOKEN) == self.token.as_deref()
    }

    fn authorize(&self, mut request: HttpRequest) -> Option<HttpRequest> {
        if request.headers().contains_key(EXPRESS_SESSION_TOKEN) {
            return None;
        }
        let region = signature_scope(&request)?.region.to_owned();
        let digest = payload_digest(&request);

        request.headers_mut().remove("authorization");
        request.headers_mut().remove(SESSION_TOKEN);
        let authorizer = AwsAuthorizer::new(self, "s3", &region).with_sign_payload(digest.is_some());
        authorizer.try_authorize(&mut request, digest.as_deref()).ok()?;
        Some(request)
    }
}

fn header<'a>(request: &'a HttpRequest, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

/// The parts of a signature's scope, `KEY/DATE/REGION/s3/aws4_request`, that identify its signer.
struct SignatureScope<'a> {
    key_id: &'a str,
    region: &'a str,
}

fn signature_scope(request: &HttpRequest) -> Option<SignatureScope<'_>> {
    let (_, scope) = header(request, "authorization")?.split_once("Credential=")?;
    let mut parts = scope.split('/');
    Some(SignatureScope { key_id: parts.next()?, region: parts.nth(1)? })
}

/// Returns the SHA-256 digest of the payload, or `None` if the payload is unsigned.
fn payload_digest(request: &HttpRequest) -> Option<Vec<u8>> {
    let hex = header(request, "x-amz-content-sha256")?;
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}
