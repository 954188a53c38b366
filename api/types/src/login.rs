//! Logins, one-time links, the accounts of local users, and API tokens.

use serde::{Deserialize, Serialize};

/// Header that carries the proof of a login: a secret that must accompany the login's cookie in every request.
pub const PROOF_HEADER: &str = "x-basalt-proof";

macro_rules! wire_structs {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $kind:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(default)]
        pub struct $name { $($(#[$field_doc])* pub $field: $kind,)* }
    )*};
}

wire_structs! {
    /// A login of a browser or of `basalt login`.
    Login {
        id: String,
        /// `METHOD/ID`.
        identity: String,
        name: String,
        /// `link`, `password` or `oidc`.
        method: String,
        /// IP address from which the login was started.
        address: String,
        created_at: String,
        expires_at: String,
        /// Whether this request was made with this login.
        current: bool,
    }

    /// `POST /1.0/auth/logins`: a link, or the name of a local user.
    LoginPost {
        /// Secret of a link.
        link: String,
        name: String,
        /// The user's password; with an invitation or a reset link, the new one.
        password: String,
        /// A TOTP code or a recovery code.
        code: String,
        /// The secret from the previous response, to enrol it.
        totp_secret: String,
    }

    /// Result of `POST /1.0/auth/logins`.
    LoginResult {
        /// Empty if the login has started. `code`: repeat the request with a code. `enrol`: repeat it with the secret in
        /// `totp` and a code for that secret.
        next: String,
        /// To be sent with the cookie in every request, as `X-Basalt-Proof`.
        proof: String,
        login: Option<Login>,
        totp: Option<TotpSecret>,
        /// Shown only once, after an enrolment.
        recovery_codes: Vec<String>,
    }

    /// A secret for an authenticator app.
    TotpSecret {
        /// Base32.
        secret: String,
        /// The same as an `otpauth:` URI.
        uri: String,
    }

    /// A link that starts one login.
    Link {
        url: String,
        /// The fragment of the URL.
        secret: String,
        expires_at: String,
        /// SHA-256 of the server's certificate; empty if the URL is below `core.web_url`.
        fingerprint: String,
    }

    /// `POST /1.0/auth/links/inspect`.
    LinkInspect {
        /// Secret of a link.
        link: String,
    }

    /// What a link is for.
    LinkInfo {
        /// `login`, or `password` if its user must choose one.
        purpose: String,
        /// `METHOD/ID`.
        identity: String,
        name: String,
        expires_at: String,
    }

    /// A path with its query. In the response, the query includes a ticket, which replaces the `X-Basalt-Proof` header
    /// for 60 seconds.
    Ticket {
        url: String,
    }

    /// `POST /1.0/auth/identities/local`.
    UserPost {
        name: String,
        groups: Vec<String>,
    }

    /// `POST /1.0/auth/identities/local/{name}/reset`.
    UserReset {
        /// Also remove the second factor.
        totp: bool,
    }

    /// The credentials of the caller.
    Account {
        /// Whether the caller is a local user.
        local: bool,
        totp: bool,
        totp_required: bool,
        /// Number of unused recovery codes.
        recovery_codes: usize,
    }

    /// `PUT /1.0/auth/account/password`.
    PasswordPut {
        password: String,
        new_password: String,
    }

    /// Enables or disables TOTP.
    TotpPost {
        password: String,
        /// Empty to get a secret; then that secret, with a code for it.
        totp_secret: String,
        code: String,
    }

    /// A secret to enrol, or the recovery codes once it is enrolled.
    TotpResult {
        totp: Option<TotpSecret>,
        recovery_codes: Vec<String>,
    }

    /// `POST /1.0/auth/identities/bearer`.
    ApiTokenPost {
        name: String,
        /// By default, the groups of the caller.
        groups: Vec<String>,
        /// A time such as `30d`, or `never`; by default `90d`.
        expiry: String,
        /// Source addresses that may use the token; by default all.
        subnets: Vec<String>,
    }

    /// A new API token. It cannot be read again.
    ApiToken {
        id: String,
        name: String,
        token: String,
        groups: Vec<String>,
        expires_at: String,
    }
}
