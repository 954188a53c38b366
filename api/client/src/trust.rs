//! Trusted certificates, and tokens with which a client adds its own.

use basalt_types::auth::TlsPost;
use basalt_types::certificate::{AddToken, Certificate, Post};
use http::Method;

use crate::client::{Client, encode_json};
use crate::error::{Error, Result};
use crate::identity::Identity;
use crate::path::Path;
use crate::token::{self, Token};

fn certificates_path() -> Path {
    Path::of_collection("certificates")
}

impl Client {
    /// Trusted certificates.
    pub async fn certificates(&self) -> Result<Vec<Certificate>> {
        self.get(certificates_path().with_query("recursion", "1")).await
    }

    /// Creates a token with which one client can add its certificate, restricted to `projects` if there are any.
    pub async fn create_trust_token(&self, name: &str, projects: &[String]) -> Result<AddToken> {
        let request = Post {
            name: name.to_owned(),
            kind: "client".to_owned(),
            token: true,
            restricted: !projects.is_empty(),
            projects: projects.to_vec(),
            ..Post::default()
        };
        token::trust_token(&self.start_operation(Method::POST, certificates_path(), Some(&request)).await?)
    }

    /// Creates an identity whose certificate a client adds later, with the returned token.
    pub async fn create_pending_identity(&self, request: &TlsPost) -> Result<AddToken> {
        let body = encode_json(&TlsPost { token: true, ..request.clone() })?;
        self.send(self.new_call(Method::POST, Path::of_collection("auth/identities/tls")).json(body)).await?.metadata()
    }

    /// Adds the client certificate of this connection to the trusted ones.
    pub async fn redeem_trust_token(&self, text: &str) -> Result<()> {
        let text = crate::text::trim_token(text);
        // LXD servers expect the token in `password`.
        let trust_token = text.to_owned();
        let password = text.to_owned();
        let request = Post { kind: "client".to_owned(), trust_token, password, ..Post::default() };
        self.submit_and_wait(Method::POST, certificates_path(), Some(&request)).await
    }

    /// Adds a trusted certificate.
    pub async fn add_certificate(&self, request: &Post) -> Result<()> {
        self.submit_and_wait(Method::POST, certificates_path(), Some(request)).await
    }

    /// Removes a trusted certificate.
    pub async fn remove_certificate(&self, fingerprint: &str) -> Result<()> {
        self.submit_and_wait(Method::DELETE, certificates_path().segment(fingerprint), None::<&()>).await
    }
}

/// The result of redeeming a token: a client, the address that worked, and the pinned fingerprint.
#[derive(Debug)]
pub struct Redeemed {
    pub client: Client,
    pub address: String,
    pub fingerprint: String,
}

/// Makes the cluster that issued the trust token `text` trust the client certificate `identity`. The request goes to
/// the first address in the token that responds.
pub async fn redeem(text: &str, identity: &Identity) -> Result<Redeemed> {
    let token = AddToken::decode(text)?;
    let make_result = |client, address: &String| Redeemed {
        client,
        address: address.clone(),
        fingerprint: token.fingerprint.clone(),
    };
    let mut last_error = Error::Invalid("the token contains no address".to_owned());
    for address in &token.addresses {
        let client = Client::https(address, &token.fingerprint, Some(identity))?;
        match client.redeem_trust_token(&token.encode()).await {
            // The cluster may trust this client already, under another name. The token then stays valid.
            Err(Error::Api { code: 400, .. })
                if client.server().await.is_ok_and(|server| server.value.auth == "trusted") =>
            {
                return Ok(make_result(client, address));
            }
            Ok(()) => return Ok(make_result(client, address)),
            // Try the next address only after a failed connection: the token can be used once.
            Err(error @ Error::Connect { .. }) => last_error = error,
            Err(error) => return Err(error),
        }
    }
    Err(last_error)
}
