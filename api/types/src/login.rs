//! Logins, one-time links, the accounts of local users, and API tokens. A link is a URL with a secret, which starts one
//! login. A local user is an identity whose password the cluster itself stores.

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
        /// The identity that is logged in, as `METHOD/ID`.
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

    /// `POST /1.0/auth/logins`: starts a login with a link, or with the name and password of a local user.
    LoginPost {
        /// Secret of a link.
        link: String,
        name: String,
        /// The user's password. With a link that invites a user or resets a password, the new password.
        password: String,
        /// A TOTP code or a recovery code.
        code: String,
        /// The TOTP secret from the previous response, to enrol it as the user's second factor.
        totp_secret: String,
    }

    /// Result of `POST /1.0/auth/logins`.
    LoginResult {
        /// What the client must do next. Empty if the login has started. `code`: repeat the request with a TOTP code or
        /// a recovery code. `enrol`: repeat the request with the secret in `totp` and a TOTP code for that secret.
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
        /// The secret in the form of an `otpauth:` URI.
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
        /// `login`, or `password` if the user of the link must choose a password.
        purpose: String,
        /// The identity that the link logs in, as `METHOD/ID`.
        identity: String,
        name: String,
        expires_at: String,
    }

    /// Request and response of `POST /1.0/auth/tickets`: a URL path with its query. The response adds a ticket to the
    /// query, with which the URL can be downloaded without the `X-Basalt-Proof` header for 60 seconds.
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
        /// To enable TOTP, leave this empty to get a new secret. Then send that secret here, with a `code` for it.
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
