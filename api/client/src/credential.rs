//! Credentials other than a certificate: API tokens and logins.

use basalt_types::login::{LoginPost, LoginResult, PROOF_HEADER};
use http::Method;
use http::header::{AUTHORIZATION, COOKIE, HeaderMap, HeaderValue, SET_COOKIE};
use serde::{Deserialize, Serialize};

use crate::client::{Client, encode_json};
use crate::endpoint::Endpoint;
use crate::envelope::Reply;
use crate::error::{Error, Result};
use crate::path::Path;

/// A secret that is sent with every request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Credential {
    Token {
        token: String,
    },
    /// A login session: its cookie, and a second secret, the proof, that is sent in a header with every request.
    Login {
        cookie: String,
        proof: String,
    },
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential")
    }
}

impl Credential {
    fn headers(&self) -> Result<HeaderMap> {
        let header_value = |text: &str| {
            HeaderValue::from_str(text).map_err(|_| Error::Invalid("the token contains control characters".into()))
        };
        let mut headers = HeaderMap::new();
        match self {
            Credential::Token { token } => {
                headers.insert(AUTHORIZATION, header_value(&format!("Bearer {}", token.trim()))?);
            }
            Credential::Login { cookie, proof } => {
                headers.insert(COOKIE, header_value(cookie)?);
                headers.insert(PROOF_HEADER, header_value(proof)?);
            }
        }
        Ok(headers)
    }
}

impl Client {
    /// Like [`Client::https`], with a token or a login instead of a client certificate. `fingerprint` identifies the
    /// server's certificate.
    pub fn with_credential(address: &str, fingerprint: &str, credential: &Credential) -> Result<Self> {
        let client_certificate = None;
        Ok(Self::from_endpoint(Endpoint::https(address, fingerprint, client_certificate)?, credential.headers()?))
    }

    /// Logs in. Returns no credential if the result asks for a further step, such as a one-time password.
    pub async fn log_in(&self, request: &LoginPost) -> Result<(LoginResult, Option<Credential>)> {
        let call = self.new_call(Method::POST, Path::of_collection("auth/logins")).json(encode_json(request)?);
        let action = call.description();
        let response = self.transport.send_buffered(call).await?;
        let result: LoginResult = Reply::decode(action, &response)?.metadata()?;
        let cookie = response.headers.get(SET_COOKIE).and_then(|value| value.to_str().ok()?.split(';').next());
        let credential = cookie.map(|cookie| Credential::Login { cookie: cookie.into(), proof: result.proof.clone() });
        Ok((result, credential))
    }
}
